//! Limits one caller's requests to an overloaded broker to a little more than that broker admits. Pure.
//!
//! Stopping altogether after a refusal would leave the broker idle, and then bring all its callers back at once.

use std::time::Duration;

use tokio::time::Instant;

/// Requests earned by each admitted one. The excess is small because a refusal closes a hop, which must be replaced.
const PER_ADMITTED: f64 = 1.05;
/// After the wait that the broker has asked for, a heavy caller looks for free capacity for this long.
const RAMP: Duration = Duration::from_secs(2);
const RAMP_PER_ADMITTED: f64 = 1.5;
/// A caller with fewer admitted requests per second is not limited then.
const RAMP_RATE_MIN: f64 = 5.0;
/// Unused credit is limited to this many requests, plus those admitted in [`BURST_S`].
const BURST_MIN: f64 = 2.0;
const BURST_S: f64 = 0.2;
/// Longest time for which one refusal throttles, whatever the broker asks for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// A broker may withhold tickets for this long after a refusal.
const REFUSAL_MEMORY: Duration = Duration::from_secs(4);

pub(crate) struct Throttle {
    /// Admitted requests, decaying with a time constant of one second. What decays becomes credit.
    admitted_per_s: f64,
    credit: f64,
    updated: Instant,
    active_until: Instant,
    refused_at: Option<Instant>,
    /// At the last refusal.
    was_heavy: bool,
}

impl Throttle {
    pub(crate) fn new(now: Instant) -> Self {
        Self { admitted_per_s: 0.0, credit: 0.0, updated: now, active_until: now, refused_at: None, was_heavy: false }
    }

    /// How long a request should wait; `None` if it may be sent now.
    pub(crate) fn wait(&mut self, now: Instant) -> Option<Duration> {
        self.advance(now);
        self.limited_for(now).filter(|_| self.credit < 1.0)
    }

    pub(crate) fn sent(&mut self, now: Instant) {
        self.advance(now);
        self.credit = (self.credit - 1.0).max(0.0);
    }

    pub(crate) fn admitted(&mut self, now: Instant) {
        self.advance(now);
        self.admitted_per_s += 1.0;
    }

    pub(crate) fn refused(&mut self, now: Instant, retry_after: Duration) {
        self.advance(now);
        if self.remaining(now).is_none() {
            self.credit = 0.0;
        }
        self.refused_at = Some(now);
        self.was_heavy = self.admitted_per_s >= RAMP_RATE_MIN;
        self.active_until = self.active_until.max(now + retry_after.min(RETRY_AFTER_MAX));
    }

    /// What is left of the wait that the broker has asked for.
    pub(crate) fn remaining(&self, now: Instant) -> Option<Duration> {
        (now < self.active_until).then(|| self.active_until - now)
    }

    /// How long to wait for a ticket, if the broker has refused a request recently.
    pub(crate) fn ticket_wait(&self, now: Instant) -> Option<Duration> {
        let is_recent = self.was_refused_within(REFUSAL_MEMORY, now);
        self.remaining(now).or(is_recent.then_some(Duration::from_millis(500)))
    }

    pub(crate) fn was_refused_within(&self, period: Duration, now: Instant) -> bool {
        self.refused_at.is_some_and(|at| now < at + period)
    }

    fn limited_for(&self, now: Instant) -> Option<Duration> {
        let is_ramping = self.was_heavy && self.admitted_per_s >= RAMP_RATE_MIN && now < self.active_until + RAMP;
        self.remaining(now).or(is_ramping.then(|| Duration::from_secs_f64(BURST_S)))
    }

    fn advance(&mut self, now: Instant) {
        let per_admitted = if now < self.active_until { PER_ADMITTED } else { RAMP_PER_ADMITTED };
        let decayed = self.admitted_per_s * (1.0 - (-(now - self.updated).as_secs_f64()).exp());
        self.admitted_per_s -= decayed;
        self.credit = (self.credit + decayed * per_admitted).min(BURST_MIN + self.admitted_per_s * BURST_S);
        self.updated = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Offers 1,000 requests a second to a broker with these capacities. Returns how many were sent and admitted in each.
    fn offer(capacities: &[u32]) -> Vec<(u32, u32)> {
        let mut now = Instant::now();
        let mut throttle = Throttle::new(now);
        let mut seconds = Vec::new();
        for &capacity in capacities {
            let (mut sent, mut admitted) = (0, 0);
            for ms in 0..1_000 {
                now += SECOND / 1_000;
                if throttle.wait(now).is_some() {
                    continue;
                }
                throttle.sent(now);
                sent += 1;
                if admitted < capacity * (ms / 100 + 1) / 10 {
                    admitted += 1;
                    throttle.admitted(now);
                } else {
                    throttle.refused(now, SECOND);
                }
            }
            seconds.push((sent, admitted));
        }
        seconds
    }

    #[test]
    fn an_overloaded_broker_stays_fully_used_and_refuses_little() {
        let seconds = offer(&[1_000, 300, 300, 300, 300, 300, 300, 300]);
        assert_eq!(seconds[0], (1_000, 1_000));
        assert!(seconds[5..].iter().all(|(sent, admitted)| *sent < 330 && *admitted > 290), "{seconds:?}");
    }

    #[test]
    fn a_broker_that_admits_nothing_is_asked_once_per_retry_after() {
        assert_eq!(offer(&[0; 3]), [(1, 0); 3]);
    }

    #[test]
    fn a_heavy_caller_speeds_up_gradually_and_a_light_one_at_once() {
        let seconds = offer(&[1_000, 100, 100, 100, 100, 100, 100, 1_000, 1_000, 1_000, 1_000]);
        assert!(matches!(seconds[8..], [(150..250, _), (250..600, _), (1_000, _)]), "{seconds:?}");
        assert_eq!(offer(&[0, 1_000])[1], (1_000, 1_000));
    }

    #[test]
    fn one_refusal_throttles_for_a_limited_time() {
        let now = Instant::now();
        let mut throttle = Throttle::new(now);
        throttle.refused(now, Duration::MAX);
        assert_eq!(throttle.wait(now), Some(RETRY_AFTER_MAX));
    }
}
