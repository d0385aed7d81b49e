//! A start far ahead of the last entry: after a long outage, or with a wrong clock. The two look the same, so the broker
//! waits briefly for a time service, then serves, and postpones deletions.

use std::path::Path;
use std::time::Duration;

use selvedge_proto::state_file;
use selvedge_types::span;

use crate::config::Preset;
use crate::time::clock::Clock;
use crate::time::skew::Skew;
use crate::time::stamp::TIME_STEP_MS_MAX;

/// Keeps the last leap, because a server with a wrong clock tends to be restarted.
const FILE: &str = "clock-leap";
/// The longest wait for a time service.
const WAIT_S: u32 = 20;
/// For how long the skipped time does not count towards the age of records.
const POSTPONE_MS: u64 = 7 * 86_400_000;

/// The time that a start has skipped; zeros if none has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leap {
    from_ms: u64,
    to_ms: u64,
}

impl Leap {
    /// Returns the leap of this start, or else the last one. `last_ms` is the time of the stored state.
    pub(crate) async fn at_start(dir: &Path, clock: &dyn Clock, preset: Preset, last_ms: u64) -> Self {
        let is_ahead = || last_ms != 0 && clock.wall_ms().saturating_sub(last_ms) > TIME_STEP_MS_MAX;
        let wait_s = if matches!(preset, Preset::Test | Preset::TestSlow) { 0 } else { WAIT_S };
        for second in 0..wait_s {
            if !is_ahead() || clock.is_synchronised() {
                break;
            }
            if second == 0 {
                tracing::info!(wait_s, "the clock is far ahead of the last log entry; waiting for a time service");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let path = dir.join(FILE);
        let earlier = Self::read(&path).unwrap_or_else(|error| {
            tracing::warn!(code = Skew::CODE, %error, "cannot read the clock's last leap; postponing deletions for a week");
            // The skipped time is unknown, so assume the most.
            let longest = Self { from_ms: 0, to_ms: last_ms.min(clock.wall_ms()) };
            longest.write(&path);
            longest
        });
        if !is_ahead() {
            return earlier;
        }
        let leap = Self { from_ms: earlier.retention_ms(last_ms), to_ms: clock.wall_ms() };
        tracing::warn!(
            code = Skew::CODE,
            "this machine's clock is {} ahead of the last log entry; unless the broker was down that long, correct it",
            span(leap.to_ms.saturating_sub(last_ms))
        );
        leap.write(&path);
        leap
    }

    /// Returns `now_ms`, less the skipped time while deletions are postponed.
    pub(crate) fn retention_ms(self, now_ms: u64) -> u64 {
        // Cluster time may be slightly behind the clock that measured the leap.
        let postponed = self.to_ms.saturating_sub(TIME_STEP_MS_MAX)..self.to_ms.saturating_add(POSTPONE_MS);
        let skipped_ms = if postponed.contains(&now_ms) { self.to_ms.saturating_sub(self.from_ms) } else { 0 };
        now_ms.saturating_sub(skipped_ms)
    }

    fn write(self, path: &Path) {
        if let Err(error) = std::fs::write(path, format!("{} {}", self.from_ms, self.to_ms)) {
            tracing::warn!(%error, "cannot record the clock's leap; deletions are postponed only until the next start");
        }
    }

    fn read(path: &Path) -> Result<Self, state_file::Error> {
        let parse = |bytes: &[u8]| match String::from_utf8_lossy(bytes)
            .split_once(' ')
            .map(|(from, to)| (from.parse(), to.parse()))
        {
            Some((Ok(from_ms), Ok(to_ms))) if from_ms <= to_ms => Ok(Self { from_ms, to_ms }),
            _ => Err("not a period of time"),
        };
        Ok(state_file::read(path, state_file::REBUILT, parse)?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const LAST_MS: u64 = 1_000_000;
    const AHEAD_MS: u64 = 400 * 86_400_000;

    /// Ahead until it is corrected at this time.
    struct WrongUntil(Instant);

    impl Clock for WrongUntil {
        fn wall_ms(&self) -> u64 {
            if Instant::now() < self.0 { AHEAD_MS } else { LAST_MS }
        }

        fn boottime_ms(&self) -> u64 {
            0
        }

        fn is_synchronised(&self) -> bool {
            false
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_corrected_during_the_wait_does_no_harm() {
        let dir = tempfile::tempdir().unwrap();
        let clock = WrongUntil(Instant::now() + Duration::from_secs(15));
        assert_eq!(Leap::at_start(dir.path(), &clock, Preset::default(), LAST_MS).await, Leap::default());
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_file_postpones_deletions_for_a_week() {
        let dir = tempfile::tempdir().unwrap();
        let clock = WrongUntil(Instant::now() + Duration::from_secs(60));
        for damaged in ["", "1000000 34", "x y"] {
            std::fs::write(dir.path().join(FILE), damaged).unwrap();
            let leap = Leap::at_start(dir.path(), &clock, Preset::default(), AHEAD_MS).await;
            assert_eq!(leap.retention_ms(AHEAD_MS), 0);
            assert_eq!(leap.retention_ms(AHEAD_MS + POSTPONE_MS), AHEAD_MS + POSTPONE_MS);
            assert_eq!(Leap::read(&dir.path().join(FILE)).unwrap(), leap);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_far_ahead_postpones_deletions_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let clock = WrongUntil(Instant::now() + Duration::from_secs(60));
        for last_ms in [LAST_MS, AHEAD_MS] {
            let leap = Leap::at_start(dir.path(), &clock, Preset::default(), last_ms).await;
            assert_eq!(leap.retention_ms(AHEAD_MS + 5), LAST_MS + 5);
            assert_eq!(leap.retention_ms(AHEAD_MS + POSTPONE_MS), AHEAD_MS + POSTPONE_MS);
            assert_eq!(leap.retention_ms(LAST_MS + 9), LAST_MS + 9, "time was taken back");
        }
    }
}
