//! Remembers the sessions whose `Start` has not arrived, so that their callers can safely send the first bytes in a new session.
//!
//! **Invariant:** a session that was reported as unstarted never starts. One that is not remembered counts as started.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;
use selvedge_proto::identity::SpiffeId;
use tokio_util::sync::CancellationToken;

/// Beyond this many, the oldest quarter is forgotten.
const ENTRIES_MAX: usize = 16_384;

/// By the ID of a spare hop or the low 64 bits of a session's ID, and by caller.
#[derive(Default)]
pub(super) struct Unstarted(Mutex<BTreeMap<(u64, SpiffeId), Entry>>);

struct Entry {
    since: Instant,
    barred: CancellationToken,
    /// False if it was only barred, and so may have started and ended before.
    is_unstarted: bool,
}

impl Unstarted {
    /// Notes that a session has not started yet. The result is cancelled once it may not start any more.
    pub(super) fn note(&self, presenter: &SpiffeId, id: u64) -> CancellationToken {
        self.with_entry(presenter, id, |entry| {
            entry.is_unstarted = true;
            entry.barred.clone()
        })
    }

    /// Returns true if a noted session may start, and forgets it.
    pub(super) fn start(&self, presenter: &SpiffeId, id: u64) -> bool {
        let key = (id, presenter.clone());
        let mut entries = self.0.lock();
        entries.get(&key).is_some_and(|entry| !entry.barred.is_cancelled()) && entries.remove(&key).is_some()
    }

    /// Keeps a session from starting later. Returns true if it is known not to have started.
    pub(super) fn bar(&self, presenter: &SpiffeId, id: u64) -> bool {
        self.with_entry(presenter, id, |entry| {
            entry.barred.cancel();
            entry.is_unstarted
        })
    }

    /// Forgets all sessions, so that none can start, and returns those that are known not to have started.
    pub(super) fn take_all(&self) -> Vec<(u64, SpiffeId)> {
        let entries = std::mem::take(&mut *self.0.lock());
        entries.into_iter().filter(|(_, entry)| entry.is_unstarted).map(|(key, _)| key).collect()
    }

    fn with_entry<T>(&self, presenter: &SpiffeId, id: u64, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            let mut times: Vec<Instant> = entries.values().map(|entry| entry.since).collect();
            let newest_forgotten = *times.select_nth_unstable(ENTRIES_MAX / 4).1;
            entries.retain(|_, entry| entry.since > newest_forgotten);
        }
        let new = || Entry { since: Instant::now(), barred: CancellationToken::new(), is_unstarted: false };
        change(entries.entry((id, presenter.clone())).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn callers() -> [SpiffeId; 2] {
        ["spiffe://td/client/1-2", "spiffe://td/client/1-3"].map(|id| id.parse().unwrap())
    }

    #[test]
    fn a_session_starts_or_is_reported_as_unstarted_but_never_both() {
        let unstarted = Unstarted::default();
        let [ann, bob] = callers();
        unstarted.note(&ann, 1);
        assert!(!unstarted.bar(&bob, 1));
        assert!(unstarted.start(&ann, 1));
        let barred = unstarted.note(&ann, 2);
        // The first response may be lost.
        for _ in 0..2 {
            assert!(!unstarted.bar(&ann, 1));
            assert!(unstarted.bar(&ann, 2) && barred.is_cancelled() && !unstarted.start(&ann, 2));
        }
        assert!(!unstarted.bar(&ann, 3));
        assert!(unstarted.note(&ann, 3).is_cancelled(), "its `Dial` came late");
    }

    #[test]
    fn a_forgotten_session_neither_starts_nor_is_reported() {
        let unstarted = Unstarted::default();
        let [ann, _] = callers();
        for id in 0..=ENTRIES_MAX as u64 {
            unstarted.note(&ann, id);
        }
        assert!(!unstarted.start(&ann, 0) && !unstarted.bar(&ann, 0));
    }
}
