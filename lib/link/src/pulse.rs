//! When an end pings a broker, and when it takes the broker for silent.
//!
//! **Invariant:** however long a stream may rest, a silent broker is in doubt within [`SILENCE_MAX`] of being needed.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use selvedge_proto::liveness::SILENCE_MAX;

/// A broker's ping is overdue this long after it was promised.
const LATE: Duration = Duration::from_secs(1);
/// With less of the lease left, a stream does not rest: sessions should not wait for a slow answer.
const LEASE_MARGIN: Duration = Duration::from_secs(5);
/// Unanswered pings whose times are kept.
const PINGS_MAX: usize = 8;

/// What to do at a tick.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Beat {
    /// Nothing for this long, unless the stream is needed.
    Rest(Duration),
    Ping(u64),
    /// The broker has not answered for this long.
    Silent(Duration),
}

/// The pings of one stream.
pub(crate) struct Pulse {
    heard: Instant,
    /// When its last rest ended; `None` while it rests.
    woke: Option<Instant>,
    nonce: u64,
    pings: VecDeque<(u64, Instant)>,
}

impl Pulse {
    pub(crate) fn new(now: Instant) -> Self {
        Self { heard: now, woke: Some(now), nonce: 0, pings: VecDeque::new() }
    }

    pub(crate) fn hear(&mut self, now: Instant) {
        self.heard = now;
    }

    /// Ends the rest without a ping: a request is as good as one.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.woke.get_or_insert(now);
    }

    /// `rest` is how long the broker may be silent; zero while the stream is needed. If its ping is overdue, this end asks.
    /// `lease_left` is given if sessions stop when the lease ends, which this end asks about with each ping.
    pub(crate) fn tick(&mut self, now: Instant, rest: Duration, lease_left: Option<Duration>) -> Beat {
        let left = (self.heard + rest + LATE).saturating_duration_since(now);
        let left = lease_left.map_or(left, |lease| left.min(lease.saturating_sub(LEASE_MARGIN)));
        if !rest.is_zero() && self.pings.is_empty() && !left.is_zero() {
            self.woke = None;
            return Beat::Rest(left);
        }
        let silence = now.duration_since(self.heard.max(*self.woke.get_or_insert(now)));
        if silence > SILENCE_MAX {
            return Beat::Silent(silence);
        }
        self.nonce += 1;
        if self.pings.len() < PINGS_MAX {
            self.pings.push_back((self.nonce, now));
        }
        Beat::Ping(self.nonce)
    }

    /// The round-trip time, if a pong answers one of the pings.
    pub(crate) fn pong(&mut self, now: Instant, nonce: u64) -> Option<Duration> {
        let sent = self.pings.iter().find(|(sent, _)| *sent == nonce).map(|(_, at)| *at);
        self.pings.retain(|(sent, _)| *sent > nonce);
        sent.map(|at| now.duration_since(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the first ping to a silent broker, and of noticing its silence.
    fn with_silent_broker(rest_s: impl Fn(u64) -> u64) -> (usize, usize) {
        let (begun, seconds) = (Instant::now(), Duration::from_secs);
        let mut pulse = Pulse::new(begun);
        let beats: Vec<Beat> = (0..60).map(|at| pulse.tick(begun + seconds(at), seconds(rest_s(at)), None)).collect();
        let first = |wanted| beats.iter().position(|beat| *beat == wanted).unwrap();
        (first(Beat::Ping(1)), first(Beat::Silent(seconds(4))))
    }

    #[test]
    fn a_silent_broker_is_noticed_when_it_is_needed_or_its_ping_is_overdue() {
        assert_eq!(with_silent_broker(|_| 0), (0, 4));
        assert_eq!(with_silent_broker(|_| 25), (26, 30));
        assert_eq!(with_silent_broker(|at| if at == 10 { 0 } else { 25 }), (10, 14), "needed only for a moment");
    }

    #[test]
    fn a_stream_rests_again_once_its_ping_is_answered() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let mut pulse = Pulse::new(now);
        assert_eq!(pulse.tick(now, Duration::ZERO, None), Beat::Ping(1));
        assert_eq!(pulse.pong(now + second, 1), Some(second));
        assert_eq!(pulse.tick(now + second, 25 * second, None), Beat::Rest(25 * second));
    }

    #[test]
    fn a_rest_ends_in_time_to_extend_the_lease() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let mut pulse = Pulse::new(now);
        assert_eq!(pulse.tick(now, 10 * second, Some(9 * second)), Beat::Rest(4 * second));
        assert_eq!(pulse.tick(now + 4 * second, 10 * second, Some(5 * second)), Beat::Ping(1));
    }
}
