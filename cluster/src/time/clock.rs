//! This machine's clocks, and cluster time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// This machine's clocks, in milliseconds.
pub trait Clock: Send + Sync + 'static {
    /// Wall clock, since the Unix epoch; may step.
    fn wall_ms(&self) -> u64;

    /// Time since boot; continues while the machine is suspended, and never steps.
    fn boottime_ms(&self) -> u64;

    /// Returns false if a time service may be about to correct the wall clock.
    fn is_synchronised(&self) -> bool {
        true
    }

    /// The CPU time that the calling thread has used.
    fn thread_cpu_time(&self) -> Duration {
        Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)).unwrap_or_default()
    }
}

/// The operating system's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Returns a shared [`Clock`].
    pub fn shared() -> Arc<dyn Clock> {
        Arc::new(Self)
    }
}

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        std::time::SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
    }

    fn boottime_ms(&self) -> u64 {
        selvedge_proto::clock::boot_ms()
    }

    fn is_synchronised(&self) -> bool {
        // The kernel knows about every time service, but the unit's system call filter forbids adjtimex(2).
        std::path::Path::new("/run/systemd/timesync/synchronized").exists()
    }
}

/// The operating system's clocks plus an offset: the machine as it will be later.
#[derive(Debug, Default)]
pub struct ShiftedClock {
    by_ms: AtomicU64,
}

impl ShiftedClock {
    /// Moves both clocks forward at once.
    pub fn advance(&self, by_ms: u64) {
        self.by_ms.fetch_add(by_ms, Ordering::SeqCst);
    }
}

impl Clock for ShiftedClock {
    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms() + self.by_ms.load(Ordering::SeqCst)
    }

    fn boottime_ms(&self) -> u64 {
        SystemClock.boottime_ms() + self.by_ms.load(Ordering::SeqCst)
    }
}

/// Cluster time is left alone while it is at most this far ahead of a new entry.
const AHEAD_MS_MAX: u64 = 1_000;
/// An entry may be this late because of a thin link or a slow disk.
const LATE_MS_MAX: u64 = 300_000;

/// Cluster time as this broker estimates it: the time of the last applied entry plus the time elapsed since.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClusterTime {
    entry_ms: u64,
    /// The estimate when that entry was applied; later than the entry if it took time to arrive.
    base_ms: u64,
    at_boottime_ms: u64,
    /// Lower bound: time goes back only on request, and stands still if this machine's clock was ahead.
    floor_ms: u64,
    /// An entry created since this process started has been applied.
    of_this_boot: bool,
}

impl ClusterTime {
    pub(crate) fn applied(&mut self, entry_ms: u64, clock: &dyn Clock, of_this_boot: bool) {
        let boottime_ms = clock.boottime_ms();
        if self.of_this_boot {
            // Timestamps do not advance while the voters' clocks are behind.
            if entry_ms <= self.entry_ms {
                return;
            }
            let elapsed_ms = boottime_ms.saturating_sub(self.at_boottime_ms);
            let estimate_ms = self.base_ms + elapsed_ms;
            self.floor_ms = self.floor_ms.max(estimate_ms);
            // A late entry looks like a fast clock, so time yields only as much as a clock can have gained.
            self.base_ms = match estimate_ms.saturating_sub(entry_ms) {
                ahead_ms if ahead_ms <= AHEAD_MS_MAX => estimate_ms.max(entry_ms),
                ahead_ms if ahead_ms <= LATE_MS_MAX => estimate_ms - (elapsed_ms / 9).min(AHEAD_MS_MAX),
                _ => entry_ms,
            };
        } else {
            self.floor_ms = self.floor_ms.max(self.entry_ms);
            self.base_ms = entry_ms;
        }
        self.entry_ms = entry_ms;
        self.at_boottime_ms = boottime_ms;
        self.of_this_boot |= of_this_boot;
    }

    /// Continues from an entry that has taken time back.
    pub(crate) fn rewind(&mut self, entry_ms: u64, clock: &dyn Clock) {
        *self = Self { entry_ms, base_ms: entry_ms, at_boottime_ms: clock.boottime_ms(), floor_ms: 0, ..*self };
    }

    pub(crate) fn now_ms(&self, clock: &dyn Clock) -> u64 {
        let now_ms = if self.of_this_boot {
            self.base_ms + clock.boottime_ms().saturating_sub(self.at_boottime_ms)
        } else {
            self.entry_ms.max(clock.wall_ms())
        };
        now_ms.max(self.floor_ms)
    }

    pub(crate) fn is_of_this_boot(&self) -> bool {
        self.of_this_boot
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::Clock;

    /// Clocks that a test sets.
    #[derive(Debug, Default)]
    pub(crate) struct Manual {
        pub(crate) wall: AtomicU64,
        pub(crate) boottime: AtomicU64,
    }

    impl Clock for Manual {
        fn wall_ms(&self) -> u64 {
            self.wall.load(Ordering::SeqCst)
        }

        fn boottime_ms(&self) -> u64 {
            self.boottime.load(Ordering::SeqCst)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::testing::Manual;
    use super::*;

    #[test]
    fn cluster_time_follows_entries_and_then_the_boot_clock() {
        let clock = Manual::default();
        clock.wall.store(5_000, Ordering::SeqCst);
        let mut time = ClusterTime::default();
        time.applied(1_000, &clock, false);
        assert_eq!(time.now_ms(&clock), 5_000, "the wall clock counts until an entry of this boot is applied");
        time.applied(2_000, &clock, true);
        clock.wall.store(99_000, Ordering::SeqCst);
        clock.boottime.store(300, Ordering::SeqCst);
        assert_eq!(time.now_ms(&clock), 2_300, "from then on it does not");
        time.applied(2_100, &clock, true);
        assert_eq!(time.now_ms(&clock), 2_300, "time never goes back");
        clock.boottime.store(400, Ordering::SeqCst);
        assert_eq!(time.now_ms(&clock), 2_400, "nor does it stop for as long as an entry took to arrive");
    }

    #[test]
    fn a_clock_ahead_of_the_entries_waits_for_them_and_moves_on_when_they_stand_still() {
        let clock = Manual::default();
        let at = |boottime_ms| clock.boottime.store(boottime_ms, Ordering::SeqCst);
        let mut time = ClusterTime::default();
        time.applied(2_000, &clock, true);
        at(1_000_000);
        time.applied(4_000, &clock, true);
        assert_eq!(time.now_ms(&clock), 1_002_000);
        at(1_997_000);
        assert_eq!(time.now_ms(&clock), 1_002_000, "4,000 plus the time elapsed since is less");
        at(1_999_000);
        assert_eq!(time.now_ms(&clock), 1_003_000);
        at(3_000_000);
        time.applied(4_000, &clock, true);
        at(3_001_000);
        assert_eq!(time.now_ms(&clock), 2_005_000, "nothing lives longer because the voters' clocks were set back");
        // Entries that it missed while it was cut off.
        at(10_000_000);
        time.applied(5_000_000, &clock, true);
        time.applied(9_003_500, &clock, true);
        at(10_001_500);
        assert_eq!(time.now_ms(&clock), 9_005_000);
        time.rewind(500, &clock);
        at(10_002_000);
        assert_eq!(time.now_ms(&clock), 1_000);
    }

    #[test]
    fn late_entries_hardly_hold_time_up_and_a_fast_clock_stays_near_the_entries() {
        let clock = Manual::default();
        let at = |boottime_ms| clock.boottime.store(boottime_ms, Ordering::SeqCst);
        let mut time = ClusterTime::default();
        time.applied(1, &clock, true);
        at(600_000);
        // A large entry took a minute, and others queued behind it.
        (540_000..540_500).for_each(|entry_ms| time.applied(entry_ms, &clock, true));
        at(605_000);
        assert_eq!(time.now_ms(&clock), 604_001);
        for second in 0..1_000 {
            at(605_000 + second * 1_100);
            time.applied(605_000 + second * 1_000, &clock, true);
            assert!(time.now_ms(&clock) <= 605_000 + second * 1_000 + 1_200, "after {second} s");
        }
    }
}
