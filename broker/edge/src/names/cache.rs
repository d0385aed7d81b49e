//! Names from connectors that improve a response, but must not hold it up.
//!
//! **Invariant:** callers wait only for a key that is new or long unused, and all of them until the same deadline.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::Id;
use selvedge_proto::control::RecordType;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// When a lookup is repeated in the background, if it has succeeded and if it has failed.
const REFRESH_AFTER: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Older names are used only if the new ones are late.
const STALE_AFTER: Duration = Duration::from_secs(300);
/// Entries that are kept; beyond that, all are forgotten.
const ENTRIES_MAX: usize = 65_536;

/// What is looked up, and at which connector groups.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) groups: Vec<Id>,
    pub(super) name: String,
    pub(super) kind: RecordType,
}

/// The names as connectors gave them, before any policy is applied.
#[derive(Default)]
pub(crate) struct Cache(Mutex<HashMap<Key, Arc<Mutex<Entry>>>>);

struct Entry {
    names: Vec<String>,
    /// None while a lookup runs.
    refresh_at: Option<Instant>,
    stale_at: Instant,
    wait_until: Instant,
    /// Cancelled when the latest lookup has ended.
    ended: CancellationToken,
}

/// Names that may still be on their way.
pub(super) struct Pending(Arc<Mutex<Entry>>);

impl Cache {
    /// Spawns `lookup` if one is due. If that returns none, the previous names stay.
    pub(super) fn start(
        &self,
        key: Key,
        wait: Duration,
        lookup: impl Future<Output = Option<Vec<String>>> + Send + 'static,
    ) -> Pending {
        let now = Instant::now();
        let shared = self.entry(key, now);
        let mut entry = shared.lock();
        if entry.refresh_at.take_if(|at| *at <= now).is_some() {
            entry.wait_until = if entry.stale_at <= now { now + wait } else { now };
            entry.stale_at = now + STALE_AFTER;
            entry.ended = CancellationToken::new();
            let shared = shared.clone();
            selvedge_proto::spawn(async move {
                let names = lookup.await;
                shared.lock().finish(names);
            });
        }
        Pending(shared.clone())
    }

    fn entry(&self, key: Key, now: Instant) -> Arc<Mutex<Entry>> {
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries.entry(key).or_insert_with(|| Arc::new(Mutex::new(Entry::new(now)))).clone()
    }
}

impl Entry {
    fn new(now: Instant) -> Self {
        Self {
            names: Vec::new(),
            refresh_at: Some(now),
            stale_at: now,
            wait_until: now,
            ended: CancellationToken::new(),
        }
    }

    fn finish(&mut self, names: Option<Vec<String>>) {
        self.refresh_at = Some(Instant::now() + if names.is_some() { REFRESH_AFTER } else { RETRY_AFTER });
        if let Some(names) = names {
            self.names = names;
        }
        self.ended.cancel();
    }
}

impl Pending {
    /// The newest names that are known by the deadline.
    pub(super) async fn names(self) -> Vec<String> {
        let (deadline, ended) = {
            let entry = self.0.lock();
            (entry.wait_until, entry.ended.clone())
        };
        if Instant::now() < deadline && timeout_at(deadline, ended.cancelled()).await.is_err() {
            tracing::debug!("timed out waiting for a canonical or reverse name");
        }
        self.0.lock().names.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const WAIT: Duration = Duration::from_millis(200);

    /// Returns the names, and how many milliseconds the caller has waited.
    async fn ask(cache: &Cache, delay_ms: u64, name: Option<&'static str>) -> (String, u128) {
        let begun = Instant::now();
        let lookup = async move {
            sleep(Duration::from_millis(delay_ms)).await;
            name.map(|name| vec![name.to_owned()])
        };
        let names = cache.start(Key::default(), WAIT, lookup).names().await;
        (names.concat(), begun.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_server_delays_one_lookup_and_its_response_serves_later_ones() {
        let cache = Cache::default();
        assert_eq!(ask(&cache, 1_500, Some("dc1")).await, (String::new(), 200));
        assert_eq!(ask(&cache, 0, Some("not asked")).await, (String::new(), 0));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(ask(&cache, 0, Some("not asked")).await, ("dc1".to_owned(), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn names_outlive_a_failure_and_follow_a_change() {
        let cache = Cache::default();
        assert_eq!(ask(&cache, 10, Some("dc1")).await, ("dc1".to_owned(), 10));
        for (response, expected) in [(None, "dc1"), (Some("dc2"), "dc1"), (None, "dc2")] {
            sleep(2 * REFRESH_AFTER).await;
            assert_eq!(ask(&cache, 10, response).await, (expected.to_owned(), 0));
        }
        sleep(STALE_AFTER).await;
        assert_eq!(ask(&cache, 10, Some("dc3")).await, ("dc3".to_owned(), 10));
    }
}
