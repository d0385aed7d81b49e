//! Keeps a resumable session that has no hop here: lists it, judges it and cuts it, until its connector says that it has ended or
//! has left. [`super::keeper`] decides; this module does the I/O.
//!
//! **Invariant:** a cut is repeated until the connector confirms it, so the session cannot be resumed afterwards.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_broker_audit::{About, Record, SessionClose, SessionTraffic, Setup};
use selvedge_domain::Id;
use selvedge_domain::name::Host;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_proto::clock::boot_ms;
use selvedge_proto::control::{SessionReport, SessionState};
use selvedge_proto::frame::SessionCode;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::checks::{apply, ask, connector_of, timeouts_ms};
use super::closed::{self, Cutting};
use super::keeper::{Closing, HOLD_LAG_MS, Keeper, LOOK_MS, Presence, Step, View};
use super::voucher::Voucher;
use super::{dial, ending, lease};
use crate::registry::ends::End;
use crate::registry::leg::{Fate, Leg};
use crate::registry::sessions::{Entered, Resolved, Session};
use crate::{Edge, metrics};

const LOOK_INTERVAL: Duration = Duration::from_millis(LOOK_MS);

/// Takes a connector's report.
pub(crate) fn take(edge: &Arc<Edge>, connector: &End, report: SessionReport) {
    let is_own = |report: &SessionReport| report.node == 0 || report.node == edge.ground.node();
    let Some(report) = edge.checks.answered(connector.subject, report).filter(is_own) else { return };
    let Some(id) = dial::session_id(&report.session) else { return };
    let known = edge.sessions.find_leg(id, report.leg);
    match known.filter(|session| session.connector() == Some(connector.subject)) {
        Some(session) if session.leg.fate.get() != Some(&Fate::Left) => apply(&session, &report),
        leaving if !report.voucher.is_empty() => {
            let (edge, connector) = (edge.clone(), connector.subject);
            selvedge_proto::spawn(async move {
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
    if edge.closed.is_cutting(id, Some(report.leg)) {
        return None;
    }
    let voucher = Voucher::open(report.voucher.clone(), &edge.ground.state(), (id, report.leg, connector));
    let Voucher { caller, about, hidden_host, program, traceparent, hold_ms, region } = voucher?;
    let transport = if about.transport == "udp" { Transport::Udp } else { Transport::Tcp };
    let endpoint =
        Endpoint { host: Host::parse(hidden_host.as_ref().unwrap_or(&about.host)).ok()?, port: about.port, transport };
    let session = Session::new(id, caller, endpoint, program, about.started_ms, traceparent);
    let session = Arc::new(session.continued(Leg::adopted(report.leg, region, hold_ms), edge.ground.now_ms()));
    session.carried.store(true, Ordering::Release);
    session.is_hidden.store(hidden_host.is_some(), Ordering::Relaxed);
    session.set_segment(about.segment.parse().ok()?);
    *session.resolved.lock() = Some(report.address.parse().map_or(Resolved::Unknown, Resolved::Address));
    apply(&session, &report);
    // It exists already, so no limit can refuse it; it counts against those of new ones.
    let limits = crate::Limits { sessions: u32::MAX, sessions_per_principal: u32::MAX, ..edge.limits() };
    let entered = edge.sessions.enter_at(&session, limits, Some(connector))?;
    if closed::is_recorded(edge, id) {
        if !session.leg.fate.initialized() {
            drop(end_for_good(edge, &session, SessionCode::NotHeld));
        }
        return None;
    }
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
    let _cutting = cut.map(|_| Cutting::new(edge, &session));
    let confirmed = cut.and_then(|code| end_for_good(edge, &session, code));
    let (idle_ms, absolute_ms, _) = timeouts_ms(edge, &session);
    let ending = ending::of_resumable(edge, &session, (idle_ms, absolute_ms));
    ending.iter().for_each(|ending| ending.tell_presenter(edge, &session));
    let _closing =
        about.segment.parse().ok().and_then(|id| edge.closing.take((session.caller.principal, id), usize::MAX));
    // A broker that has missed a move keeps an earlier leg of the same session.
    let ending = ending.filter(|_| !closed::is_recorded(edge, session.id));
    if ending.is_some() && confirmed.is_none() {
        edge.closed.add(session.id);
    }
    // Enforcement waits until the session has left the indexes, which must not depend on the connector.
    drop(entered);
    if let Some(confirmed) = confirmed {
        ask_after_cut(edge, &session, async { confirmed.await.unwrap_or_default() }).await;
        match session.leg.fate.get() {
            Some(Fate::Left) => {}
            Some(_) => edge.closed.add(session.id),
            None if lease::is_steady(edge, Instant::now()) => closed::write_tombstone(edge, session.id).await,
            // This broker is isolated, and the session may be doing well elsewhere.
            None => {}
        }
    }
    let Some(ending) = ending.filter(|_| session.leg.fate.get() != Some(&Fate::Left)) else {
        return record_traffic(edge, &session, about, true);
    };
    let is_counted = matches!(session.leg.fate.get(), Some(Fate::Ended(_)));
    let (up_bytes, down_bytes) = if is_counted { session.leg.payload() } else { session.bytes() };
    let closed = SessionClose {
        session: session.name(),
        position: session.cut_by.get().copied(),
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
        let mut closing = Closing::new(boot_ms());
        while !closing.is_overdue(&view(edge, session)) {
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
    let mut keeper = Keeper::new(boot_ms());
    let mut counted = None;
    while !session.cut.is_cancelled() && !session.leg.fate.initialized() {
        // An end says that the session has never begun, which must then be so.
        if let Some(code) = session.reported() {
            return session.cut_for(if code == SessionCode::Drained { SessionCode::ProtocolError } else { code });
        }
        let (_, absolute_ms, _) = timeouts_ms(edge, session);
        if absolute_ms > 0 && session.started.elapsed() >= Duration::from_millis(absolute_ms) {
            session.cut_for(SessionCode::Expired);
        } else if session.good_until_ms.load(Ordering::Relaxed) <= edge.ground.now_ms() {
            edge.judge_again(session, &edge.ground.state(), true);
        }
        let view = view(edge, session);
        let step = keeper.look(&view);
        let looking = async {
            let mut state = None;
            match step {
                Step::Wait => {}
                Step::Ask => state = ask(edge, session).await,
                Step::Cut(code) => return session.cut_for(code),
                Step::Leave => _ = session.leg.fate.set(Fate::Left),
            }
            if let Some(state) = state {
                keeper.answered(&view, state);
            }
            // Most sessions whose hop closes have ended, and are never shown as paused.
            if !session.leg.fate.initialized() {
                session.leg.pause();
                counted.get_or_insert_with(metrics::Paused::count);
            }
            sleep(LOOK_INTERVAL).await;
        };
        tokio::select! {
            biased;
            () = session.cut.cancelled() => {}
            _ = session.leg.fate.wait() => {}
            () = looking => {}
        }
    }
}

fn view(edge: &Edge, session: &Session) -> View {
    let (idle_ms, _, hold_ms) = timeouts_ms(edge, session);
    let presenter = &session.caller.peer.id;
    let connector = Presence {
        is_attached: session.connector().and_then(|id| edge.routing.via(id)).is_some(),
        closed_ms: *session.leg.connector_closed_ms.lock(),
    };
    let presenter = Presence {
        is_attached: edge.routing.is_attached(&presenter.to_string()) || !edge.ends.of(presenter).is_empty(),
        closed_ms: *session.leg.presenter_closed_ms.lock(),
    };
    let stream = connector_of(edge, session).map(|end| end.key);
    let is_steady = lease::is_steady(edge, Instant::now());
    View { now_ms: boot_ms(), is_steady, stream, connector, presenter, idle_ms, hold_ms }
}

/// Tells a session's connector of a cut, in the background, until it confirms. The task returns whether it has.
pub(crate) fn end_for_good(edge: &Arc<Edge>, session: &Arc<Session>, code: SessionCode) -> Option<JoinHandle<bool>> {
    let connector = session.connector()?;
    let (edge, session) = (edge.clone(), session.clone());
    let cutting = Cutting::new(&edge, &session);
    Some(selvedge_proto::spawn(async move {
        let confirmed = async {
            let begun = Instant::now();
            while !dial::cut(&edge, connector, &session, code).await {
                sleep(LOOK_INTERVAL.max(begun.elapsed() / 100)).await;
            }
        };
        let hold = Duration::from_millis(session.leg.hold_ms.load(Ordering::Relaxed));
        let is_confirmed = timeout(hold + Duration::from_millis(HOLD_LAG_MS), confirmed).await.is_ok();
        if !is_confirmed {
            metrics::cut_unconfirmed();
        }
        drop(cutting);
        is_confirmed
    }))
}
