//! When a machine looks for a new certificate authority (CA), and when it follows one. Knows no sockets or clocks.
//!
//! All machines hear of a rotation at once. They spread out by the rest of their streams, which grows with their number.

use std::time::{Duration, Instant};

use selvedge_types::Backoff;

/// Renewals are spread over this many rests; those of machines that are shut out, over one.
const SPREAD_RESTS: u32 = 20;
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Shortest time between two requests for the history.
const FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// The same among many machines, in rests.
const FETCH_RESTS: u32 = 20;

pub(super) struct Schedule {
    /// The rest that this machine's streams were last allowed.
    pub(super) rest: Duration,
    follow_at: Option<Instant>,
    retry: Backoff,
    fetch_at: Option<Instant>,
    fetched: Option<Instant>,
}

impl Schedule {
    pub(super) fn new() -> Self {
        Self { rest: Duration::ZERO, follow_at: None, retry: RETRY, fetch_at: None, fetched: None }
    }

    /// Forgets earlier attempts: the authorities have changed, or the machine has followed them.
    pub(super) fn reset(&mut self) {
        self.follow_at = None;
        self.retry.reset();
    }

    /// Returns true if a machine that is behind should try to follow now. `random` is in `0.0..1.0`.
    pub(super) fn should_follow(&mut self, now: Instant, is_shut_out: bool, random: f64) -> bool {
        let spread = (self.rest * if is_shut_out { 1 } else { SPREAD_RESTS }).mul_f64(random);
        let is_due = *self.follow_at.get_or_insert(now + spread) <= now;
        if is_due {
            self.follow_at = Some(now + spread + self.retry.fail_with_jitter(random));
        }
        is_due
    }

    /// Notes a failure that an unknown authority could explain.
    pub(super) fn suspect(&mut self, now: Instant, random: f64) {
        let earliest = self.fetched.map_or(now, |at| at + FETCH_INTERVAL.max(self.rest * FETCH_RESTS));
        self.fetch_at.get_or_insert(earliest.max(now + self.rest.mul_f64(random)));
    }

    /// Asks for the history at the next step.
    pub(super) fn fetch_now(&mut self, now: Instant) {
        self.fetch_at = Some(now);
    }

    /// Returns true if it is time to ask the web listeners for the history.
    pub(super) fn should_fetch(&mut self, now: Instant) -> bool {
        let is_due = self.fetch_at.take_if(|at| *at <= now).is_some();
        if is_due {
            self.fetched = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn few_machines_renew_at_once_and_many_spread_out() {
        let now = Instant::now();
        for (rest_s, is_shut_out, after_s) in [(0, false, 0), (10, false, 100), (10, true, 5)] {
            let mut schedule = Schedule { rest: SECOND * rest_s, ..Schedule::new() };
            let first = (0..200).find(|s| schedule.should_follow(now + SECOND * *s, is_shut_out, 0.5));
            assert_eq!(first, Some(after_s));
            assert!(!schedule.should_follow(now + SECOND * after_s, is_shut_out, 0.5), "a retry waits");
        }
    }

    #[test]
    fn failed_handshakes_cause_one_request_in_each_interval() {
        let (now, mut schedule) = (Instant::now(), Schedule::new());
        assert!(!schedule.should_fetch(now));
        let fetches = (0..25_u32).filter(|s| {
            schedule.suspect(now + SECOND * *s, 0.5);
            schedule.should_fetch(now + SECOND * *s)
        });
        assert_eq!(fetches.collect::<Vec<_>>(), [0, 10, 20]);
    }
}
