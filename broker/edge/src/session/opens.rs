//! `Open`: from a ticket and a name to a session, or to a refusal that reveals nothing.
//!
//! **Invariant:** refusals that concern the target are one answer for denied, unknown and wrong port, of one size, not
//! before [`REFUSAL_FLOOR`].

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use selvedge_broker_audit::{
    self as audit, About, Appended, Denials, Denied, NameUnknown, Record, SessionOpen, clipped,
};
use selvedge_broker_core::routing::Asker;
use selvedge_domain::name::Host;
use selvedge_domain::path::{Choice, Fate};
use selvedge_domain::policy::StepUp;
use selvedge_domain::policy::{Reason, Verdict};
use selvedge_domain::rows::{Segment, SegmentGroup, Transport};
use selvedge_domain::segment::{Endpoint, HIDDEN_HOST, transport_name};
use selvedge_domain::{State, printable};
use selvedge_proto::control::Open;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::Kind;
use tracing::Instrument as _;

use super::carry::{self, Admitted, ClientHop, Decision, set_connector};
use super::{admission, dial, move_queue, moves};
use crate::caller::standing::Caller;
use crate::ground::OfflineGate;
use crate::limits::REFUSAL_FLOOR;
use crate::registry::ends::End;
use crate::registry::leg::Leg;
use crate::registry::sessions::{DeniedAddress, Entered, Session};
use crate::told::Refused;
use crate::verdict::approval;
use crate::verdict::denials::{Recent, Turn};
use crate::verdict::first_report::await_report;
use crate::verdict::judge::{Refusal, Unapproved, how_to_log_in};
use crate::verdict::lacking::Lacking;
use crate::{Edge, metrics, random_u128, trace};

const NO_OFFLINE_CONNECTOR: &str = "no connector carries it offline for this broker";

/// Maximum number of path candidates in one record.
const CANDIDATES_RECORDED_MAX: usize = 32;
/// Maximum characters of the program name that a caller claims.
const PROGRAM_CHARS_MAX: usize = 128;
/// A longer ClientHello is not sent ahead: it would hold up other users' dials on the connector's stream.
const CLIENT_HELLO_BYTES_MAX: usize = 4 << 10;
/// When a caller should ask again while the only connector may be restarting.
const RETURN_RETRY_MS: u64 = 100;
/// The recorded reason when no connector is available.
const REASON_UNAVAILABLE: &str = "unavailable";
/// The recorded reason when the block list of a connector or gateway has the host.
const REASON_BLOCKED: &str = "blocked";
/// The recorded reason when a portal asks for something other than the application that the grant names.
pub(crate) const REASON_NOT_PRESENTED: &str = "not_presented";

/// Decides an `Open` in a task of its own.
pub(crate) fn open(edge: &Arc<Edge>, end: &Arc<End>, mut open: Open) {
    let begun = Instant::now();
    let caller = match end.kind() {
        Kind::Web => edge.visitor(end, &open.source, &open.grant),
        _ => edge.caller(end, &open.source).ok_or(SessionCode::Reauthenticate),
    };
    let forwarded = open.claimed.get("forwarded").map(|interface| interface.chars().take(PROGRAM_CHARS_MAX).collect());
    let caller = caller.map(|caller| Caller { forwarded, ..caller });
    let caller = match open.claimed.get("exit") {
        Some(group) => caller.map(|caller| caller.through_exit(&edge.ground.state(), group)),
        None => caller,
    };
    let in_flight = match admission::within_limits(edge, end, caller.as_ref().ok(), &open, begun) {
        Ok(in_flight) => in_flight,
        Err(refused) => return busy(edge, end, &open, refused),
    };
    let withheld = admission::withhold_ticket(edge, end, &open);
    let hop = match client_hop(edge, end, &open) {
        Ok(hop) => hop,
        Err(refused) => {
            drop(withheld);
            edge.refill_tickets(end);
            return end.refuse(&open, refused);
        }
    };
    let (edge, end) = (edge.clone(), end.clone());
    let span = tracing::debug_span!("session", session = tracing::field::Empty, code = tracing::field::Empty);
    let traceparent = trace::accept(&open.traceparent);
    trace::follow(&span, &traceparent);
    let client_hello = Some(std::mem::take(&mut open.client_hello)).filter(|it| it.len() <= CLIENT_HELLO_BYTES_MAX);
    let attempt = async move {
        let is_offline = open.resumable && edge.is_offline();
        let permit = match in_flight.enter(&edge, &end, is_offline).await {
            Ok(permit) => permit,
            Err(refused) => {
                // A paused session asks again and again, and has a record of its own if it ends.
                if let (Ok(caller), None) = (&caller, &open.resume) {
                    edge.record_no_quorum(caller, &open, "");
                }
                // This refusal may be the first of an overload.
                let withheld =
                    withheld.or_else(|| admission::withhold_ticket(&edge, &end, &open)).filter(|_| refused.overloaded);
                tracing::Span::current().record("code", refused.code.as_str());
                end.refuse(&open, refused);
                selvedge_proto::spawn(admission::discard(edge, end, hop, withheld));
                return;
            }
        };
        drop(withheld);
        // Boxed, so that a session does not keep this memory for as long as it lasts.
        let admitted = Box::pin(admit(&edge, &end, caller, &open, hop, traceparent, (begun, is_offline))).await;
        // The `Open` is decided; its session no longer counts as in flight.
        drop(in_flight);
        // A ticket was used: mint a replacement, so that the client keeps its number of unused ones.
        edge.refill_tickets(&end);
        match admitted {
            Ok(admitted) => {
                *admitted.entered.session.client_hello.lock() = client_hello.unwrap_or_default();
                *admitted.entered.session.permit.lock() = Some(permit);
                carry::carry(&edge, &end, &open, admitted).await;
            }
            Err(refused) => {
                tracing::Span::current().record("code", refused.code.as_str());
                end.refuse(&open, refused);
            }
        }
    };
    selvedge_proto::spawn(attempt.instrument(span));
}

/// Refuses an `Open` that may be repeated later. Replaces its ticket, because the hop that carries it may be on its way.
fn busy(edge: &Arc<Edge>, end: &Arc<End>, open: &Open, refused: Refused) {
    drop(client_hop(edge, end, open));
    edge.refill_tickets(end);
    end.refuse(open, refused);
}

async fn admit(
    edge: &Arc<Edge>,
    end: &Arc<End>,
    caller: Result<Caller, SessionCode>,
    open: &Open,
    mut hop: ClientHop,
    traceparent: String,
    (begun, is_offline): (Instant, bool),
) -> Result<Box<Admitted>, Refused> {
    // Time in the queue must not use up the delay that hides how long policy took.
    let dequeued = Instant::now();
    if admission::is_abandoned(&mut hop, dequeued - begun) {
        return Err(Refused::caller(SessionCode::PeerGone));
    }
    let spare = if let ClientHop::Spare(spare) = &hop { Some(&**spare) } else { None };
    let turn = if open.resume.is_some() { move_queue::enter(edge, end).await? } else { None };
    takes_sessions(edge, is_offline)?;
    if is_offline && spare.is_some() {
        return Err(Refused::caller(SessionCode::NoSpare));
    }
    let caller = caller.map_err(|code| if is_offline { Refused::elsewhere() } else { Refused::caller(code) })?;
    moves::check_open(edge, open.resume.as_ref())?;
    let is_refused =
        |caller: &Caller| endpoint_of(open).is_some_and(|it| edge.decide(&edge.ground.state(), caller, &it).is_err());
    await_report(edge, end, is_refused).await;
    let denial = Denial::new(edge, &caller, open, &traceparent, dequeued)?;
    let Judged { entered, state, verdict, segment } =
        judge(&denial, traceparent, spare.map(|it| it.session), is_offline).await?;
    let session = entered.session.clone();
    if !caller.has_portal_inside(&state, &segment) {
        let detail = "the portal is outside the application's regions".to_owned();
        return Err(denial.for_reason(&state, "outside_regions", detail, &verdict).await);
    }
    let presenter = caller.peer.id.to_string();
    edge.say_own();
    let in_use = edge.sessions.connector_in_use(caller.principal, &session.endpoint.host);
    let asker = Asker { end: Some(&presenter), principal: Some(caller.principal), in_use };
    let selection = if is_offline {
        let mut accepting = edge.offline_connectors(&state, &segment);
        accepting.retain(|id| session.leg.resumes.as_ref().is_none_or(|it| moves::connector_of(it) == Some(*id)));
        let selection = edge.routing.select_offline(&state, segment.id(), &session.endpoint, asker, &accepting);
        if selection.choice.chosen.is_none() {
            drop(entered);
            return Err(denial.without_quorum(NO_OFFLINE_CONNECTOR).await);
        }
        selection
    } else {
        tracing::debug_span!("path").in_scope(|| edge.routing.select(&state, segment.id(), &session.endpoint, asker))
    };
    let mut choice = selection.choice.clone();
    if let Some(resume) = &session.leg.resumes {
        let pair = moves::path(edge, resume, &segment, &selection)?;
        choice = Choice { chosen: Some(pair), ..Choice::default() };
    } else if let Some(better) = choice.better_broker.filter(|_| !segment.admits(&edge.region)) {
        return Err(Refused { elsewhere: better.node, ..Refused::elsewhere() });
    }
    let Some(chosen) = choice.chosen else {
        // The broker may have begun to drain, or lost its lease, since the first check.
        takes_sessions(edge, false)?;
        if edge.is_warming(&state) {
            return Err(Refused::caller(SessionCode::Stale));
        }
        if edge.routing.any_returning(&state, &segment.connector_groups) {
            return Err(Refused { retry_after_ms: RETURN_RETRY_MS, ..Refused::busy() });
        }
        return Err(denial.unavailable(&state, &verdict).await);
    };
    edge.sessions.set_connector(&session, chosen.connector);
    let is_trial = session.leg.resumes.is_none() && edge.routing.is_on_trial(chosen.connector, &session.endpoint);
    // A spare hop proves nothing about new ones.
    if spare.is_some_and(|spare| is_trial || segment.hold_ms() == 0 || !spare.suits(&session)) {
        return Err(Refused::caller(SessionCode::NoSpare));
    }
    if is_trial {
        edge.routing.note_trial(chosen.connector, &session.endpoint);
    }
    tracing::debug!(
        host = %session.endpoint.host,
        port = session.endpoint.port,
        connector = %chosen.connector,
        segment = segment.name,
        "session admitted"
    );
    let about = about(edge, &session, &state, &verdict, &segment);
    let record = match session.leg.resumes {
        Some(_) => Decision::ToMove(Box::new(decision(edge, &session, &state, &verdict, &about, &choice))),
        None => {
            let listed = Choice { candidates: selection.candidates(CANDIDATES_RECORDED_MAX), ..Choice::default() };
            let record = Record::SessionOpen(Box::new(decision(edge, &session, &state, &verdict, &about, &listed)));
            let appended = edge.audit.append(&record).map_err(|_| Refused::elsewhere())?;
            let Record::SessionOpen(decision) = record else { unreachable!("created above") };
            Decision::Recorded(appended, decision)
        }
    };
    let has_healthy_second = selection.has_healthy_second();
    Ok(Box::new(Admitted { entered, hop, choice, has_healthy_second, segment, about, record, begun, dequeued, turn }))
}

/// Uses up the ticket or the spare that a request names.
fn client_hop(edge: &Edge, end: &End, open: &Open) -> Result<ClientHop, Refused> {
    if open.on_spare {
        let spare = end.spares.take(open.hop).filter(|_| open.resumable && open.resume.is_none());
        return spare.map(ClientHop::Spare).ok_or_else(|| Refused::caller(SessionCode::NoSpare));
    }
    let ticket = Ticket::from_bytes(&open.ticket).ok_or_else(|| Refused::caller(SessionCode::ProtocolError))?;
    // A ticket is forgotten once its hop has waited too long for this request. Clients try again after a timeout.
    edge.tickets.expect(end.key, &ticket).map(ClientHop::New).ok_or_else(|| Refused::caller(SessionCode::HopTimeout))
}

/// A session that policy allows.
pub(crate) struct Judged {
    pub(crate) entered: Entered,
    pub(crate) state: Arc<State>,
    pub(crate) verdict: Verdict,
    pub(crate) segment: Segment,
}

/// Enters a session for a request and evaluates it. A refusal is recorded.
pub(crate) async fn judge(
    denial: &Denial<'_>,
    traceparent: String,
    id: Option<u128>,
    is_offline: bool,
) -> Result<Judged, Refused> {
    let Denial { edge, caller, open, .. } = *denial;
    let Some(endpoint) = endpoint_of(open) else {
        return Err(denial.no_such_name(Reason::NoSegment.code()).await);
    };
    let (random, now_ms) = (id.or_else(random_u128).ok_or_else(Refused::busy)?, edge.ground.now_ms());
    let new = |id, started_ms| {
        let mut session = Session::new(id, caller.clone(), endpoint, program_of(open), started_ms, traceparent);
        if let Some(address) =
            open.claimed.get("dialled").filter(|_| caller.exit.is_some()).and_then(|it| it.parse().ok())
        {
            let host = Host::Address(IpAddr::to_canonical(&address));
            session.dialled = Endpoint { host, ..session.endpoint }.into();
        }
        session.offline = is_offline.then(|| OfflineGate::new(edge.ground.clone()));
        session
    };
    let session = Arc::new(match &open.resume {
        Some(resume) => {
            let id = dial::session_id(&resume.session).ok_or(Refused::caller(SessionCode::ProtocolError))?;
            new(id, resume.started_ms).continued(Leg::new(random as u64 | 2, Some(resume.clone())), now_ms)
        }
        None => new(random, super::on_spare::started_ms(open, now_ms).ok_or(Refused::caller(SessionCode::NoSpare))?),
    });
    tracing::Span::current().record("session", session.name());
    let Some(entered) = edge.sessions.enter(&session, edge.limits()) else {
        metrics::limited("sessions");
        return Err(Refused::busy());
    };

    // The session was entered first, so a change that is not in this state finds it.
    let state = edge.ground.state();
    let verdict = match tracing::debug_span!("policy").in_scope(|| edge.judge(&session, &state)) {
        Ok(verdict) => verdict,
        Err(Refusal::NoQuorum(why)) => return Err(denial.without_quorum(why.as_str()).await),
        Err(_) if is_offline => return Err(denial.without_quorum("not allowed in this broker's last state").await),
        Err(Refusal::Caller(code)) => return Err(denial.by_caller(&state, code).await),
        Err(Refusal::OldLogin(_, needed)) => return Err(denial.by_login(&state, &needed).await),
        Err(Refusal::Unapproved(unapproved)) => return Err(denial.by_approval(&state, *unapproved).await),
        Err(Refusal::Posture(lacking)) => return Err(denial.by_posture(&state, *lacking).await),
        Err(Refusal::Policy(verdict)) => return Err(denial.by_policy(&state, &verdict).await),
        Err(Refusal::NotPresented) => return Err(denial.no_such_name(REASON_NOT_PRESENTED).await),
        Err(Refusal::Removed) => return Err(Refused::caller(SessionCode::BrokerDraining)),
    };
    let segment = verdict.segment.and_then(|id| state.by_id::<Segment>(id));
    let Some(segment) = segment else { return Err(denial.by_policy(&state, &verdict).await) };
    session.set_segment(segment.id());
    session.is_hidden.store(segment.hide_destinations, Ordering::Relaxed);
    Ok(Judged { entered, state, verdict, segment })
}

/// Records that a session was admitted.
pub(crate) fn record_open(
    edge: &Edge,
    session: &Session,
    state: &State,
    verdict: &Verdict,
    about: &About,
    choice: &Choice,
) -> Result<Appended, Refused> {
    let record = decision(edge, session, state, verdict, about, choice);
    edge.audit.append(&Record::SessionOpen(Box::new(record))).map_err(|_| Refused::elsewhere())
}

fn decision(
    edge: &Edge,
    session: &Session,
    state: &State,
    verdict: &Verdict,
    about: &About,
    choice: &Choice,
) -> SessionOpen {
    SessionOpen {
        session: session.name(),
        about: about.clone(),
        position: state.position(),
        revision: verdict.revision,
        simulated: simulated(verdict),
        candidates: candidates(choice),
        decided_ms: verdict.at_ms,
        inputs: edge.inputs(state, &session.caller, session.program.clone(), verdict.at_ms),
    }
}

/// Refuses if this broker accepts no new sessions now; another one may.
pub(crate) fn takes_sessions(edge: &Edge, is_offline: bool) -> Result<(), Refused> {
    if edge.is_draining() {
        return Err(Refused::caller(SessionCode::BrokerDraining));
    }
    if !(is_offline || edge.ground.lease_open()) || edge.audit.turns_away() {
        return Err(Refused::elsewhere());
    }
    Ok(())
}

fn program_of(open: &Open) -> Option<String> {
    open.claimed.get("program").map(|program| program.chars().take(PROGRAM_CHARS_MAX).collect())
}

pub(crate) fn endpoint_of(open: &Open) -> Option<Endpoint> {
    let transport = match open.transport {
        0 => Transport::Tcp,
        1 => Transport::Udp,
        _ => return None,
    };
    let port = u16::try_from(open.port).ok().filter(|port| *port != 0)?;
    Some(Endpoint { host: Host::parse(&open.host).ok()?, port, transport })
}

/// Records a refusal and waits for the minimum time before it is answered.
pub(crate) struct Denial<'a> {
    edge: &'a Edge,
    caller: &'a Caller,
    open: &'a Open,
    trace: String,
    id: u128,
    begun: Instant,
}

impl<'a> Denial<'a> {
    pub(crate) fn new(
        edge: &'a Edge,
        caller: &'a Caller,
        open: &'a Open,
        traceparent: &str,
        begun: Instant,
    ) -> Result<Self, Refused> {
        let id = random_u128().ok_or_else(Refused::busy)?;
        Ok(Self { edge, caller, open, trace: trace::trace_id(traceparent), id, begun })
    }

    /// See [`Edge::record_no_quorum`].
    pub(crate) fn record_no_quorum(&self) {
        self.edge.record_no_quorum(self.caller, self.open, "");
    }

    /// Refuses what offline access does not cover. A broker with a lease may know better, so the caller learns no reason.
    async fn without_quorum(&self, detail: &str) -> Refused {
        if self.open.resume.is_none() {
            self.edge.record_no_quorum(self.caller, self.open, detail);
        }
        tokio::time::sleep_until((self.begun + REFUSAL_FLOOR).into()).await;
        Refused::elsewhere()
    }

    /// Refuses what policy allows.
    pub(crate) async fn for_reason(&self, state: &State, reason: &str, detail: String, verdict: &Verdict) -> Refused {
        let record = Denied { detail, policies: Vec::new(), ..self.record(state, reason, Some(verdict)) };
        self.answer(record, SessionCode::Refused).await
    }

    pub(crate) async fn no_such_name(&self, reason: &str) -> Refused {
        let state = self.edge.ground.state();
        let record = self.record(&state, reason, None);
        self.answer(record, SessionCode::Refused).await
    }

    pub(crate) async fn by_policy(&self, state: &State, verdict: &Verdict) -> Refused {
        let record = self.record(state, verdict.reason.code(), Some(verdict));
        let indexes = self.edge.decider.indexes(state);
        let name = endpoint_of(self.open).map(|endpoint| endpoint.host).filter(|host| matches!(host, Host::Name(_)));
        let is_by_address = !verdict.covering.is_empty() || verdict.closed_server.is_some();
        let known = name.iter().filter(|_| is_by_address).flat_map(|host| indexes.segments.addresses_of(host));
        let addresses = Vec::from_iter(known.map(ToString::to_string));
        let resolution = (!addresses.is_empty()).then(|| format!("the name resolves to {}", addresses.join(", ")));
        let detail = Vec::from_iter(resolution.into_iter().chain(verdict.same_server_cause())).join(": ");
        let record = Denied { detail, ..record };
        self.answer(record, SessionCode::Refused).await
    }

    /// Refuses an admitted session because of what its name resolves to.
    pub(crate) async fn by_address(&self, state: &State, denied: &DeniedAddress) -> Refused {
        let record = self.record(state, denied.verdict.reason.code(), Some(&denied.verdict));
        let record = Denied { detail: denied.detail.clone(), inputs: denied.inputs.clone(), ..record };
        self.answer(record, SessionCode::Refused).await
    }

    /// Refuses what policy allows, and a connector's or gateway's block list has. The caller learns which list.
    pub(crate) async fn by_block_list(&self, state: &State, list: &str) -> Refused {
        let list = clipped(&printable::line(list));
        let verdict = endpoint_of(self.open).and_then(|it| self.edge.decide(state, self.caller, &it).ok());
        let record = self.record(state, REASON_BLOCKED, verdict.as_ref());
        let record = Denied { detail: format!("block list `{list}`"), policies: Vec::new(), ..record };
        match self.answer(record, SessionCode::Refused).await {
            refused if refused.code == SessionCode::Refused => Refused { remedy: list, ..refused },
            refused => refused,
        }
    }

    async fn by_caller(&self, state: &State, code: SessionCode) -> Refused {
        let record = self.record(state, code.as_str(), None);
        if code == SessionCode::ClosedByAdmin {
            return self.answer(record, SessionCode::NotHeld).await;
        }
        // Whatever is wrong with the caller, the remedy is to log in again.
        self.answer(record, SessionCode::Reauthenticate).await
    }

    async fn by_login(&self, state: &State, needed: &StepUp) -> Refused {
        let (code, is_stronger) = (SessionCode::Reauthenticate, *needed != StepUp::default());
        let remedy = if is_stronger { how_to_log_in(needed) } else { String::new() };
        let detail = if is_stronger { format!("needs `{remedy}`") } else { String::new() };
        match self.answer(Denied { detail, ..self.record(state, code.as_str(), None) }, code).await {
            refused if refused.code == code => Refused { remedy, ..refused },
            refused => refused,
        }
    }

    async fn by_posture(&self, state: &State, lacking: Lacking) -> Refused {
        let record = self.record(state, SessionCode::Posture.as_str(), Some(&lacking.verdict));
        let refused = self
            .answer(Denied { detail: lacking.detail, policies: lacking.denied_by, ..record }, SessionCode::Posture)
            .await;
        match refused.code {
            SessionCode::Posture => Refused { remedy: lacking.remedy, ..refused },
            _ => refused,
        }
    }

    async fn by_approval(&self, state: &State, unapproved: Unapproved) -> Refused {
        let record = self.record(state, SessionCode::Approval.as_str(), Some(&unapproved.verdict));
        let remedy = approval::remedy(state, self.caller, unapproved.segment, &record.host);
        match self.answer(Denied { policies: Vec::new(), ..record }, SessionCode::Approval).await {
            refused if refused.code == SessionCode::Approval => Refused { remedy, ..refused },
            refused => refused,
        }
    }

    async fn unavailable(&self, state: &State, verdict: &Verdict) -> Refused {
        let record = self.record(state, REASON_UNAVAILABLE, Some(verdict));
        self.answer(record, SessionCode::Unavailable).await
    }

    fn record(&self, state: &State, reason: &str, verdict: Option<&Verdict>) -> Denied {
        let decided_ms = verdict.map_or_else(|| self.edge.ground.now_ms(), |verdict| verdict.at_ms);
        let transport = Transport::try_from(self.open.transport as i32).map_or("unknown", transport_name);
        let segment = verdict.and_then(|verdict| state.by_id::<Segment>(verdict.matched.first()?.segment));
        // An outage or an expired sign-in must not reveal what would have been allowed.
        let is_hidden = reason != REASON_BLOCKED
            && verdict.is_none_or(|verdict| verdict.allowed)
            && self.edge.exit_segments(state, self.caller).iter().any(|it| it.hide_destinations);
        let host = if is_hidden { HIDDEN_HOST } else { &self.open.host };
        Denied {
            denial: self.name(),
            party: self.caller.party(state),
            host: Host::parse(host).map_or_else(|_| clipped(host), |host| host.to_string()),
            port: u16::try_from(self.open.port).unwrap_or(0),
            transport: transport.to_owned(),
            reason: reason.to_owned(),
            detail: String::new(),
            segment: segment.as_ref().map(|segment| segment.id().to_string()).unwrap_or_default(),
            segment_name: verdict.and_then(|v| v.matched.first()).map(|m| m.name.clone()).unwrap_or_default(),
            segment_group: segment.map(|segment| group_of(state, &segment)).unwrap_or_default(),
            policies: verdict.map(policies_of).unwrap_or_default(),
            position: state.position(),
            revision: verdict.map_or_else(|| selvedge_domain::policy::revision(state), |v| v.revision),
            simulated: verdict.and_then(simulated),
            trace: self.trace.clone(),
            decided_ms,
            inputs: self.edge.inputs(state, self.caller, program_of(self.open), decided_ms),
        }
    }

    fn name(&self) -> String {
        format!("{:032x}", self.id)
    }

    /// Whether the refusal gets a record of its own, or is one of many by the same caller.
    fn turn(&self, recent: &Recent, record: &Denied) -> Turn {
        let begin = || Denials {
            denial: self.name(),
            party: record.party.clone(),
            count: 0,
            since_ms: self.edge.ground.now_ms(),
            targets: Vec::new(),
        };
        let target = format!("{}:{}", record.host, record.port);
        recent.take(self.caller.counted_as(), &target, self.begun, begin)
    }

    async fn answer(&self, record: Denied, code: SessionCode) -> Refused {
        tracing::debug!(host = record.host, port = record.port, reason = record.reason, "session refused");
        let mut denial = self.name();
        let recorded = match self.turn(&self.edge.denials, &record) {
            Turn::Own => self.edge.audit.append_durable(&Record::SessionDenied(Box::new(record))).await,
            Turn::First(more) => self.edge.audit.append_durable(&Record::SessionDenials(more)).await,
            Turn::Counted(shared) => {
                denial = shared;
                Ok(())
            }
        };
        tokio::time::sleep_until((self.begun + REFUSAL_FLOOR).into()).await;
        match recorded {
            Ok(()) => Refused { denial, ..Refused::caller(code) },
            // A refusal that cannot be recorded is not explained either.
            Err(_) => Refused::elsewhere(),
        }
    }
}

fn group_of(state: &State, segment: &Segment) -> String {
    segment.groups.iter().find_map(|id| state.by_id::<SegmentGroup>(*id)).map(|group| group.name).unwrap_or_default()
}

fn policies_of(verdict: &Verdict) -> Vec<String> {
    verdict.deciding.iter().map(|policy| policy.name.clone()).collect()
}

/// The verdict including simulated policies, if it differs.
fn simulated(verdict: &Verdict) -> Option<bool> {
    verdict.simulated_differs.filter(|differs| *differs).map(|_| !verdict.allowed)
}

fn candidates(choice: &Choice) -> Vec<audit::Candidate> {
    let one = |candidate: &selvedge_domain::path::Candidate| audit::Candidate {
        broker: candidate.pair.broker,
        connector: candidate.pair.connector.to_string(),
        cost_ms: candidate.cost.total_ms,
        lost: if candidate.fate == Fate::Chosen { String::new() } else { candidate.fate.to_string() },
    };
    choice.candidates.iter().map(one).collect()
}

pub(crate) fn about(edge: &Edge, session: &Session, state: &State, verdict: &Verdict, segment: &Segment) -> About {
    let mut about = About {
        party: session.caller.party(state),
        host: session.shown_host(),
        port: session.endpoint.port,
        transport: transport_name(session.endpoint.transport).to_owned(),
        segment: segment.id().to_string(),
        segment_name: segment.name.clone(),
        segment_group: group_of(state, segment),
        connector_address: String::new(),
        offline: session.offline.is_some(),
        policies: policies_of(verdict),
        connector: String::new(),
        connector_name: String::new(),
        started_ms: session.started_ms,
        trace: session.trace(),
        destination: session
            .dialled
            .get()
            .filter(|_| !segment.hide_destinations)
            .map(|it| it.host.to_string())
            .unwrap_or_default(),
    };
    if let Some(connector) = session.connector() {
        set_connector(&mut about, edge, state, connector);
    }
    about
}

impl Edge {
    /// Replaces the tickets that a caller has used.
    pub(crate) fn refill_tickets(&self, end: &End) {
        let tickets = &self.tickets;
        let window = end.ticket_window.available_permits();
        end.send_tickets(if end.speaks_for_many() {
            tickets.mint_for_gateway(end.key)
        } else {
            tickets.mint_up_to(end.key, window)
        });
    }

    /// Records a refused request if the reason is that this broker has no lease. Nothing waits for the disk: the caller
    /// should try another broker at once.
    pub(crate) fn record_no_quorum(&self, caller: &Caller, open: &Open, detail: &str) {
        if self.ground.lease_open() {
            return;
        }
        let Ok(denial) = Denial::new(self, caller, open, &trace::accept(&open.traceparent), Instant::now()) else {
            return;
        };
        let state = self.ground.state();
        let matched = endpoint_of(open)
            .and_then(|it| self.decider.indexes(&state).segments.matched(&it).first().map(|it| it.segment));
        let segment = matched.and_then(|id| state.by_id::<Segment>(id)).unwrap_or_default();
        let detail = match self.offline_left_ms(&segment, caller.principal) {
            _ if !detail.is_empty() || segment.offline_ms == 0 => detail,
            Err(why) => why.as_str(),
            Ok(_) if self.offline_connectors(&state, &segment).is_empty() => NO_OFFLINE_CONNECTOR,
            Ok(_) => detail,
        };
        let record = Denied {
            segment: segment.id.map(|id| id.to_string()).unwrap_or_default(),
            segment_name: segment.name,
            detail: detail.to_owned(),
            ..denial.record(&state, Denied::NO_QUORUM, None)
        };
        if denial.turn(&self.outage_refusals, &record) == Turn::Own {
            self.audit.note(&Record::SessionDenied(Box::new(record)));
        }
    }

    /// Records that a caller asked for a name that no segment has, unless that happens all the time.
    pub(crate) fn record_unknown(&self, state: &State, caller: &Caller, name: &str) {
        let party = caller.party(state);
        let begin = || {
            let denial = random_u128().map(|id| format!("{id:032x}")).unwrap_or_default();
            let since_ms = self.ground.now_ms();
            Denials { denial, party: party.clone(), count: 0, since_ms, targets: Vec::new() }
        };
        let record = match self.denials.take(caller.counted_as(), name, Instant::now(), begin) {
            Turn::Own => Record::NameUnknown(NameUnknown { party, host: clipped(name) }),
            Turn::First(more) => Record::SessionDenials(more),
            Turn::Counted(_) => return,
        };
        self.audit.note(&record);
    }
}
