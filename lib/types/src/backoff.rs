//! How long to wait before the next attempt.

use std::time::Duration;

/// Waits that double from the first to the longest.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    /// Starts without a failure.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, failures: 0 }
    }

    /// Returns the wait after one more failure.
    pub fn fail(&mut self) -> Duration {
        let wait = self.first.saturating_mul(1 << self.failures.min(31)).min(self.longest);
        self.failures = self.failures.saturating_add(1);
        wait
    }

    /// Like [`Backoff::fail`], but anywhere in the upper half of the wait, so that many who saw the same failure do not retry
    /// at the same moment. `random` is in `0.0..1.0`.
    pub fn fail_with_jitter(&mut self, random: f64) -> Duration {
        self.fail().mul_f64(0.5 + random.clamp(0.0, 1.0) / 2.0)
    }

    /// Starts over with the first wait.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BRIEF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

    #[test]
    fn waits_double_up_to_the_longest_and_start_over_after_a_success() {
        let mut backoff = BRIEF;
        let waits: Vec<_> = (0..8).map(|_| backoff.fail().as_millis()).collect();
        assert_eq!(waits, [100, 200, 400, 800, 1600, 2000, 2000, 2000]);
        backoff.reset();
        assert_eq!(backoff.fail_with_jitter(0.0), backoff.first / 2);
    }

    #[test]
    fn no_number_of_failures_overflows() {
        let mut backoff = Backoff { failures: u32::MAX, ..BRIEF };
        assert_eq!(backoff.fail(), backoff.longest);
        assert_eq!(backoff.fail_with_jitter(7.0), backoff.longest);
    }
}
