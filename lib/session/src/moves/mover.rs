//! Decides when a session leaves its hop, when it tries again, and when it gives up. Pure: no socket and no clock.
//!
//! **Invariant:** a session gives up only if its hop does not answer, and it was refused or its hold time is over.

use std::time::Duration;

use selvedge_link::contact::Contact;
use selvedge_proto::control::MoveReason;
use selvedge_types::Backoff;

/// A path that does not answer a ping within this time is silent.
pub(super) const PATIENCE_MS: u64 = 3_000;
/// The same once the control stream to its broker has ended too.
const PATIENCE_IN_DOUBT_MS: u64 = 1_500;
/// How often to check whether a suspect hop has answered.
const LOOK_MS: u64 = 200;
/// A nearer broker must be there for this long, and the session too, before it is tried.
const SETTLE_MS: u64 = 5_000;
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// A restarted connector is usually back within this time, so retries are at most [`EAGER_RETRY_MS`] apart.
const EAGER_MS: u64 = 3_000;
const EAGER_RETRY_MS: u64 = 250;
/// Pause after a broker has refused a move that can wait.
const REFUSED_PAUSE_MS: u64 = 30_000;

/// The client's side of one leg, until an attempt succeeds. **Units**: times are milliseconds on the clock of [`Contact`].
#[derive(Debug)]
pub struct Mover {
    node: u64,
    hold_ms: u64,
    /// The hop has outlived every change of address and every sleep before this time.
    verified_ms: u64,
    contact: Contact,
    /// When the hop was pinged because a control stream had ended.
    probed_ms: Option<u64>,
    /// When to try the nearer broker, which is tried once.
    nearer_due_ms: Option<u64>,
    outage: Option<Outage>,
    attempt: Attempt,
    retry: Backoff,
    retry_ms: u64,
    avoid: Option<u64>,
}

/// What the driver of a [`Mover`] does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask for a sign of life on the current hop.
    Ping,
    /// Ask a broker for a new hop; the broker with this node ID comes last.
    Attempt(MoveReason, Option<u64>),
    /// Drop the current attempt.
    Abandon,
    /// End the session, because it was refused or cut.
    Refused,
    /// End the session, because its hold time is over.
    HoldOver,
    /// Call again after any input or change of contact, and at this time at the latest.
    Wait(Option<u64>),
}

/// A hop that is dead, or suspected to be.
#[derive(Clone, Copy, Debug)]
struct Outage {
    reason: MoveReason,
    since_ms: u64,
    is_broken: bool,
    is_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Idle,
    Asking,
    /// Its reason no longer applies.
    Obsolete,
    /// The connector resets the old hop when it takes the new one, so this is never abandoned.
    Switching,
}

impl Mover {
    /// Begins a leg through the broker `node`.
    pub fn new(node: u64, hold_ms: u64, contact: Contact, now_ms: u64) -> Self {
        Self {
            node,
            hold_ms,
            verified_ms: now_ms,
            contact,
            probed_ms: None,
            nearer_due_ms: contact.nearer.map(|_| now_ms + SETTLE_MS),
            outage: None,
            attempt: Attempt::Idle,
            retry: RETRY,
            retry_ms: 0,
            avoid: None,
        }
    }

    /// Call this until it returns [`Step::Wait`]. `heard_ms` is when bytes last came from the hop.
    pub fn step(&mut self, contact: Contact, heard_ms: u64, now_ms: u64) -> Step {
        let before = std::mem::replace(&mut self.contact, contact);
        if contact.nearer != before.nearer {
            self.nearer_due_ms = contact.nearer.map(|_| now_ms + SETTLE_MS);
        }
        if self.outage.is_none() {
            if contact != before {
                self.retry_ms = 0;
            }
            if let Some(reason) = self.upheaval() {
                self.suspect(reason, now_ms);
                return Step::Ping;
            }
            if contact.breaks != before.breaks {
                self.probed_ms.get_or_insert(now_ms);
                return Step::Ping;
            }
            if self.probed_ms.take_if(|at| *at + PATIENCE_IN_DOUBT_MS <= now_ms).is_some_and(|at| heard_ms < at) {
                self.hop_silent(now_ms);
            }
        }
        match (self.attempt, self.outage) {
            (Attempt::Switching, _) => Step::Wait(None),
            (Attempt::Obsolete, _) => {
                self.attempt = Attempt::Idle;
                Step::Abandon
            }
            (_, Some(outage)) => self.recover(outage, heard_ms, now_ms),
            (_, None) => self.improve(now_ms),
        }
    }

    /// The hop has not answered a keepalive.
    pub fn hop_silent(&mut self, now_ms: u64) {
        self.suspect(MoveReason::SilentPath, now_ms);
    }

    /// The hop was closed or reset.
    pub fn hop_broken(&mut self, contact: Contact, now_ms: u64) {
        self.contact = contact;
        self.suspect(self.upheaval().unwrap_or(MoveReason::BrokenHop), now_ms).is_broken = true;
    }

    /// A broker has provided a hop, and the connector is being asked to take it.
    pub fn switching(&mut self) {
        self.attempt = Attempt::Switching;
    }

    /// The attempt has failed, at the broker `node` if it has reached one. `random` is in `0.0..1.0`.
    pub fn failed(&mut self, node: Option<u64>, random: f64, now_ms: u64) {
        let wait_ms = self.retry.fail_with_jitter(random).as_millis() as u64;
        let is_eager = self.outage.is_some_and(|outage| now_ms < outage.since_ms + EAGER_MS);
        self.retry_ms = now_ms + if is_eager { wait_ms.min(EAGER_RETRY_MS) } else { wait_ms };
        self.attempt = Attempt::Idle;
        self.avoid = node;
    }

    /// A broker has refused the attempt for good, or has said that the session is over.
    pub fn refused(&mut self, now_ms: u64) {
        self.attempt = Attempt::Obsolete;
        self.retry_ms = now_ms + REFUSED_PAUSE_MS;
        if let Some(outage) = &mut self.outage {
            outage.is_refused = true;
        }
    }

    /// Returns true while the hop is dead, or suspected to be.
    pub fn is_paused(&self) -> bool {
        self.outage.is_some()
    }

    /// What has happened to this machine that kills hops without a reset.
    fn upheaval(&self) -> Option<MoveReason> {
        let moved = (self.contact.new_address_ms > self.verified_ms).then_some(MoveReason::AddressChanged);
        (self.contact.woke_ms > self.verified_ms).then_some(MoveReason::WokeUp).or(moved)
    }

    fn suspect(&mut self, reason: MoveReason, now_ms: u64) -> &mut Outage {
        if self.outage.is_none() {
            self.start_over();
            self.verified_ms = now_ms;
            self.avoid = (reason == MoveReason::SilentPath).then_some(self.node);
        }
        self.outage.get_or_insert(Outage { reason, since_ms: now_ms, is_broken: false, is_refused: false })
    }

    fn start_over(&mut self) {
        if self.attempt == Attempt::Asking {
            self.attempt = Attempt::Obsolete;
        }
        self.outage = None;
        self.probed_ms = None;
        self.retry = RETRY;
        self.retry_ms = 0;
        self.avoid = None;
    }

    fn recover(&mut self, outage: Outage, heard_ms: u64, now_ms: u64) -> Step {
        let Outage { reason, since_ms, is_broken, is_refused } = outage;
        let hold_until_ms = since_ms.saturating_add(self.hold_ms);
        let awaits_pong = !is_broken && reason != MoveReason::SilentPath && now_ms < since_ms + PATIENCE_MS;
        if !awaits_pong {
            if !is_broken && heard_ms >= since_ms {
                self.start_over();
                return self.step(self.contact, heard_ms, now_ms);
            } else if is_refused {
                return Step::Refused;
            } else if now_ms >= hold_until_ms {
                return Step::HoldOver;
            }
        }
        self.attempt_or_wait(Some(reason), Some(if is_broken { hold_until_ms } else { now_ms + LOOK_MS }), now_ms)
    }

    /// Leaves a hop that still works, if its broker will stop soon or another one is much nearer.
    fn improve(&mut self, now_ms: u64) -> Step {
        let reason = match self.contact {
            Contact { is_draining: true, .. } => Some(MoveReason::BrokerDraining),
            Contact { is_lease_ending: true, .. } => Some(MoveReason::LeaseEnding),
            _ => self.nearer_due_ms.filter(|due| *due <= now_ms).map(|_| MoveReason::BetterPath),
        };
        let deadlines = [self.nearer_due_ms, self.probed_ms.map(|at| at + PATIENCE_IN_DOUBT_MS)];
        self.attempt_or_wait(reason, deadlines.into_iter().flatten().filter(|at| *at > now_ms).min(), now_ms)
    }

    fn attempt_or_wait(&mut self, reason: Option<MoveReason>, until_ms: Option<u64>, now_ms: u64) -> Step {
        let Some(reason) = reason.filter(|_| self.attempt == Attempt::Idle) else { return Step::Wait(until_ms) };
        if now_ms < self.retry_ms {
            return Step::Wait(Some(self.retry_ms.min(until_ms.unwrap_or(u64::MAX))));
        }
        if reason == MoveReason::BetterPath {
            self.nearer_due_ms = None;
            self.avoid = None;
        }
        self.attempt = Attempt::Asking;
        Step::Attempt(reason, self.avoid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_ends_a_session_only_if_its_hop_does_not_answer() {
        for (heard_ms, last) in [(0, Step::Refused), (30, Step::Wait(None))] {
            let mut mover = Mover::new(1, 60_000, Contact::default(), 0);
            let moved = Contact { new_address_ms: 10, ..Contact::default() };
            assert_eq!(mover.step(moved, 0, 10), Step::Ping);
            assert_eq!(mover.step(moved, 0, 10), Step::Attempt(MoveReason::AddressChanged, None));
            mover.refused(20);
            assert_eq!(mover.step(moved, 0, 20), Step::Abandon);
            assert_eq!(mover.step(moved, 0, 20), Step::Wait(Some(20 + LOOK_MS)));
            assert_eq!(mover.step(moved, heard_ms, 10 + PATIENCE_MS), last);
        }
    }

    #[test]
    fn a_nearer_broker_is_tried_once_after_it_has_settled() {
        let contact = Contact { nearer: Some(2), ..Contact::default() };
        let mut mover = Mover::new(1, 60_000, contact, 0);
        assert_eq!(mover.step(contact, 0, 0), Step::Wait(Some(SETTLE_MS)));
        assert_eq!(mover.step(contact, 0, SETTLE_MS), Step::Attempt(MoveReason::BetterPath, None));
        mover.failed(Some(2), 0.0, SETTLE_MS);
        assert_eq!(mover.step(contact, 0, 9 * SETTLE_MS), Step::Wait(None));
    }
}
