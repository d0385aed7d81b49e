//! Notices an end that has vanished or hangs: its resumable sessions pause, and the others end.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_cluster::planted;
use selvedge_proto::clock::boot_ms;
use selvedge_proto::feature::STAYS_ATTACHED;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use selvedge_proto::liveness::{GRACE, SILENCE_MAX};

use crate::Edge;
use crate::registry::ends::End;
use crate::registry::sessions::Session;

/// An idle resumable session notices a dead path, and moves, within this time.
const RESTING_HOLD_MS_MIN: u64 = 30_000;
/// An end that has stopped hearing this broker closes its stream too, but no sooner than a second after it has missed a ping.
const PONG_LATE: Duration = Duration::from_millis(800);

/// Acts once each time that an end's control stream falls silent.
#[derive(Default)]
pub(crate) struct Watch {
    noticed: Option<Instant>,
}

impl Watch {
    /// Returns when to look again.
    pub(crate) fn look(&mut self, edge: &Arc<Edge>, end: &Arc<End>) -> Instant {
        let (now, silent_at) = (Instant::now(), end.silent_at());
        if now < silent_at {
            return silent_at;
        }
        let heard = *end.heard.lock();
        if self.noticed.replace(heard) != Some(heard) {
            probe(edge, end);
            // A user may suspend a client, and released gateways and portals may carry on without a stream to this broker.
            let stays = end.machine.get().is_some_and(|machine| machine.features.iter().any(|it| it == STAYS_ATTACHED));
            if end.kind() != Kind::Connector && stays {
                // Until its next answer, so that all brokers can tell whether any of them still hears it.
                edge.routing.end_gone(&end.presenter);
            }
            if end.kind() == Kind::Connector || stays {
                tokio::spawn(cut_unless_back(edge.clone(), end.clone(), heard));
            }
        }
        now + SILENCE_MAX
    }
}

/// Returns true unless a session needs this end to ping.
pub(crate) fn may_rest(edge: &Edge, end: &End) -> bool {
    let sessions = sessions_of(edge, end);
    sessions.is_empty() || !(must_all_hurry(edge) || sessions.iter().any(|session| must_hurry(session)))
}

/// Ends the rest of a session's ends, if it needs them to ping.
pub(crate) fn wake_for(edge: &Edge, session: &Session) {
    if must_hurry(session) || must_all_hurry(edge) {
        let connector = session.connector().and_then(|id| edge.ends.connector(id));
        edge.ends.of(&session.caller.peer.id).into_iter().chain(connector).for_each(|end| end.wake.notify_one());
    }
}

/// Returns true if a session would be over before its own keepalives notice a dead path.
fn must_hurry(session: &Session) -> bool {
    session.carried.load(Ordering::Acquire) && session.leg.hold_ms.load(Ordering::Relaxed) < RESTING_HOLD_MS_MIN
}

/// The same for all sessions, because of the lease.
fn must_all_hurry(edge: &Edge) -> bool {
    super::lease::is_ending(edge) || edge.ground.state().cluster().is_none_or(|it| it.hold_ms < RESTING_HOLD_MS_MIN)
}

/// Has the hops of an end's sessions probed.
pub(crate) fn probe(edge: &Edge, end: &End) {
    sessions_of(edge, end).iter().for_each(|session| session.doubt.notify_one());
}

/// Tells the keepers of a machine's sessions if its stream has ended as it does when a process exits.
pub(crate) fn note_exit(edge: &Edge, end: &End) {
    let was_healthy = Instant::now() < *end.ping_due.lock() + PONG_LATE;
    if !was_healthy || !end.close_means_exit.load(Ordering::Relaxed) || !matches!(end.why_closed(), "gone" | "failed") {
        return;
    }
    for session in sessions_of(edge, end) {
        match end.kind() {
            Kind::Connector => *session.leg.connector_closed_ms.lock() = Some(boot_ms()),
            Kind::Gateway | Kind::Web => *session.leg.presenter_closed_ms.lock() = Some(boot_ms()),
            // Clients share their streams with other processes, whose sessions go on.
            _ => return,
        }
    }
}

/// The kernel of a machine whose process hangs still answers probes.
async fn cut_unless_back(edge: Arc<Edge>, end: Arc<End>, heard: Instant) {
    tokio::time::sleep(GRACE).await;
    if *edge.ends.current(&end).as_ref().unwrap_or(&end).heard.lock() > heard || planted::is("dead-paths-hang") {
        return;
    }
    let sessions = sessions_of(&edge, &end);
    if !sessions.is_empty() {
        tracing::info!(end = %end.peer.id, sessions = sessions.len(), "pausing or closing an unresponsive machine's sessions");
    }
    for session in sessions {
        // A silent machine may still have its sockets.
        match session.leg.is_resumable() {
            true => session.let_go.cancel(),
            false => session.cut_for(SessionCode::PeerGone),
        }
    }
}

/// The sessions in which an end has a hop.
fn sessions_of(edge: &Edge, end: &End) -> Vec<Arc<Session>> {
    let mut sessions = edge.sessions.of_end(end);
    // What a gateway connects to by itself does not pass through this broker.
    sessions.retain(|session| end.kind() != Kind::Gateway || session.connector() != Some(end.subject));
    sessions
}
