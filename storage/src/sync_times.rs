//! How long the recent syncs of one writer took, to tell a slow disk from a single slow sync.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
// Follows simulated time in simulations; otherwise the system clock.
use tokio::time::Instant;

/// A sync that takes this long is slow.
pub const SLOW_SYNC: Duration = Duration::from_millis(200);
/// A disk is slow if this many of the last [`RECENT_SYNCS`] were.
const SLOW_SYNCS_MIN: u32 = 4;
const RECENT_SYNCS: u32 = 6;
/// A writer that has synced more recently than this needs no probe.
const PROBE_AFTER: Duration = Duration::from_millis(400);

/// The recent syncs of one writer, and the probes of its disk.
#[derive(Debug, Default)]
pub struct SyncTimes(Mutex<Syncs>);

#[derive(Debug, Default)]
struct Syncs {
    writing_since: Option<Instant>,
    probing_since: Option<Instant>,
    /// One bit for each recent sync, set if it was slow.
    slow: u32,
    last_slow: Duration,
    /// When the last completed sync began and ended.
    last: Option<(Instant, Instant)>,
}

/// What the recent syncs show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncSummary {
    /// Age of the oldest sync in progress.
    pub pending: Duration,
    /// The duration of a sync, if most recent ones were slow.
    pub slow: Option<Duration>,
    /// True if any recent sync was slow.
    pub is_suspect: bool,
    /// When the last completed sync began.
    pub last_began: Option<Instant>,
}

impl SyncTimes {
    /// Notes that the writer begins a sync, unless it has already.
    pub(crate) fn begin(&self) {
        self.0.lock().writing_since.get_or_insert_with(Instant::now);
    }

    /// Notes that the writer's sync has ended.
    pub(crate) fn end(&self) {
        let mut syncs = self.0.lock();
        if let Some(began) = syncs.writing_since.take() {
            syncs.record(began);
        }
    }

    /// Times the sync of a temporary file in the writer's directory, unless the writer is in use. Blocks.
    pub fn probe(&self, dir: &Path) {
        let began = Instant::now();
        {
            let mut syncs = self.0.lock();
            let is_recent = syncs.last.is_some_and(|(_, ended)| began - ended < PROBE_AFTER);
            if is_recent || syncs.writing_since.or(syncs.probing_since).is_some() {
                return;
            }
            syncs.probing_since = Some(began);
        }
        // Only the time matters here: the writer reports a disk that fails.
        drop(tempfile::tempfile_in(dir).and_then(|mut file| file.write_all(b"probe").and_then(|()| file.sync_data())));
        let mut syncs = self.0.lock();
        syncs.probing_since = None;
        syncs.record(began);
    }

    /// What the recent syncs show.
    pub fn summary(&self) -> SyncSummary {
        let syncs = self.0.lock();
        let oldest = syncs.writing_since.into_iter().chain(syncs.probing_since).min();
        SyncSummary {
            pending: oldest.map(|began| began.elapsed()).unwrap_or_default(),
            slow: (syncs.slow.count_ones() >= SLOW_SYNCS_MIN).then_some(syncs.last_slow),
            is_suspect: syncs.slow != 0,
            last_began: syncs.last.map(|(began, _)| began),
        }
    }
}

impl Syncs {
    fn record(&mut self, began: Instant) {
        let now = Instant::now();
        let is_slow = now - began >= SLOW_SYNC;
        if is_slow {
            self.last_slow = now - began;
        }
        self.slow = (self.slow << 1 | u32::from(is_slow)) & ((1 << RECENT_SYNCS) - 1);
        self.last = Some((began, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sync(times: &SyncTimes, ms: u64) -> Option<Duration> {
        times.begin();
        tokio::time::advance(Duration::from_millis(ms)).await;
        times.end();
        times.summary().slow
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_if_most_syncs_are_and_probes_show_that_an_idle_one_has_recovered() {
        let times = SyncTimes::default();
        for ms in [900, 2, 2, 900, 2, 2, 900, 2, 400] {
            assert_eq!(sync(&times, ms).await, None);
        }
        sync(&times, 400).await;
        assert_eq!(sync(&times, 400).await, Some(Duration::from_millis(400)));

        let dir = tempfile::tempdir().unwrap();
        let before = times.summary();
        times.probe(dir.path());
        assert_eq!(times.summary(), before, "the writer has just synced");
        for _ in 0..RECENT_SYNCS {
            tokio::time::advance(PROBE_AFTER).await;
            times.probe(dir.path());
        }
        assert!(!times.summary().is_suspect);
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
