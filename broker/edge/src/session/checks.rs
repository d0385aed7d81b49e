//! Asks a connector what has become of a resumable session, directly or through another broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_core::routing::Via;
use selvedge_domain::Id;
use selvedge_domain::rows::Segment;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{CheckSession, SessionReport, SessionState};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::relay::CheckRequest;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::dial::session_id;
use crate::Edge;
use crate::registry::ends::End;
use crate::registry::leg::Fate;
use crate::registry::sessions::Session;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A connector, a session, its leg, and the broker that asks.
type Key = (Id, u128, u64, u64);

/// Unanswered questions to connectors attached here.
#[derive(Default)]
pub(crate) struct Checks(Mutex<BTreeMap<Key, oneshot::Sender<SessionReport>>>);

impl Checks {
    /// Delivers an answer, or returns it if nobody waits for it.
    pub(crate) fn answered(&self, connector: Id, report: SessionReport) -> Option<SessionReport> {
        match self.0.lock().remove(&(connector, session_id(&report.session)?, report.leg, report.node)) {
            Some(waiting) => waiting.send(report).err(),
            None => Some(report),
        }
    }
}

/// The idle and absolute timeouts and the hold time of a session's segment, in milliseconds.
pub(crate) fn timeouts_ms(edge: &Edge, session: &Session) -> (u64, u64, u64) {
    let segment = session.segment().and_then(|id| edge.ground.state().by_id::<Segment>(id));
    segment.map_or((0, 0, 0), |segment| (segment.idle_ms, segment.absolute_ms, segment.hold_ms()))
}

/// The control stream of a session's connector, if that answers.
pub(crate) fn connector_of(edge: &Edge, session: &Session) -> Option<Arc<End>> {
    let end = edge.ends.connector(session.connector()?)?;
    let answers = !end.closed.is_cancelled() && Instant::now() < end.silent_at();
    answers.then_some(end)
}

/// Asks about a session, tells its connector the current timeouts, and takes the answer. `None` if there is none.
pub(crate) async fn ask(edge: &Edge, session: &Session) -> Option<SessionState> {
    let (connector, (idle_ms, _, hold_ms)) = (session.connector()?, timeouts_ms(edge, session));
    let (id, leg, node) = (session.id.to_be_bytes().to_vec(), session.leg.id, edge.ground.node());
    let check = CheckSession { session: id, leg, idle_ms, hold_ms, node };
    let report = match edge.routing.via(connector)? {
        Via::Here => ask_here(edge, connector, check).await?,
        Via::Broker(other) => {
            let request = CheckRequest { connector: connector.to_string(), check: Some(check) };
            timeout(ANSWER_TIMEOUT, edge.ground.relay(other)?.check(request)).await.ok()?.ok()?.into_inner()
        }
    };
    apply(session, &report);
    Some(report.state())
}

/// Asks a connector that is attached here.
pub(crate) async fn ask_here(edge: &Edge, connector: Id, check: CheckSession) -> Option<SessionReport> {
    // A full queue would close the stream, which other users' sessions need too.
    let end = edge.ends.connector(connector).filter(|end| end.has_room())?;
    let (key, (waiting, answer)) =
        ((connector, session_id(&check.session)?, check.leg, check.node), oneshot::channel());
    edge.checks.0.lock().insert(key, waiting);
    let _asked = Asked(&edge.checks, key);
    end.send(Out::CheckSession(check)).then_some(())?;
    timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
}

/// Forgets a question when it is dropped.
struct Asked<'a>(&'a Checks, Key);

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Takes what a session's connector says about it.
pub(crate) fn apply(session: &Session, report: &SessionReport) {
    let state = report.state();
    if state != SessionState::Unknown {
        session.count((report.up_bytes, report.down_bytes));
    }
    let fate = match state {
        SessionState::Unknown => Some(Fate::Unknown),
        SessionState::Left => Some(Fate::Left),
        SessionState::Ended => Some(Fate::Ended(SessionCode::from_wire(report.code as i32))),
        SessionState::Carried | SessionState::Paused => None,
    };
    // Only the first counts.
    fate.into_iter().for_each(|fate| _ = session.leg.fate.set(fate));
    if state == SessionState::Ended && report.hop_kept {
        session.release.notify_one();
    }
    if matches!(state, SessionState::Paused | SessionState::Left) {
        session.let_go.cancel();
    }
}
