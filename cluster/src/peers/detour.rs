//! Reaches a broker through a third one while the direct way to it is broken, so that a follower that is cut off only
//! from the leader keeps receiving the log, and keeps its lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_ok;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::core::Core;
use crate::metrics::PEER_DETOURS;
use crate::peers::dial::{CONNECT_TIMEOUT, Purpose};

/// How long a direct connection may take once one through another broker has succeeded, besides its round trips.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between attempts to return to the direct way.
const RETURN_INTERVAL: Duration = Duration::from_secs(2);
/// Brokers that are asked at once.
const RELAYS_MAX: usize = 3;

/// The way to one broker.
#[derive(Clone)]
pub(crate) struct Detour {
    /// The broker that carries the connections.
    pub(crate) via: u64,
    /// Closes them.
    pub(crate) ended: CancellationToken,
}

/// The detours in use, by the node that they lead to.
#[derive(Default)]
pub(crate) struct Detours {
    used: watch::Sender<BTreeMap<u64, Detour>>,
    /// Nodes to which a way is being looked for.
    searching: Mutex<BTreeSet<u64>>,
}

impl Detours {
    pub(crate) fn to(&self, node: u64) -> Option<Detour> {
        self.used.borrow().get(&node).cloned()
    }

    /// Waits until there is a detour to a node.
    pub(crate) async fn found(&self, node: u64) -> Option<Detour> {
        self.used.subscribe().wait_for(|used| used.contains_key(&node)).await.ok()?.get(&node).cloned()
    }

    fn set(&self, node: u64, detour: Option<Detour>) {
        self.used.send_modify(|used| {
            let earlier = used.remove(&node);
            earlier.inspect(|earlier| earlier.ended.cancel());
            used.extend(detour.map(|detour| (node, detour)));
            ::metrics::gauge!(PEER_DETOURS).set(used.len() as f64);
        });
    }
}

/// Looks for a way to a node that has not answered.
pub(crate) async fn search(core: Arc<Core>, node: u64) {
    let detours = core.dialer.detours();
    if !core.dialer.has_tunnels() || !detours.searching.lock().insert(node) {
        return;
    }
    let mut found = core.stop.run_until_cancelled(any_way(&core, node)).await.flatten();
    // Tried last: the node may have been starting or paused until now.
    if found.is_some() && is_direct(&core, node).await {
        found = None;
    }
    let via = |detour: &Option<Detour>| detour.as_ref().map(|detour| detour.via);
    if via(&found) != via(&detours.to(node)) {
        detours.set(node, found.clone());
        if let Some(detour) = found {
            tracing::warn!(peer = node, via = detour.via, "cannot reach a broker directly; going through another one");
            core.tasks.spawn(end_when_direct(core.clone(), node, detour.ended));
        }
    }
    detours.searching.lock().remove(&node);
}

/// A detour over which the node answers: the one in use, or else the fastest of a few.
async fn any_way(core: &Core, node: u64) -> Option<Detour> {
    let works = |detour: Detour| {
        let attempt = async move {
            let connected =
                timeout(CONNECT_TIMEOUT, core.dialer.connect(node, Some(detour.clone()), Purpose::Raft)).await;
            if matches!(connected, Ok(Ok(_))) { Ok(detour) } else { Err(()) }
        };
        attempt.boxed()
    };
    if let Some(used) = core.dialer.detours().to(node)
        && let Ok(used) = works(used).await
    {
        return Some(used);
    }
    let mut relays = core.members();
    relays.retain(|relay| ![core.node, node].contains(relay));
    if relays.is_empty() {
        return None;
    }
    let first = rand::random_range(..relays.len());
    relays.rotate_left(first);
    let attempts = relays.into_iter().take(RELAYS_MAX).map(|via| works(Detour { via, ended: core.stop.child_token() }));
    select_ok(attempts).await.ok().map(|(detour, _)| detour)
}

async fn is_direct(core: &Core, node: u64) -> bool {
    let round_trips = 2 * core.dialer.links().to(node).last_round_trip();
    matches!(timeout(DIRECT_TIMEOUT + round_trips, core.dialer.connect(node, None, Purpose::Raft)).await, Ok(Ok(_)))
}

async fn end_when_direct(core: Arc<Core>, node: u64, ended: CancellationToken) {
    let needless = async {
        while core.pause(RETURN_INTERVAL).await.is_ok()
            && core.members().contains(&node)
            && !is_direct(&core, node).await
        {}
    };
    if ended.run_until_cancelled(needless).await.is_some() {
        tracing::info!(peer = node, "no longer going through another broker");
        core.dialer.detours().set(node, None);
    }
}
