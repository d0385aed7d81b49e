//! Keeps a resumable session that has no hop here: lists it, judges it and cuts it, until its connector says that it has ended or
//! has left.
//!
//! **Invariant:** a cut is repeated until the connector confirms it, so the session cannot be resumed afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_audit::{About, Record, SessionClose, SessionTraffic, Setup};
use selvedge_domain::Id;
use selvedge_domain::name::Host;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_proto::control::{SessionReport, SessionState};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::checks::{apply, ask, connector_of, timeouts_ms};
use super::voucher::Voucher;
use super::{dial, ending, lease};
use crate::registry::ends::End;
use crate::registry::leg::{Fate, Leg};
use crate::registry::sessions::{Entered, Resolved, Session};
use crate::{Edge, metrics};

/// Most sessions whose hop closes have ended, which their connector is about to say.
const REPORT_WAIT: Duration = Duration::from_millis(250);
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// A connector, gateway or portal that is absent for this long is gone.
const ABSENT_MAX: Duration = Duration::from_secs(4);
/// The legs whose cut their connectors have not confirmed yet, or only just: reports about them may still be on their way.
#[derive(Default)]
pub(crate) struct Unconfirmed(Mutex<BTreeSet<(u128, u64)>>);

/// Takes a connector's report.
pub(crate) fn take(edge: &Arc<Edge>, connector: &End, report: SessionReport) {
    let is_own = |report: &SessionReport| report.node == 0 || report.node == edge.ground.node();
    let Some(report) = edge.checks.answered(connector.subject, report).filter(is_own) else { return };
    let Some(id) = dial::session_id(&report.session) else { return };
    let known = edge.sessions.find_leg(id, report.leg);
    match known.filter(|session| session.connector() == Some(connector.subject)) {
        Some(session) if session.leg.fate.get() != Some(&Fate::Left) => apply(&session, &report),
        leaving if !report.voucher.is_empty() && !edge.unconfirmed.0.lock().contains(&(id, report.leg)) => {
            let (edge, connector) = (edge.clone(), connector.subject);
            tokio::spawn(async move {
                if let Some(leaving) = leaving {
                    leaving.over.cancelled().await;
                }
                adopt(&edge, connector, id, report).await;
            });
        }
        _ => {}
    }
}

/// Becomes the keeper of a session that another broker has admitted.
async fn adopt(edge: &Arc<Edge>, connector: Id, id: u128, report: SessionReport) -> Option<()> {
    let voucher = Voucher::open(report.voucher.clone(), &edge.ground.state(), (id, report.leg, connector));
    let Voucher { caller, about, program, traceparent, hold_ms, region } = voucher?;
    let transport = if about.transport == "udp" { Transport::Udp } else { Transport::Tcp };
    let endpoint = Endpoint { host: Host::parse(&about.host).ok()?, port: about.port, transport };
    let session = Session::new(id, caller, endpoint, program, about.started_ms, traceparent);
    let session = Arc::new(session.continued(Leg::adopted(report.leg, region, hold_ms), edge.ground.now_ms()));
    session.carried.store(true, Ordering::Release);
    session.set_segment(about.segment.parse().ok()?);
    *session.resolved.lock() = Some(report.address.parse().map_or(Resolved::Unknown, Resolved::Address));
    apply(&session, &report);
    // It exists already, so no limit can refuse it; it counts against those of new ones.
    let limits = crate::Limits { sessions: u32::MAX, sessions_per_principal: u32::MAX, ..edge.limits() };
    let entered = edge.sessions.enter_at(&session, limits, Some(connector))?;
    if !session.leg.fate.initialized() {
        edge.judge_again(&session, &edge.ground.state(), false);
    }
    finish(edge, entered, about, Setup::default()).await;
    Some(())
}

/// Keeps a session for as long as that is up to this broker, and records what has become of it.
pub(crate) async fn finish(edge: &Arc<Edge>, entered: Entered, about: About, setup: Setup) {
    let session = entered.session.clone();
    keep(edge, &session).await;
    let cut = session.cut_code().filter(|code| *code != SessionCode::Drained && !session.leg.fate.initialized());
    let confirmed = cut.and_then(|code| end_for_good(edge, &session, code));
    let (idle_ms, absolute_ms, _) = timeouts_ms(edge, &session);
    let ending = ending::of_resumable(edge, &session, (idle_ms, absolute_ms));
    ending.iter().for_each(|ending| ending.tell_presenter(edge, &session));
    let _closing =
        about.segment.parse().ok().and_then(|id| edge.closing.take((session.caller.principal, id), usize::MAX));
    // Enforcement waits until the session has left the indexes, which must not depend on the connector.
    drop(entered);
    if let Some(confirmed) = confirmed {
        ask_after_cut(edge, &session, async { confirmed.await.unwrap_or_default() }).await;
    }
    let Some(ending) = ending.filter(|_| session.leg.fate.get() != Some(&Fate::Left)) else {
        return record_traffic(edge, &session, about, true);
    };
    let is_counted = matches!(session.leg.fate.get(), Some(Fate::Ended(_)));
    let (up_bytes, down_bytes) = if is_counted { session.leg.payload() } else { session.bytes() };
    let closed = SessionClose {
        session: session.name(),
        about: Some(about),
        why: ending.why.to_owned(),
        detail: session.lacking().map(|(detail, _)| detail.clone()).unwrap_or_default(),
        up_bytes,
        down_bytes,
        duration_ms: session.started.elapsed().as_millis() as u64,
        setup,
    };
    tracing::debug!(why = ending.why, up = up_bytes, down = down_bytes, "session ended");
    edge.audit.note(&Record::SessionClose(Box::new(closed)));
}

/// Asks a connector about a session, once it has confirmed the cut: only it knows whether the session had moved on, so that
/// another broker records its end. `None` if it is out of reach.
pub(crate) async fn ask_after_cut(
    edge: &Edge,
    session: &Session,
    is_confirmed: impl Future<Output = bool>,
) -> Option<SessionState> {
    let asked = async {
        is_confirmed.await.then_some(())?;
        loop {
            if let Some(state) = ask(edge, session).await {
                return Some(state);
            }
            sleep(LOOK_INTERVAL).await;
        }
    };
    let gone = async {
        let mut steady_since = Instant::now();
        while session.connector().and_then(|id| edge.routing.via(id)).is_some()
            || !lease::is_steady(edge, Instant::now())
        {
            steady_since = if lease::is_steady(edge, Instant::now()) { steady_since } else { Instant::now() };
            if steady_since.elapsed() >= 2 * ABSENT_MAX {
                return;
            }
            sleep(LOOK_INTERVAL).await;
        }
    };
    tokio::select! {
        state = asked => state,
        () = gone => None,
    }
}

/// Records what a session has transferred, and whether it has left this broker.
pub(crate) fn record_traffic(edge: &Edge, session: &Session, about: About, left: bool) {
    let (up_bytes, down_bytes) = if session.leg.is_resumable() { session.leg.payload() } else { session.bytes() };
    let duration_ms = session.started.elapsed().as_millis() as u64;
    let traffic = SessionTraffic { session: session.name(), about, up_bytes, down_bytes, duration_ms, left };
    edge.audit.note(&Record::SessionTraffic(Box::new(traffic)));
}

/// Returns when the session was cut, or its fate is known.
async fn keep(edge: &Edge, session: &Session) {
    let decided = async || session.cut.run_until_cancelled(session.leg.fate.wait()).await;
    if timeout(REPORT_WAIT, decided()).await.is_ok() {
        return;
    }
    session.leg.pause();
    let _counted = metrics::Paused::count();
    let (mut asked, mut connector_seen, mut presenter_seen) = (None, Instant::now(), Instant::now());
    let (presenter, is_machine) =
        (session.caller.peer.id.to_string(), matches!(session.caller.peer.id.kind(), Kind::Gateway | Kind::Web));
    loop {
        // An end says that the session has never begun, which must then be so.
        if let Some(code) = session.reported() {
            return session.cut_for(if code == SessionCode::Drained { SessionCode::ProtocolError } else { code });
        }
        let timeouts @ (_, absolute_ms, hold_ms) = timeouts_ms(edge, session);
        if absolute_ms > 0 && session.started.elapsed() >= Duration::from_millis(absolute_ms) {
            session.cut_for(SessionCode::Expired);
        } else if session.good_until_ms.load(Ordering::Relaxed) <= edge.ground.now_ms() {
            edge.judge_again(session, &edge.ground.state(), true);
        }
        if !is_machine || edge.routing.is_attached(&presenter) {
            presenter_seen = Instant::now();
        } else if presenter_seen.elapsed() >= ABSENT_MAX && lease::is_steady(edge, Instant::now()) {
            session.cut_for(SessionCode::PeerGone);
        }
        let (here, is_steady) =
            (connector_of(edge, session).map(|end| end.key), lease::is_steady(edge, Instant::now()));
        let is_reached = here.is_some() || session.connector().and_then(|id| edge.routing.via(id)).is_some();
        // On its own stream, the connector reports every change by itself.
        let is_known = here.is_some() && asked == Some((here, timeouts));
        let state = if is_known {
            Some(SessionState::Paused)
        } else {
            session.cut.run_until_cancelled(ask(edge, session)).await.flatten()
        };
        if let Some(state) = state {
            (asked, connector_seen) = ((state == SessionState::Paused).then_some((here, timeouts)), Instant::now());
        } else if !is_reached && is_steady && connector_seen.elapsed() >= ABSENT_MAX {
            session.cut_for(SessionCode::NotHeld);
        } else if connector_seen.elapsed() >= Duration::from_millis(hold_ms) + 4 * ABSENT_MAX {
            // Whatever this broker cannot see, it is not the keeper any more.
            _ = session.leg.fate.set(Fate::Left);
        }
        if timeout(LOOK_INTERVAL, decided()).await.is_ok() {
            return;
        }
    }
}

/// Tells a session's connector of a cut, in the background, until it confirms. The task returns whether it has.
pub(crate) fn end_for_good(edge: &Arc<Edge>, session: &Arc<Session>, code: SessionCode) -> Option<JoinHandle<bool>> {
    let connector = session.connector()?;
    let (edge, session) = (edge.clone(), session.clone());
    edge.unconfirmed.0.lock().insert((session.id, session.leg.id));
    Some(tokio::spawn(async move {
        let confirmed = async {
            let begun = Instant::now();
            while !dial::cut(&edge, connector, &session, code).await {
                sleep(LOOK_INTERVAL.max(begun.elapsed() / 100)).await;
            }
        };
        let hold = Duration::from_millis(session.leg.hold_ms.load(Ordering::Relaxed));
        let is_confirmed = timeout(hold + 4 * ABSENT_MAX, confirmed).await.is_ok();
        if !is_confirmed {
            metrics::cut_unconfirmed();
        }
        let key = (session.id, session.leg.id);
        tokio::spawn(async move {
            sleep(ABSENT_MAX).await;
            edge.unconfirmed.0.lock().remove(&key);
        });
        is_confirmed
    }))
}
