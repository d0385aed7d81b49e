//! What a machine remembers about one broker: its distance, its failures, and when to try it again.

use std::time::{Duration, Instant};

use selvedge_proto::liveness;
use selvedge_types::Backoff;

use crate::contact::Contact;

/// For failures that soon pass, such as a broker that restarts.
const BRIEF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// For failures that last until somebody acts.
const PATIENT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// A stream that lasts this long shows that an earlier rejection was resolved. Longer than the longest wait, after which
/// another machine with the same identity comes back.
const STEADY: Duration = Duration::from_secs(300);

/// Why a probe has failed, or a stream has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No connection could be attempted, for example because the broker's name did not resolve.
    Offline,
    /// Nothing came back from the broker's machine.
    Unreachable,
    /// The broker was connected, but did not answer in time.
    Silent,
    /// The connection or its TLS handshake was refused.
    Refused,
    /// The broker rejects this machine's identity.
    Rejected,
    /// Either side has ended the stream for another reason.
    Closed,
}

pub(super) struct Known {
    failures: Backoff,
    rejections: Backoff,
    /// The last failure, unless the broker has been reached since.
    pub(super) failure: Option<Failure>,
    pub(super) retry_at: Option<Instant>,
    pub(super) rtt: Option<Duration>,
    pub(super) measured_at: Option<Instant>,
    /// When a probe last succeeded.
    pub(super) reached_at: Option<Instant>,
    /// Probes under way.
    pub(super) probes: usize,
    /// From then on, an urgent probe does not wait for earlier ones.
    pub(super) overlap_at: Option<Instant>,
    /// The current silence of its stream has had its probe.
    pub(super) is_doubt_probed: bool,
    /// A stream is being opened, or is attached.
    pub(super) is_dialled: bool,
    /// How many streams have ended.
    breaks: u64,
    pub(super) new_address_ms: u64,
    /// Its round trip, while a stream is being closed only to be opened again.
    pub(super) reopening: Option<Duration>,
    /// Since when it is known not to answer.
    pub(super) silent_since: Option<Instant>,
    /// The rest that this end's streams were last allowed, which says how many other ends may be retrying too.
    pub(super) rest: Duration,
}

impl Default for Known {
    fn default() -> Self {
        Self {
            failures: BRIEF,
            rejections: PATIENT,
            failure: None,
            retry_at: None,
            rtt: None,
            measured_at: None,
            reached_at: None,
            probes: 0,
            overlap_at: None,
            is_doubt_probed: false,
            is_dialled: false,
            breaks: 0,
            new_address_ms: 0,
            reopening: None,
            silent_since: None,
            rest: Duration::ZERO,
        }
    }
}

impl Known {
    /// Takes the result of a successful probe.
    pub(super) fn reached(&mut self, now: Instant, rtt: Duration) {
        if self.may_be_outage() {
            self.retry_at = Some(now);
        }
        self.failure = None;
        self.silent_since = None;
        self.rtt = Some(rtt);
        self.measured_at = Some(now);
        self.reached_at = Some(now);
    }

    /// Plans the next attempt. `lasted` is how long the stream was attached, if it was. `random` is in `0.0..1.0`.
    pub(super) fn failed(&mut self, now: Instant, failure: Failure, lasted: Option<Duration>, random: f64) {
        self.failure = Some(failure);
        // Measured again before its next use: it may be gone.
        self.rtt = None;
        self.measured_at = None;
        if lasted.is_some() {
            self.failures.reset();
            self.breaks += 1;
            self.silent_since = None;
        }
        let is_silence = matches!(failure, Failure::Unreachable | Failure::Silent);
        self.silent_since = is_silence.then(|| self.silent_since.unwrap_or(now));
        if lasted.is_some_and(|lasted| lasted >= STEADY) {
            self.rejections.reset();
        }
        let backoff = if failure == Failure::Rejected { &mut self.rejections } else { &mut self.failures };
        let spread = if lasted.is_none() { self.rest.mul_f64(random) / 2 } else { Duration::ZERO };
        self.retry_at = Some(now + backoff.fail_with_jitter(random) + spread);
    }

    pub(super) fn may_try(&self, now: Instant) -> bool {
        !self.is_dialled && self.retry_at.is_none_or(|at| at <= now)
    }

    /// Returns true if the network may be to blame for the last failure, and frequent probes would do no harm.
    pub(super) fn may_be_outage(&self) -> bool {
        match self.failure {
            Some(Failure::Offline | Failure::Unreachable) => true,
            // A broker with many streams may be overloaded or restarting, and needs its ends to spread out.
            Some(Failure::Silent | Failure::Refused) => self.rest.is_zero(),
            Some(Failure::Rejected | Failure::Closed) | None => false,
        }
    }

    pub(super) fn contact(&self, now: Instant) -> Contact {
        let is_lost = self.silent_since.is_some_and(|since| now.duration_since(since) >= liveness::GRACE);
        Contact { breaks: self.breaks, is_lost, new_address_ms: self.new_address_ms, ..Contact::default() }
    }
}
