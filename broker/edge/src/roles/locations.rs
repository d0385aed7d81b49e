//! Tells connectors which names to resolve, and stores their answers, so that restrictions cover those addresses.
//!
//! **Invariant:** a connector speaks only for the names that its group serves. Nothing is proposed unless a row would change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_broker_core::decision::Indexes;
use selvedge_domain::command::{DnsAnswer, Locate};
use selvedge_domain::policy::{self, WatchedName};
use selvedge_domain::rows::{Connector, Location};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, Id, State};
use selvedge_proto::control::{Locations, Targets};
use selvedge_proto::jobs;
use tokio::sync::Notify;

use crate::Edge;

/// Names that one connector is told to resolve; restricted ones come first.
const NAMES_MAX: usize = 10_000;
/// Bytes of those names, so that they fit in one message.
const NAME_BYTES_MAX: usize = 400_000;
/// Names in one command or one message from a connector.
const BATCH_MAX: usize = 1_000;
/// Shortest time between two commands.
const BATCH_GAP: Duration = Duration::from_millis(100);
/// Interval between attempts after a failure, and between looks for names that no longer matter.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Answers that wait for the next command: at most one for each watched name.
#[derive(Default)]
pub(crate) struct Pending {
    answers: Mutex<BTreeMap<String, BTreeSet<IpAddr>>>,
    added: Notify,
}

/// Adds the names that a connector must resolve to its targets.
pub(crate) fn with_names(edge: &Edge, state: &State, connector: Id, mut targets: Targets) -> Targets {
    let Some(group) = state.by_id::<Connector>(connector).and_then(|row| row.group) else { return targets };
    let Indexes { segments, policies, .. } = &*edge.decider.indexes(state);
    let own = WatchedName::all(segments, policies).filter(|watched| watched.connector_groups.contains(&group));
    let mut own = Vec::from_iter(own);
    own.sort_by_key(|watched| !watched.is_restricted);
    let mut bytes = 0;
    for WatchedName { name, is_restricted, .. } in own.into_iter().take(NAMES_MAX) {
        bytes += name.len();
        if bytes > NAME_BYTES_MAX {
            break;
        }
        if is_restricted { &mut targets.restricted_names } else { &mut targets.watched_names }.push(name);
    }
    targets
}

/// Takes a connector's answers.
pub(crate) fn take(edge: &Edge, connector: Id, Locations { locations }: Locations) {
    let state = edge.ground.state();
    let Some(group) = state.by_id::<Connector>(connector).and_then(|row| row.group) else { return };
    let Indexes { segments, policies, .. } = &*edge.decider.indexes(&state);
    for found in locations.into_iter().take(BATCH_MAX) {
        let watched = WatchedName::of(segments, policies, &found.name);
        let Some(watched) = watched.filter(|watched| watched.connector_groups.contains(&group)) else { continue };
        let addresses = found.addresses.iter().take(Location::ADDRESSES_MAX).filter_map(|text| text.parse().ok());
        let addresses = Vec::from_iter(addresses.filter(|address| watched.admits(*address)));
        let stored = state.find::<Location>(IndexKey::name(&found.name)).unwrap_or_default();
        if stored.clone().after(&addresses, edge.ground.now_ms()) != stored {
            let mut answers = edge.locations.answers.lock();
            let waiting = answers.entry(found.name).or_default();
            waiting.extend(addresses.into_iter().take(Location::ADDRESSES_MAX.saturating_sub(waiting.len())));
            edge.locations.added.notify_one();
        }
    }
}

/// Proposes the answers, and deletes the rows that no longer matter.
pub(crate) async fn record(edge: Arc<Edge>) {
    let mut tidied_revision = None;
    loop {
        tokio::select! {
            () = edge.locations.added.notified() => {}
            () = jobs::pause(IDLE_INTERVAL) => {}
        }
        let state = edge.ground.state();
        let revision = policy::revision(&state);
        let unwatched = if tidied_revision == Some(revision) { Vec::new() } else { unwatched(&edge, &state) };
        let is_tidy = unwatched.len() < BATCH_MAX;
        let batch = Vec::from_iter(std::iter::from_fn(|| edge.locations.answers.lock().pop_first()).take(BATCH_MAX));
        if !batch.is_empty() || !unwatched.is_empty() {
            let answer = |(name, addresses): &(String, BTreeSet<IpAddr>)| DnsAnswer {
                name: name.clone(),
                addresses: addresses.iter().map(IpAddr::to_string).collect(),
            };
            let locate = Locate { answers: batch.iter().map(answer).collect(), unwatched, revision };
            if let Err(error) = edge.ground.propose(Body::Locate(locate)).await {
                tracing::debug!(error, "cannot store the addresses of host names");
                edge.locations.answers.lock().extend(batch);
                continue;
            }
            jobs::pause(BATCH_GAP).await;
        }
        tidied_revision = is_tidy.then_some(revision);
        if !edge.locations.answers.lock().is_empty() {
            edge.locations.added.notify_one();
        }
    }
}

fn unwatched(edge: &Edge, state: &State) -> Vec<String> {
    let indexes = std::cell::LazyCell::new(|| edge.decider.indexes(state));
    let names = state.rows::<Location>().map(|row| row.name);
    names.filter(|name| WatchedName::of(&indexes.segments, &indexes.policies, name).is_none()).take(BATCH_MAX).collect()
}
