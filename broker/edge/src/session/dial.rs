//! Requests a session from a connector: `Dial`, its answer, its hop; and `Cut`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_broker_core::routing::Via;
use selvedge_domain::rows::Segment;
use selvedge_domain::{Id, State};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Cut, Dial, DialAnswer, Leg, LegTaken};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::Kind;
use selvedge_proto::relay::{CutRequest, DialReply, DialRequest};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use crate::caller::standing;
use crate::registry::ends::End;
use crate::registry::sessions::Session;
use crate::registry::tickets::{Awaited, Hop};
use crate::{Edge, metrics, told, trace};

/// A connector must answer or open its hop within this time, or the next one is tried.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// The application and the hop must both be connected within this time; also the timeout of the connector's first byte.
pub const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// With a parked hop, a connector gives its application up earlier: only its answer shows that it does not hang itself.
const APPLICATION_TIMEOUT: Duration = Duration::from_millis(1_700);
/// A connector that has not confirmed a cut within this time is told again, or left to the reset of its hop.
pub const CUT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads a session ID from 16 bytes.
pub(crate) fn session_id(bytes: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(bytes.try_into().ok()?))
}

type Waiting<T> = Mutex<BTreeMap<(u128, Id), T>>;

/// Unanswered requests to connectors attached here.
#[derive(Default)]
pub(crate) struct Dials {
    /// Also by the leg, if that resumes a session; otherwise 0.
    answers: Mutex<BTreeMap<(u128, u64, Id), oneshot::Sender<DialAnswer>>>,
    cuts: Waiting<Vec<oneshot::Sender<()>>>,
    pub(super) openings: super::attempts::Openings,
}

impl Dials {
    /// Delivers an answer. It counts only if it comes from the connector that was asked.
    pub(crate) fn answered(&self, connector: Id, answer: &DialAnswer) {
        let waiting =
            session_id(&answer.session).and_then(|id| self.answers.lock().remove(&(id, answer.leg, connector)));
        if let Some(waiting) = waiting {
            // The caller may have given up.
            let _ = waiting.send(answer.clone());
        }
    }

    pub(crate) fn cut_done(&self, connector: Id, session: &[u8]) {
        let waiting = session_id(session).and_then(|id| self.cuts.lock().remove(&(id, connector)));
        for waiting in waiting.into_iter().flatten() {
            let _ = waiting.send(());
        }
    }
}

/// Sends a dial to a connector that is attached here, and waits for its answer.
pub(crate) async fn ask_here(edge: &Edge, end: &End, dial: Dial) -> Result<DialAnswer, SessionCode> {
    let session = session_id(&dial.session).ok_or(SessionCode::ProtocolError)?;
    // The connector's certificate may have expired since it attached.
    if let Err(unfit) = standing::check_stream(&edge.ground.state(), &end.peer, edge.ground.now_ms()) {
        edge.expel(end, unfit);
        return Err(SessionCode::Unavailable);
    }
    // Only a connector's own file can make it an exit.
    if dial.exit && !end.is_exit() {
        return Ok(DialAnswer { session: dial.session, code: SessionCode::NotAllowed as u32, ..DialAnswer::default() });
    }
    // A full queue would close the stream, which other users' sessions need too.
    if !end.has_room() {
        return Err(SessionCode::Busy);
    }
    let (waiting, answer) = oneshot::channel();
    let key = (session, dial.leg.as_ref().filter(|leg| leg.resumes).map_or(0, |leg| leg.id), end.subject);
    edge.dials.answers.lock().insert(key, waiting);
    let _pending = Pending(&edge.dials, key);
    let asked = end.send(Out::Dial(dial));
    let answer = timeout(READY_TIMEOUT, async {
        tokio::select! {
            biased;
            answer = answer => answer.ok(),
            () = end.closed.cancelled() => None,
        }
    });
    let answer = if asked { answer.await.ok().flatten() } else { None };
    answer.ok_or(SessionCode::DialTimeout)
}

/// The refusal for a connector that is not attached here. Callers retry after `Busy`.
pub(crate) fn absent(edge: &Edge, connector: Id) -> SessionCode {
    if edge.routing.is_returning(connector) { SessionCode::Busy } else { SessionCode::Unavailable }
}

/// Forgets a dial when it is dropped.
struct Pending<'a>(&'a Dials, (u128, u64, Id));

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.answers.lock().remove(&self.1);
    }
}

/// Dials `connector` for a session; returns its hop and whether it has taken `leg`, or why there is none.
pub(crate) async fn dial(
    edge: &Arc<Edge>,
    session: &Arc<Session>,
    segment: &Segment,
    connector: Id,
    leg: Option<Leg>,
    hop_id: u64,
    is_patient: bool,
) -> Result<(Hop, Option<LegTaken>), SessionCode> {
    let dialed = try_dial(edge, session, segment, connector, leg, hop_id, is_patient).await;
    match &dialed {
        Ok(_) => metrics::dial("ready"),
        Err(code) => {
            metrics::dial(code.as_str());
            tracing::info!(session = session.name(), %connector, %code, "connector did not accept a session");
            if *code == SessionCode::DialTimeout {
                // A ping tells whether it hangs.
                edge.ends.connector(connector).inspect(|end| end.wake.notify_one());
            }
            abandon(edge, session, connector, *code);
        }
    }
    dialed
}

async fn try_dial(
    edge: &Arc<Edge>,
    session: &Arc<Session>,
    segment: &Segment,
    connector: Id,
    leg: Option<Leg>,
    hop_id: u64,
    is_patient: bool,
) -> Result<(Hop, Option<LegTaken>), SessionCode> {
    let begun = Instant::now();
    let state = edge.ground.state();
    // Segment and connector have been in the indexes since the first verdict: an earlier change is in this state, a
    // later one finds the session.
    if edge.judge_before_dial(session, &state) {
        return Err(session.cut_code().unwrap_or(SessionCode::Revoked));
    }
    let ways =
        Some(edge.routing.ways(connector)).filter(|ways| !ways.is_empty()).ok_or_else(|| absent(edge, connector))?;
    let here = edge.ends.connector(connector);
    // A hop that is parked here can be used whichever broker forwards the dial.
    let parked = here.as_ref().and_then(|end| {
        let parked = edge.tickets.take_parked(end.key);
        end.send_tickets(edge.tickets.mint_parking(end.key));
        parked
    });
    let (ticket, mut hop, mut awaited) = match parked {
        Some((ticket, hop)) => (ticket, Some(hop), None),
        None => {
            let (ticket, awaited) = edge.tickets.mint_dial();
            (ticket, None, Some(awaited))
        }
    };
    // A hop through a proxy takes several round trips more.
    let is_detour = here.as_ref().and_then(|end| end.machine.get()).is_some_and(|machine| !machine.way.is_empty());
    let hold_ms = leg.as_ref().map_or(0, |leg| leg.hold_ms);
    let hop_id =
        if here.is_some() && session.leg.resumes.is_none() && session.offline.is_none() && edge.has_room_for_spare() {
            hop_id
        } else {
            0
        };
    let dial = Dial { leg, hop: hop_id, ..message(edge, &state, session, segment, connector, &ticket, hop.is_some()) };
    let confirm_by = begun + if is_detour || is_patient { READY_TIMEOUT } else { CONFIRM_TIMEOUT };
    let answer = first_answer(ways, |via| ask(edge, &state, session, via, connector, dial.clone()));
    let mut taken = None;
    tokio::pin!(answer);

    let mut answered = false;
    loop {
        if answered && let Some(hop) = hop.take() {
            return Ok((hop, taken));
        }
        let confirmed = answered || (hop.is_some() && awaited.is_some());
        tokio::select! {
            biased;
            () = session.cut.cancelled() => return Err(session.cut_code().unwrap_or(SessionCode::Revoked)),
            result = &mut answer, if !answered => match result {
                Ok(answer) if answer.code == 0 => {
                    taken = answer.taken.filter(|_| hold_ms > 0);
                    if session.leg.resumes.is_some() && taken.is_none() {
                        return Err(SessionCode::Stale);
                    }
                    session.leg.hold_ms.store(taken.map_or(0, |_| hold_ms), std::sync::atomic::Ordering::Relaxed);
                    edge.judge_resolved(session, answer)?;
                    answered = true;
                }
                Ok(answer) if !answer.blocked_by.is_empty() => {
                    session.blocked_by.get_or_init(|| answer.blocked_by);
                    // No other connector is tried: its lists may differ.
                    session.cut_for(SessionCode::Refused);
                    return Err(SessionCode::Refused);
                }
                // From a broker in between that is behind.
                Ok(answer) if session.leg.resumes.is_some() && answer.code == SessionCode::Stale as u32 => {
                    return Err(SessionCode::Stale);
                }
                Ok(answer) if session.offline.is_some() && answer.code == SessionCode::Stale as u32 => return Err(SessionCode::Stale),
                Ok(answer) => return Err(failure(answer.code)),
                Err(code) => return Err(code),
            },
            came = hop_of(&mut awaited), if hop.is_none() => match came {
                Some(came) => hop = Some(came),
                None => return Err(SessionCode::HopTimeout),
            },
            () = sleep_until(confirm_by), if !confirmed => return Err(SessionCode::DialTimeout),
            () = sleep_until(begun + READY_TIMEOUT) => {
                return Err(if answered { SessionCode::HopTimeout } else { SessionCode::AppTimeout });
            }
        }
    }
}

/// Tries the ways to a connector in turn: a broker that has just died is still listed, and another may be overloaded.
async fn first_answer<F: Future<Output = Result<DialAnswer, SessionCode>>>(
    ways: Vec<Via>,
    ask: impl Fn(Via) -> F,
) -> Result<DialAnswer, SessionCode> {
    let mut failure = SessionCode::Unavailable;
    for via in ways {
        let is_relayed = matches!(via, Via::Broker(_));
        match ask(via).await {
            Err(SessionCode::Unavailable) => {}
            Ok(answer) if is_relayed && answer.code == SessionCode::Busy as u32 => failure = SessionCode::Busy,
            answer => return answer,
        }
    }
    Err(failure)
}

async fn hop_of(awaited: &mut Option<Awaited>) -> Option<Hop> {
    match awaited {
        Some(awaited) => awaited.hop().await,
        None => std::future::pending().await,
    }
}

/// Only these codes about an application are passed on, so that a connector cannot make the broker report anything
/// else.
pub(super) fn failure(code: u32) -> SessionCode {
    match SessionCode::from_wire(code as i32) {
        code @ (SessionCode::AppRefused
        | SessionCode::AppTimeout
        | SessionCode::AppUnreachable
        | SessionCode::NotAllowed
        | SessionCode::Busy
        | SessionCode::ConnectorDraining
        | SessionCode::NotHeld
        | SessionCode::NoSpare
        | SessionCode::HopTimeout) => code,
        _ => SessionCode::Unavailable,
    }
}

pub(super) fn message(
    edge: &Edge,
    state: &State,
    session: &Session,
    segment: &Segment,
    connector: Id,
    ticket: &Ticket,
    parked: bool,
) -> Dial {
    *session.ticket.lock() = Some(ticket.clone());
    let client_hello = std::mem::take(&mut *session.client_hello.lock());
    let dialled = session.dialled.get().filter(|_| segment.exit);
    Dial {
        session: session.id.to_be_bytes().to_vec(),
        ticket: ticket.as_bytes().to_vec(),
        parked,
        // On a new hop, an early answer could not be told from the hello with its ticket.
        client_hello: if parked { client_hello } else { Vec::new() },
        broker: state.broker(edge.ground.node()).map(|own| told::broker(state, own)),
        host: session.endpoint.host.to_string(),
        port: session.endpoint.port.into(),
        transport: session.endpoint.transport as u32,
        principal: session.caller.principal.to_string(),
        presenter: session.caller.peer.id.to_string(),
        lease_left_ms: edge.lease_left_for(connector),
        traceparent: trace::onward(&session.traceparent),
        deadline_ms: if parked { APPLICATION_TIMEOUT } else { READY_TIMEOUT }.as_millis() as u64,
        idle_ms: segment.idle_ms,
        internet: segment.internet,
        exit: segment.exit,
        dialled: dialled.map(|it| it.host.to_string()).unwrap_or_default(),
        allows_dialled: dialled.is_some_and(|it| edge.decide(state, &session.caller, it).is_ok()),
        balance: segment.balance,
        offline: session.offline.as_ref().map_or_else(String::new, |_| segment.id().to_string()),
        confined_to: segment.confined_to.clone(),
        source: session
            .caller
            .behind
            .and_then(|it| it.address)
            .unwrap_or(session.caller.source)
            .to_canonical()
            .to_string(),
        ..Dial::default()
    }
}

async fn ask(
    edge: &Edge,
    state: &State,
    session: &Session,
    via: Via,
    connector: Id,
    dial: Dial,
) -> Result<DialAnswer, SessionCode> {
    match via {
        Via::Here => {
            let end = edge.ends.connector(connector).ok_or_else(|| absent(edge, connector))?;
            ask_here(edge, &end, dial).await
        }
        Via::Broker(node) => {
            let mut relay = edge.ground.relay(node).ok_or(SessionCode::Unavailable)?;
            let context = session.caller.context(state, edge.ground.now_ms(), &edge.region, session.program.clone());
            let request = DialRequest {
                node: edge.ground.node(),
                connector: connector.to_string(),
                principal: dial.principal.clone(),
                position: Some(told::position(state.position())),
                context: serde_json::to_vec(&context).map_err(|_| SessionCode::Internal)?,
                dial: Some(dial),
            };
            let reply = timeout(READY_TIMEOUT, relay.dial(request)).await.map_err(|_| SessionCode::DialTimeout)?;
            let reply = reply.map_err(|status| {
                tracing::info!(
                    session = session.name(),
                    node,
                    reason = status.message(),
                    "broker did not forward the connection request"
                );
                SessionCode::Unavailable
            })?;
            let reply = reply.into_inner();
            let session = session.id.to_be_bytes().to_vec();
            let DialReply { code, app_rtt_us, address, taken, blocked_by } = reply;
            Ok(DialAnswer { session, code, app_rtt_us, address, taken, blocked_by, leg: 0 })
        }
    }
}

/// Tells a connector to drop a dial, without waiting for it.
/// A session that has failed to move goes on.
pub(crate) fn abandon(edge: &Arc<Edge>, session: &Arc<Session>, connector: Id, code: SessionCode) {
    if session.leg.resumes.is_some() {
        return;
    }
    let (edge, session) = (edge.clone(), session.clone());
    selvedge_proto::spawn(async move {
        if !cut(&edge, connector, &session, code).await {
            metrics::cut_unconfirmed();
        }
    });
}

/// Cuts a session at its connector; true once the connector has confirmed that it forwards nothing more.
pub(crate) async fn cut(edge: &Edge, connector: Id, session: &Session, code: SessionCode) -> bool {
    // The end of a session whose connector was gone has been recorded, wherever it has moved since.
    let leg = if code == SessionCode::NotHeld { 0 } else { session.leg.id };
    let (session, node) = (session.id.to_be_bytes().to_vec(), edge.ground.node());
    let message = Cut { session, code: code as u32, reason: String::new(), leg, node };
    // A gateway's session is at the broker that it asked.
    let is_gateway = edge.ends.connector(connector).is_some_and(|end| end.kind() == Kind::Gateway);
    match if is_gateway { Some(Via::Here) } else { edge.routing.via(connector) } {
        Some(Via::Here) => cut_here(edge, connector, message).await,
        Some(Via::Broker(node)) => match edge.ground.relay(node) {
            Some(mut relay) => {
                let request =
                    CutRequest { node: edge.ground.node(), connector: connector.to_string(), cut: Some(message) };
                let reply = timeout(CUT_TIMEOUT, relay.cut(request)).await;
                matches!(reply, Ok(Ok(reply)) if reply.get_ref().confirmed)
            }
            None => false,
        },
        // No broker reaches the connector: its hop was reset, and its fence ends with the lease that it was told.
        None => false,
    }
}

/// Cuts a session at a connector that is attached here.
pub(crate) async fn cut_here(edge: &Edge, connector: Id, message: Cut) -> bool {
    let (Some(end), Some(session)) = (edge.ends.connector(connector), session_id(&message.session)) else {
        return false;
    };
    let (waiting, done) = oneshot::channel();
    edge.dials.cuts.lock().entry((session, connector)).or_default().push(waiting);
    let confirmed = async {
        end.wait_for_room().await;
        end.send(Out::Cut(message)) && done.await.is_ok()
    };
    let confirmed = timeout(CUT_TIMEOUT, confirmed).await.unwrap_or(false);
    let mut cuts = edge.dials.cuts.lock();
    if let Some(waiting) = cuts.get_mut(&(session, connector)) {
        waiting.retain(|waiting| !waiting.is_closed());
        if waiting.is_empty() {
            cuts.remove(&(session, connector));
        }
    }
    confirmed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dial_goes_around_a_busy_relay() {
        let ask = |via: Via| {
            let code = if matches!(via, Via::Broker(1)) { SessionCode::Busy as u32 } else { 0 };
            std::future::ready(Ok(DialAnswer { code, ..DialAnswer::default() }))
        };
        assert_eq!(first_answer(vec![Via::Broker(1), Via::Broker(2)], ask).await.unwrap().code, 0);
        assert_eq!(first_answer(vec![Via::Broker(1)], ask).await.err(), Some(SessionCode::Busy));
    }
}
