//! How long to wait before the next attempt.

use std::time::Duration;

/// Waits that double from the first to the longest. Each is randomised within its upper half, so that ends that lost the
/// same broker do not reconnect at the same moment.
#[derive(Debug)]
pub(crate) struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    /// For failures that soon pass, such as a broker that restarts.
    pub(crate) fn brief() -> Self {
        Self { first: Duration::from_millis(100), longest: Duration::from_secs(2), failures: 0 }
    }

    /// For failures that last until somebody acts.
    pub(crate) fn patient() -> Self {
        Self { first: Duration::from_secs(1), longest: Duration::from_secs(60), failures: 0 }
    }

    /// Returns the wait after one more failure; `spread` is a random number in `0.0..1.0`.
    pub(crate) fn fail(&mut self, spread: f64) -> Duration {
        let whole = self.first.saturating_mul(1 << self.failures.min(16)).min(self.longest);
        self.failures = self.failures.saturating_add(1);
        whole.mul_f64(0.5 + spread.clamp(0.0, 1.0) / 2.0)
    }

    /// Starts over with the first wait.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_longest_and_start_over_after_a_success() {
        let mut backoff = Backoff::brief();
        let waits: Vec<_> = (0..8).map(|_| backoff.fail(1.0).as_millis()).collect();
        assert_eq!(waits, [100, 200, 400, 800, 1600, 2000, 2000, 2000]);
        backoff.reset();
        assert_eq!(backoff.fail(0.0), backoff.first / 2);
    }

    #[test]
    fn no_number_of_failures_overflows() {
        let mut backoff = Backoff { failures: u32::MAX, ..Backoff::patient() };
        assert_eq!(backoff.fail(1.0), backoff.longest);
        assert_eq!(backoff.fail(7.0), backoff.longest);
    }
}
