//! A broker's decisions about a resumable session that has no hop there. Pure: no socket and no clock.
//!
//! **Invariant:** silence ends a session only after its hold time. Before that, a machine must be known to have lost its sockets.
//!
//! **Units**: milliseconds on one monotonic clock.

use selvedge_proto::control::SessionState;
use selvedge_proto::frame::SessionCode;

/// How often the machines of this module need a [`View`].
pub const LOOK_MS: u64 = 500;
/// A live machine replaces a closed control stream, and all brokers hear of that, within this time.
const RETURN_MS: u64 = 6_000;
/// How long the record of a cut waits for a connector that is attached.
const ANSWER_MS: u64 = 8_000;
/// A connector begins its hold time at most this much later than a broker.
pub(crate) const HOLD_LAG_MS: u64 = 16_000;

/// What a broker knows about a session at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    /// The current time.
    pub now_ms: u64,
    /// The broker has been in touch with the cluster for a while, so it knows who is attached elsewhere.
    pub is_steady: bool,
    /// The connector's control stream to this broker, if it has one that answers.
    pub stream: Option<u64>,
    /// The session's connector.
    pub connector: Presence,
    /// The gateway or portal that has opened the session, if any.
    pub presenter: Presence,
    /// The application's idle timeout.
    pub idle_ms: u64,
    /// The application's hold time.
    pub hold_ms: u64,
}

/// What is known about a machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Presence {
    /// It has a control stream to some broker.
    pub is_attached: bool,
    /// When it last closed a healthy control stream without notice.
    pub closed_ms: Option<u64>,
}

impl Presence {
    fn is_dead(self, seen_ms: u64, now_ms: u64) -> bool {
        self.closed_ms.is_some_and(|closed_ms| seen_ms < closed_ms + RETURN_MS && closed_ms + RETURN_MS <= now_ms)
    }
}

/// What the driver of a [`Keeper`] does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, until the next look.
    Wait,
    /// Ask the connector about the session, and tell it the timeouts.
    Ask,
    /// End the session.
    Cut(SessionCode),
    /// Forget the session: the connector has chosen another keeper, or will.
    Leave,
}

/// Keeps a session from the loss of its hop until it is cut, or its connector says that it has ended or left.
#[derive(Debug)]
pub struct Keeper {
    paused_ms: u64,
    answered_ms: u64,
    connector_seen_ms: u64,
    presenter_seen_ms: u64,
    /// The stream on which the connector has confirmed the pause, and the timeouts that it was told.
    confirmed: Option<(u64, u64, u64)>,
}

impl Keeper {
    /// Begins to keep a session.
    pub fn new(now_ms: u64) -> Self {
        Self {
            paused_ms: now_ms,
            answered_ms: now_ms,
            connector_seen_ms: now_ms,
            presenter_seen_ms: now_ms,
            confirmed: None,
        }
    }

    /// Call this at once, and then every [`LOOK_MS`].
    pub fn look(&mut self, view: &View) -> Step {
        let now_ms = view.now_ms;
        if view.connector.is_attached {
            self.connector_seen_ms = now_ms;
        }
        if view.presenter.is_attached {
            self.presenter_seen_ms = now_ms;
        }
        if view.is_steady {
            if view.connector.is_dead(self.connector_seen_ms, now_ms) {
                return Step::Cut(SessionCode::NotHeld);
            }
            if view.presenter.is_dead(self.presenter_seen_ms, now_ms) {
                return Step::Cut(SessionCode::PeerGone);
            }
            // A connector that can be reached enforces the hold time itself.
            if now_ms >= (self.paused_ms + view.hold_ms).max(self.connector_seen_ms + RETURN_MS) {
                return Step::Cut(SessionCode::HoldOver);
            }
        }
        // On its own stream, the connector reports every change without being asked.
        if self.confirmed.is_some() && self.confirmed == terms(view) {
            self.answered_ms = now_ms;
            return Step::Wait;
        }
        if now_ms >= self.answered_ms + view.hold_ms + HOLD_LAG_MS { Step::Leave } else { Step::Ask }
    }

    /// Takes the connector's answer to the question that was asked with this view.
    pub fn answered(&mut self, view: &View, state: SessionState) {
        self.answered_ms = view.now_ms;
        self.confirmed = terms(view).filter(|_| state == SessionState::Paused);
        if state == SessionState::Carried {
            self.paused_ms = view.now_ms;
        }
    }
}

fn terms(view: &View) -> Option<(u64, u64, u64)> {
    view.stream.map(|stream| (stream, view.idle_ms, view.hold_ms))
}

/// Delays the record of a cut: only the connector knows whether the session had moved on, so that another broker records its end.
#[derive(Debug)]
pub struct Closing {
    steady_since_ms: u64,
}

impl Closing {
    /// Begins to wait for the connector.
    pub fn new(now_ms: u64) -> Self {
        Self { steady_since_ms: now_ms }
    }

    /// Returns true once the broker must record the end by itself, and leave a tombstone for the others.
    pub fn is_overdue(&mut self, view: &View) -> bool {
        if !view.is_steady {
            self.steady_since_ms = view.now_ms;
            return false;
        }
        !view.connector.is_attached || view.now_ms >= self.steady_since_ms + ANSWER_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOSED: Presence = Presence { is_attached: false, closed_ms: Some(0) };

    fn at(now_ms: u64) -> View {
        View { now_ms, is_steady: true, hold_ms: 60_000, ..View::default() }
    }

    #[test]
    fn a_closed_stream_ends_sessions_unless_the_machine_came_back() {
        let dead = View { presenter: CLOSED, ..at(RETURN_MS) };
        assert_eq!(Keeper::new(0).look(&dead), Step::Cut(SessionCode::PeerGone));
        let mut keeper = Keeper::new(0);
        assert_eq!(keeper.look(&View { presenter: Presence { is_attached: true, ..CLOSED }, ..dead }), Step::Ask);
        assert_eq!(keeper.look(&View { now_ms: 59_999, ..dead }), Step::Ask);
        assert_eq!(keeper.look(&View { now_ms: 60_000, ..dead }), Step::Cut(SessionCode::HoldOver));
    }

    #[test]
    fn an_isolated_broker_ends_nothing() {
        let isolated = |now_ms| View { is_steady: false, connector: CLOSED, ..at(now_ms) };
        assert_eq!(Keeper::new(0).look(&isolated(60_000)), Step::Ask);
        assert_eq!(Keeper::new(0).look(&isolated(60_000 + HOLD_LAG_MS)), Step::Leave);
        assert!(!Closing::new(0).is_overdue(&isolated(60_000)));
    }
}
