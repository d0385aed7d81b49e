//! Tells a machine that has exited or hangs, whose sessions end, from one that has lost its network, whose sessions pause.

use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_broker_core::os::since_last_ack;
use selvedge_cluster::planted;
use selvedge_proto::clock::boot_ms;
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
/// A reachable kernel acknowledges a ping at least this often.
const ACK_AGE_MAX: Duration = Duration::from_millis(2_800);
/// How often that is checked during [`GRACE`].
const ACK_SAMPLES: u32 = 9;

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
            // A user may suspend a client. Servers stay attached to every broker that carries one of their sessions.
            if end.machine.get().is_some() {
                if end.kind() != Kind::Connector {
                    // Until its next answer, so that all brokers can tell whether any of them still hears it.
                    edge.routing.end_gone(&end.presenter);
                }
                selvedge_proto::spawn(cut_unless_back(edge.clone(), end.clone(), heard));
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
pub(crate) fn note_exit(edge: &Arc<Edge>, end: &End) {
    let was_healthy = Instant::now() < *end.ping_due.lock() + PONG_LATE;
    if !was_healthy || !end.close_means_exit.load(Ordering::Relaxed) || !matches!(end.why_closed(), "gone" | "failed") {
        return;
    }
    // Clients share their streams with other processes, whose sessions go on.
    let kind = end.kind();
    if !matches!(kind, Kind::Connector | Kind::Gateway | Kind::Web) {
        return;
    }
    let edge = edge.clone();
    let sessions = sessions_of(&edge, end);
    let is_direct = end.direct_socket.get().is_some();
    let (closed, closed_ms) = (Instant::now(), boot_ms());
    selvedge_proto::spawn(async move {
        if !is_direct && !has_witness(&edge, closed).await {
            return;
        }
        for session in sessions {
            let leg = &session.leg;
            let noted = if kind == Kind::Connector { &leg.connector_closed_ms } else { &leg.presenter_closed_ms };
            let mut noted = noted.lock();
            *noted = Some(closed_ms).max(*noted);
        }
    });
}

/// Returns true if another stream has outlived this moment, so that it was not a load balancer that failed.
async fn has_witness(edge: &Edge, at: Instant) -> bool {
    // By then, a stream that has failed without a reset is silent.
    tokio::time::sleep(SILENCE_MAX + PONG_LATE).await;
    edge.ends.any(|other| other.since < at && !other.closed.is_cancelled() && Instant::now() < other.silent_at())
}

/// Waits for [`GRACE`]. Returns true if the machine's own kernel has acknowledged pings all that time.
async fn kernel_answers(end: &End) -> bool {
    let mut answers = true;
    let mut samples = tokio::time::interval(GRACE / ACK_SAMPLES);
    for _ in 0..=ACK_SAMPLES {
        samples.tick().await;
        let socket = end.direct_socket.get().and_then(std::sync::Weak::upgrade);
        answers &= socket.is_some_and(|socket| since_last_ack(socket.as_raw_fd()).is_ok_and(|age| age < ACK_AGE_MAX));
    }
    answers
}

/// The kernel of a machine whose process hangs still answers probes.
async fn cut_unless_back(edge: Arc<Edge>, end: Arc<End>, heard: Instant) {
    let is_reachable = kernel_answers(&end).await;
    if *edge.ends.current(&end).as_ref().unwrap_or(&end).heard.lock() > heard || planted::is("dead-paths-hang") {
        return;
    }
    let sessions = sessions_of(&edge, &end);
    if !sessions.is_empty() {
        tracing::info!(end = %end.peer.id, sessions = sessions.len(), "pausing or closing an unresponsive machine's sessions");
    }
    // A standby takes the place of a gateway or portal that hangs.
    let hangs =
        is_reachable && super::lease::is_steady(&edge, Instant::now()) && !edge.routing.is_attached(&end.presenter);
    for session in sessions {
        // A silent machine may still have its sockets.
        match session.leg.is_resumable() && !hangs {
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
