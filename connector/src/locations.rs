//! Resolves the names that brokers watch, so that restrictions on them cover their addresses. No session waits for this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use selvedge_proto::control::locations::Location;
use selvedge_proto::control::{Locations, Targets, from_end};
use selvedge_proto::jobs;
use selvedge_types::name::Host;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Role;

/// Interval between lookups of a name that is not restricted.
const WATCHED_INTERVAL: Duration = Duration::from_secs(120);
/// Interval between looks for names that are due.
const TICK: Duration = Duration::from_secs(1);
/// Lookups at a time.
const LOOKUPS_MAX: usize = 16;
/// Names in one message.
const BATCH_MAX: usize = 200;

/// The names to resolve.
#[derive(Default)]
pub(super) struct Watched {
    /// By broker: each name, and whether it is restricted.
    by_broker: Mutex<BTreeMap<u64, BTreeMap<String, bool>>>,
    /// When each was last looked up.
    resolved: Mutex<BTreeMap<String, Instant>>,
    changed: Notify,
}

impl Watched {
    /// Takes the names from a broker's targets. Those that are new to that broker, or newly restricted, are resolved at once.
    pub(super) fn take(&self, broker: u64, targets: &mut Targets) {
        let watched = std::mem::take(&mut targets.watched_names).into_iter().map(|name| (name, false));
        let restricted = std::mem::take(&mut targets.restricted_names).into_iter().map(|name| (name, true));
        let names = BTreeMap::from_iter(watched.chain(restricted));
        let mut by_broker = self.by_broker.lock();
        let before = by_broker.remove(&broker).unwrap_or_default();
        self.resolved.lock().retain(|name, _| names.get(name) == before.get(name));
        by_broker.insert(broker, names);
        self.changed.notify_one();
    }

    pub(super) fn forget(&self, broker: u64) {
        self.by_broker.lock().remove(&broker);
    }

    /// The names to look up now, restricted ones first.
    fn take_due(&self, restricted_interval: Duration) -> Vec<String> {
        let by_broker = self.by_broker.lock();
        let mut resolved = self.resolved.lock();
        resolved.retain(|name, _| by_broker.values().any(|names| names.contains_key(name)));
        let mut due = Vec::new();
        for (wanted, interval) in [(true, restricted_interval.min(WATCHED_INTERVAL)), (false, WATCHED_INTERVAL)] {
            for (name, _) in by_broker.values().flatten().filter(|(_, is_restricted)| **is_restricted == wanted) {
                if due.len() < BATCH_MAX && resolved.get(name).is_none_or(|at| at.elapsed() >= interval) {
                    resolved.insert(name.clone(), Instant::now());
                    due.push(name.clone());
                }
            }
        }
        due
    }
}

/// Resolves and reports until `shutdown`.
pub(super) async fn run(role: Arc<Role>, shutdown: CancellationToken) {
    let working = async {
        loop {
            let due = role.watched.take_due(role.config.load().check);
            if due.len() == BATCH_MAX {
                role.watched.changed.notify_one();
            }
            report(&role, due).await;
            tokio::select! {
                () = role.watched.changed.notified() => {}
                () = jobs::pause(TICK) => {}
            }
        }
    };
    shutdown.run_until_cancelled(working).await;
}

/// Sends answers as they come, so that a name that times out delays no other.
async fn report(role: &Role, names: Vec<String>) {
    let lookups = stream::iter(names).map(|name| locate(role, name)).buffer_unordered(LOOKUPS_MAX);
    let mut batches = lookups.ready_chunks(BATCH_MAX);
    while let Some(batch) = batches.next().await {
        let found = Locations { locations: batch.into_iter().flatten().collect() };
        for link in role.links.all().into_iter().filter(|_| !found.locations.is_empty()) {
            // A full queue loses nothing for good: the names are resolved again.
            let _ = link.try_send(from_end::Message::Locations(found.clone()));
        }
    }
}

async fn locate(role: &Role, name: String) -> Option<Location> {
    let found = role.resolve(&Host::parse(&name).ok()?, 0).await.ok()?;
    Some(Location { name, addresses: found.iter().map(|address| address.ip().to_string()).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECK: Duration = Duration::from_secs(10);

    fn targets(restricted: &[&str], watched: &[&str]) -> Targets {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Targets { restricted_names: owned(restricted), watched_names: owned(watched), ..Targets::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn restricted_names_are_resolved_at_once_and_more_often() {
        let watched = Watched::default();
        watched.take(1, &mut targets(&["hr"], &["crm"]));
        assert_eq!(watched.take_due(CHECK), ["hr", "crm"]);
        tokio::time::advance(CHECK).await;
        assert_eq!(watched.take_due(CHECK), ["hr"]);
        watched.take(1, &mut targets(&["hr", "crm"], &[]));
        assert_eq!(watched.take_due(CHECK), ["crm"]);
        watched.forget(1);
        tokio::time::advance(WATCHED_INTERVAL).await;
        assert!(watched.take_due(CHECK).is_empty());
    }
}
