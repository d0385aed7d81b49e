//! When a broker pings an end.
//!
//! With few streams, both sides ping all the time. With many, the streams of clients, connectors and agents *rest*: only the
//! broker pings, and the more streams it has, the less often.

use std::time::{Duration, Instant};

use selvedge_proto::control::Ping;
use selvedge_proto::identity::Kind;
use selvedge_proto::liveness::REST_MAX;

/// Interval between pings on a stream that does not rest.
const INTERVAL: Duration = Duration::from_secs(2);
/// A stream whose pings have gone unanswered for this long, and half a rest, is closed.
const PONG_TIMEOUT: Duration = Duration::from_secs(7);
/// Until a connector is known to hang, sessions that try it first are delayed.
const CONNECTOR_REST_MAX: Duration = Duration::from_secs(10);
/// In longer rests, this many pings in a row only keep the connection open, and ask for no answer.
const ONE_WAY_MAX: u64 = 2;
/// Pings are sent at multiples of this: waking a thread costs as much as a ping.
const SLOT_MS: u64 = 100;

/// How long an end may rest at a broker with so many streams; zero if it may not.
pub(crate) fn rest(kind: Kind, streams: usize, pings_per_second: u32) -> Duration {
    let rest = Duration::from_secs(streams as u64) / pings_per_second.max(1);
    match kind {
        _ if rest <= INTERVAL => Duration::ZERO,
        Kind::Client | Kind::Workload => rest.min(REST_MAX),
        Kind::Connector => rest.min(CONNECTOR_REST_MAX),
        // Their rules are sent with the pings, and depend on which of them answer.
        Kind::Agent => INTERVAL,
        _ => Duration::ZERO,
    }
}

/// The pings of one stream.
pub(crate) struct Pings {
    /// The same for all streams.
    origin: Instant,
    /// Which part of its first rest this stream takes, so that ends that attach together are not pinged together.
    first_part: Option<f64>,
    nonce: u64,
    answered: u64,
    /// Pings since the last one that asked for an answer.
    one_way: u64,
    sent: Instant,
    rest: Duration,
    unanswered_since: Option<Instant>,
    rtt: Duration,
}

impl Pings {
    /// `key` counts the broker's streams.
    pub(crate) fn new(origin: Instant, key: u64) -> Self {
        let first_part = Some((key * 61 % 250 + 1) as f64 / 250.0);
        Self {
            origin,
            first_part,
            nonce: 0,
            answered: 0,
            one_way: key % (ONE_WAY_MAX + 1),
            sent: origin,
            rest: Duration::ZERO,
            unanswered_since: None,
            rtt: Duration::ZERO,
        }
    }

    /// Returns true if the last ping let the end rest.
    pub(crate) fn is_resting(&self) -> bool {
        !self.rest.is_zero()
    }

    /// Ends the rest early.
    pub(crate) fn wake(&mut self) {
        self.rest = Duration::ZERO;
    }

    /// When to ping next.
    pub(crate) fn due(&self) -> Instant {
        let pause = if self.unanswered_since.is_some() { INTERVAL } else { self.rest.max(INTERVAL) };
        let ms = (self.sent + pause).duration_since(self.origin).as_millis() as u64;
        self.origin + Duration::from_millis(ms - ms % SLOT_MS)
    }

    /// The next ping; `None` if the end has stopped answering.
    pub(crate) fn ping(&mut self, now: Instant, rest: Duration) -> Option<Ping> {
        // The first answer is delayed by all else that a new stream is told, and says little about the distance.
        if self.answered > 1 && self.answered == self.nonce && self.is_resting() && rest > CONNECTOR_REST_MAX {
            self.one_way = (self.one_way + 1) % (ONE_WAY_MAX + 1);
            if self.one_way > 0 {
                (self.sent, self.rest) = (now, rest);
                return Some(Ping {
                    nonce: 0,
                    rest_ms: rest.as_millis() as u32,
                    rtt_us: self.rtt.as_micros() as u32,
                    no_lease: false,
                    offline_ms: 0,
                });
            }
        }
        if now.duration_since(*self.unanswered_since.get_or_insert(now)) > PONG_TIMEOUT + rest / 2 {
            return None;
        }
        (self.nonce, self.sent) = (self.nonce + 1, now);
        self.rest = self.first_part.take().map_or(rest, |part| rest.mul_f64(part));
        Some(Ping {
            nonce: self.nonce,
            rest_ms: rest.as_millis() as u32,
            rtt_us: self.rtt.as_micros() as u32,
            no_lease: false,
            offline_ms: 0,
        })
    }

    /// The round-trip time, if a pong answers the last ping.
    pub(crate) fn pong(&mut self, now: Instant, nonce: u64) -> Option<Duration> {
        // A late answer shows a slow end, not a dead one.
        if (self.answered + 1..=self.nonce).contains(&nonce) {
            (self.answered, self.unanswered_since) = (nonce, Some(self.sent));
        }
        self.unanswered_since.take_if(|_| nonce == self.nonce)?;
        self.rtt = now.duration_since(self.sent);
        Some(self.rtt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_that_answers_every_ping_late_is_kept() {
        let mut pings = Pings::new(Instant::now(), 1);
        for nonce in 0..20 {
            let now = pings.due();
            assert!(pings.ping(now, Duration::ZERO).is_some() && pings.pong(now, nonce).is_none());
        }
    }

    #[test]
    fn streams_rest_only_at_a_broker_with_many_and_never_those_of_gateways() {
        let seconds = |kind| [500, 1_000, 20_000].map(|streams| rest(kind, streams, 250).as_secs());
        assert_eq!([Kind::Client, Kind::Connector, Kind::Gateway].map(seconds), [[0, 4, 25], [0, 4, 10], [0; 3]]);
    }

    #[test]
    fn a_ping_is_never_later_than_promised_and_an_unanswered_one_ends_the_rest() {
        let mut now = Instant::now();
        let mut pings = Pings::new(now, 3);
        for nonce in 1..3 {
            assert_eq!(pings.ping(now, REST_MAX).map(|ping| ping.rest_ms), Some(25_000));
            assert!(pings.pong(now, nonce - 1).is_none() && pings.pong(now, nonce).is_some());
            assert!((now + REST_MAX / 2..=now + REST_MAX).contains(&pings.due()));
            now = pings.due();
        }
        for _ in 0..ONE_WAY_MAX {
            assert_eq!(pings.ping(now, REST_MAX).map(|ping| ping.nonce), Some(0));
            assert_eq!(pings.due(), now + REST_MAX);
            now = pings.due();
        }
        let silent_since = now;
        while pings.ping(now, REST_MAX).is_some() {
            now = pings.due();
        }
        assert_eq!(now - silent_since, Duration::from_secs(20));
    }
}
