//! `Egress`: a workload behind a gateway connects to a real address.
//!
//! Traffic that leaves from the gateway never comes here, but it is a session like any other: recorded, listed, cut when
//! policy changes, and paused without a lease. The gateway has the part of the connector in it.
//!
//! **Invariant:** a server name counts only after the gateway has found that the address belongs to it, and the gateway
//! looks up only names that policy permits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_broker_audit::{About, Record, SessionClose, Setup};
use selvedge_domain::State;
use selvedge_domain::name::{Host, is_private};
use selvedge_domain::path::Choice;
use selvedge_domain::rows::Segment;
use selvedge_domain::segment::Endpoint;
use selvedge_proto::control::egress_answer::Way;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Direct, Egress, EgressAnswer, NameCheck, Open};
use selvedge_proto::frame::SessionCode;

use super::opens::{self, Denial, Judged};
use super::{admission, dial};
use crate::caller::standing::Caller;
use crate::registry::ends::End;
use crate::registry::sessions::{Entered, Session, next_look};
use crate::told::Refused;
use crate::{Edge, metrics, trace};

/// The recorded reason if an address does not belong to the server name.
const REASON_MISMATCH: &str = "name_mismatch";
/// How long the record of a session that was cut waits for the gateway's byte counts.
const TOTALS_TIMEOUT: Duration = Duration::from_secs(3);

/// Names of an address that are tried.
const RESOLVED_MAX: usize = 8;
/// How long a session waits for its gateway's next control stream. The gateway gives up sooner.
const REPLACED_TIMEOUT: Duration = Duration::from_secs(5);
const REPLACED_POLL: Duration = Duration::from_millis(50);

/// A session that leaves from the gateway.
struct Leaving {
    entered: Entered,
    about: About,
}

/// Decides an `Egress` in a task of its own.
pub(crate) fn ask(edge: &Arc<Edge>, end: &Arc<End>, ask: Egress) {
    let begun = Instant::now();
    let caller = edge.caller(end, &ask.source);
    let ask = with_resolved_name(edge, caller.as_ref(), ask);
    let (host, source) = (destination(edge, &ask), ask.source.clone());
    let open = Open { request: ask.request, host, port: ask.port, transport: ask.transport, source, ..Open::default() };

    let in_flight = match admission::within_limits(edge, end, caller.as_ref(), &open, begun) {
        Ok(in_flight) => in_flight,
        Err(refused) => return end.refuse(&open, refused),
    };
    let (edge, end) = (edge.clone(), end.clone());
    selvedge_proto::spawn(async move {
        let decided = async {
            let is_offline = edge.is_offline();
            let _permit = in_flight.enter(&edge, &end, is_offline).await?;
            let caller = caller.ok_or_else(|| Refused::caller(SessionCode::ProtocolError))?;
            let denial = Denial::new(&edge, &caller, &open, &trace::accept(""), Instant::now())?;
            decide(&edge, &end, &ask, denial, is_offline).await
        };
        let decided = decided.await;
        drop(in_flight);
        match decided {
            Ok((way, leaving)) => {
                end.send(Out::EgressAnswer(EgressAnswer { request: ask.request, way: Some(way) }));
                if let Some(leaving) = leaving {
                    metrics::open("opened");
                    watch(&edge, end, leaving).await;
                }
            }
            Err(refused) => end.refuse(&open, refused),
        }
    });
}

/// A connection without a server name counts as one to a permitted name that has its address.
fn with_resolved_name(edge: &Edge, caller: Option<&Caller>, ask: Egress) -> Egress {
    let is_permitted = |name: &&String| {
        let open = Open { host: (*name).clone(), port: ask.port, transport: ask.transport, ..Open::default() };
        let asked = caller.zip(opens::endpoint_of(&open));
        asked.is_some_and(|(caller, endpoint)| edge.decide(&edge.ground.state(), caller, &endpoint).is_ok())
    };
    match ask.resolved.iter().take(if ask.name.is_empty() { RESOLVED_MAX } else { 0 }).find(is_permitted).cloned() {
        Some(name) => Egress { name, check: NameCheck::Matches.into(), ..ask },
        None => ask,
    }
}

/// The host that the decision is about: the server name if an internet segment has it, or if no segment has the address.
/// No name counts for a private address.
fn destination(edge: &Edge, ask: &Egress) -> String {
    let segments = &edge.decider.indexes(&edge.ground.state()).segments;
    let is_internet = |host: &str| {
        let open = Open { host: host.to_owned(), port: ask.port, transport: ask.transport, ..Open::default() };
        segments.matched(&opens::endpoint_of(&open)?).first().map(|segment| segment.internet)
    };
    let is_name = matches!(Host::parse(&ask.name), Ok(Host::Name(_)));
    let counts = match (is_internet(&ask.name), is_internet(&ask.address)) {
        (_, Some(false)) | (Some(false), _) => false,
        (Some(true), _) => true,
        (None, by_address) => by_address.is_none(),
    };
    let is_public = ask.address.parse().is_ok_and(|address| !is_private(address));
    if is_name && counts && is_public { ask.name.clone() } else { ask.address.clone() }
}

async fn decide(
    edge: &Edge,
    end: &End,
    ask: &Egress,
    denial: Denial<'_>,
    is_offline: bool,
) -> Result<(Way, Option<Leaving>), Refused> {
    opens::takes_sessions(edge, is_offline).inspect_err(|_| denial.record_no_quorum())?;
    let Judged { entered, state, verdict, segment } =
        opens::judge(&denial, trace::accept(""), None, is_offline).await?;
    let session = entered.session.clone();
    if segment.internet && !ask.blocked_by.is_empty() {
        drop(entered);
        return Err(denial.by_block_list(&state, &ask.blocked_by).await);
    }
    match (&session.endpoint, ask.check()) {
        (Endpoint { host: Host::Address(_), .. }, _) | (_, NameCheck::Matches) => {}
        (_, NameCheck::Unchecked) => return Ok((Way::CheckName(true), None)),
        (_, NameCheck::Differs) => {
            drop(entered);
            let detail = format!("the name does not resolve to {}", selvedge_broker_audit::clipped(&ask.address));
            return Err(denial.for_reason(&state, REASON_MISMATCH, detail, &verdict).await);
        }
    }
    if let Ok(host) = Host::parse(&ask.address) {
        session.dialled.get_or_init(|| Endpoint { host, ..session.endpoint.clone() });
    }
    // In the newest state: a change since the verdict did not know the address.
    if let Some(forbidden) = edge.forbids_dialled(&session, &edge.ground.state()) {
        drop(entered);
        return Err(denial.by_policy(&state, &forbidden).await);
    }
    if !segment.connector_groups.is_empty() {
        return Ok((Way::Session(session.endpoint.host.to_string()), None));
    }
    edge.sessions.set_connector(&session, end.subject);
    let about = opens::about(edge, &session, &state, &verdict, &segment);
    let record = opens::record_open(edge, &session, &state, &verdict, &about, &Choice::default())?;
    let leaving = Leaving { entered, about };
    let is_durable = record.durable().await.is_ok();
    // A change that cuts the session from here on waits for the gateway.
    session.carried.store(true, Ordering::SeqCst);
    let failure = match () {
        () if !is_durable => SessionCode::Stale,
        () if session.cut.is_cancelled() => SessionCode::Refused,
        () if !edge.ground.lease_open() => SessionCode::Stale,
        () => {
            let (session, lease_left_ms) = (session.id.to_be_bytes().to_vec(), edge.lease_left_for(end.subject));
            return Ok((Way::Direct(Direct { session, lease_left_ms, idle_ms: segment.idle_ms }), Some(leaving)));
        }
    };
    drop(leaving.entered);
    close(edge, &session, leaving.about, failure.as_str());
    Err(Refused::caller(failure))
}

/// Keeps a session until the gateway reports its end, loses its control stream, or is told to cut it.
async fn watch(edge: &Arc<Edge>, mut end: Arc<End>, leaving: Leaving) {
    let session = leaving.entered.session.clone();
    let why = loop {
        let (state, age) = (edge.ground.state(), session.started.elapsed());
        let verdict_left_ms = session.good_until_ms.load(Ordering::Relaxed).saturating_sub(edge.ground.now_ms());
        let absolute_ms = absolute_ms(&state, &session);
        if absolute_ms > 0 && age >= Duration::from_millis(absolute_ms) {
            session.cut_for(SessionCode::Expired);
        } else if verdict_left_ms == 0 {
            edge.judge_again(&session, &state, true);
        }
        drop(state);
        tokio::select! {
            biased;
            () = session.cut.cancelled() => {
                let code = session.cut_code().unwrap_or(SessionCode::Revoked);
                let (edge, session, gateway) = (edge.clone(), session.clone(), end.subject);
                // The gateway may be between two streams.
                selvedge_proto::spawn(tokio::time::timeout(2 * REPLACED_TIMEOUT, async move {
                    while !dial::cut(&edge, gateway, &session, code).await {
                        tokio::time::sleep(4 * REPLACED_POLL).await;
                    }
                }));
                break code.as_str();
            }
            code = session.ended.wait() => break if *code == SessionCode::Unspecified { "ended" } else { code.as_str() },
            next = successor(edge, &end) => match next {
                Some(next) => end = next,
                None => break SessionCode::PeerGone.as_str(),
            },
            () = session.good_until_moved.notified() => {}
            () = tokio::time::sleep(next_look(age, Duration::ZERO, 0, absolute_ms, verdict_left_ms)) => {}
        }
    };
    // Enforcement waits until the session has left the indexes, which must not depend on the gateway.
    end.totals_due.lock().insert(session.id, session.clone());
    drop(leaving.entered);
    let _ = end.closed.run_until_cancelled(tokio::time::timeout(TOTALS_TIMEOUT, session.ended.wait())).await;
    end.totals_due.lock().remove(&session.id);
    close(edge, &session, leaving.about, why);
}

/// Waits until a gateway's control stream has ended, and returns the one that replaces it, as after a renewal.
async fn successor(edge: &Edge, end: &End) -> Option<Arc<End>> {
    end.closed.cancelled().await;
    loop {
        match edge.ends.successor(end) {
            None if end.heard.lock().elapsed() < REPLACED_TIMEOUT => tokio::time::sleep(REPLACED_POLL).await,
            next => return next,
        }
    }
}

fn absolute_ms(state: &State, session: &Session) -> u64 {
    session.segment().and_then(|id| state.by_id::<Segment>(id)).map_or(0, |segment| segment.absolute_ms)
}

fn close(edge: &Edge, session: &Session, about: About, why: &str) {
    let closed = SessionClose {
        session: session.name(),
        position: session.cut_by.get().copied(),
        about: Some(about),
        why: why.to_owned(),
        detail: String::new(),
        up_bytes: session.counters.up_bytes(),
        down_bytes: session.counters.down_bytes(),
        duration_ms: session.started.elapsed().as_millis() as u64,
        setup: Setup::default(),
    };
    edge.audit.note(&Record::SessionClose(Box::new(closed)));
}
