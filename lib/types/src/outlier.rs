//! Outlier detection for one connector or instance: ejects it after consecutive failures, for a growing time, and lets
//! a trickle of sessions test its return. Whether it has a peer to take over is up to the caller.

/// Consecutive failures that eject.
const FAILURES_MIN: u32 = 2;
/// The first ejection lasts this long after the last failure, and each further one this much longer.
const EJECTION_MS: u64 = 30_000;
/// With the trial, whatever is cured is fully back within two minutes.
const EJECTION_MS_MAX: u64 = 90_000;
const TRIAL_MS: u64 = 15_000;
/// Longer than it takes a session to fail.
const TRIAL_GAP_MS: u64 = 5_000;
/// For this long after its last failure, one more ejects it again.
const MEMORY_MS: u64 = 300_000;

/// The recent failures of one connector or instance. **Units**: milliseconds on a clock that never steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outlier {
    failures: u32,
    ejections: u64,
    failed_ms: u64,
    next_trial_ms: u64,
}

/// Whether an [`Outlier`] takes new sessions; worse is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// It takes all.
    Healthy,
    /// It takes the next one, as a test.
    OnTrial,
    /// It takes none.
    Ejected,
}

impl Outlier {
    /// Records a failure. One during an ejection prolongs it, without making the next one longer.
    pub fn fail(&mut self, now_ms: u64) {
        if self.is_forgotten(now_ms) {
            *self = Self::default();
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MIN && now_ms >= self.ejected_until_ms() {
            self.ejections += 1;
        }
        self.failed_ms = now_ms;
    }

    /// Records a failure that needs no confirmation.
    pub fn eject(&mut self, now_ms: u64) {
        (0..FAILURES_MIN).for_each(|_| self.fail(now_ms));
    }

    /// Records a success, which interrupts a run of failures, but does not erase an ejection.
    pub fn succeed(&mut self) {
        if self.ejections == 0 {
            self.failures = 0;
        }
    }

    /// Records a new session. Returns true if it is a trial, so that the next ones go elsewhere.
    pub fn take_session(&mut self, now_ms: u64) -> bool {
        let is_trial = self.standing(now_ms) == Standing::OnTrial;
        if is_trial {
            self.next_trial_ms = now_ms + TRIAL_GAP_MS;
        }
        is_trial
    }

    /// Whether it takes a new session now.
    pub fn standing(&self, now_ms: u64) -> Standing {
        let until_ms = self.ejected_until_ms();
        if self.ejections == 0 || now_ms >= until_ms + TRIAL_MS {
            Standing::Healthy
        } else if now_ms < until_ms.max(self.next_trial_ms) {
            Standing::Ejected
        } else {
            Standing::OnTrial
        }
    }

    /// Returns true if it has no history that still counts.
    pub fn is_forgotten(&self, now_ms: u64) -> bool {
        self.failures == 0 || now_ms >= self.failed_ms + MEMORY_MS
    }

    fn ejected_until_ms(&self) -> u64 {
        self.failed_ms + (self.ejections * EJECTION_MS).min(EJECTION_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which it takes a session, if one is offered every second and fails before `cured_s`.
    fn sessions(cured_s: u64, until_s: u64) -> Vec<u64> {
        let mut outlier = Outlier::default();
        let is_taken = |at_s: &u64| {
            if outlier.standing(at_s * 1_000) == Standing::Ejected {
                return false;
            }
            outlier.take_session(at_s * 1_000);
            if *at_s < cured_s {
                outlier.fail(at_s * 1_000)
            } else {
                outlier.succeed()
            }
            true
        };
        (0..until_s).filter(is_taken).collect()
    }

    #[test]
    fn ejections_grow_up_to_a_limit() {
        assert_eq!(sessions(u64::MAX, 300), [0, 1, 31, 91, 181, 271]);
    }

    #[test]
    fn a_cure_is_tested_by_a_trickle_and_complete_within_two_minutes() {
        assert_eq!(sessions(182, 289)[5..], [271, 276, 281, 286, 287, 288]);
    }

    #[test]
    fn a_success_interrupts_failures_but_does_not_erase_an_ejection() {
        let mut outlier = Outlier::default();
        outlier.fail(0);
        outlier.succeed();
        outlier.fail(1);
        assert_eq!(outlier.standing(1), Standing::Healthy);
        (2..50).for_each(|at_ms| outlier.fail(at_ms));
        outlier.succeed();
        assert_eq!([20_000, 50_000].map(|at_ms| outlier.standing(at_ms)), [Standing::Ejected, Standing::Healthy]);
        outlier.fail(50_000);
        assert_eq!(outlier.standing(100_000), Standing::Ejected);
        outlier.fail(50_000 + MEMORY_MS);
        assert_eq!(outlier.standing(50_000 + MEMORY_MS), Standing::Healthy);
    }
}
