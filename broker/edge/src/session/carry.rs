//! Carries an admitted session: dials, splices, watches its deadlines, and records its end.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::OptionFuture;
use parking_lot::Mutex;
use selvedge_broker_audit::{About, Appended, Record, SessionClose, SessionOpen, Setup};
use selvedge_broker_core::routing::Fault;
use selvedge_domain::path::{BetterBroker, Choice, Pair};
use selvedge_domain::rows::{Connector, Gateway, Segment};
use selvedge_domain::{Id, State};
use selvedge_proto::clock::boot_ms;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Leg, Open, Opened};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::{Kind, SpiffeId};
use selvedge_proto::seldom::seldom;
use tokio::net::TcpStream;
use tracing::Instrument as _;

use super::attempts::Attempts;
use super::move_queue::Turn;
use super::opens::Denial;
use super::voucher::Voucher;
use super::{checks, dial, ending, keep, moves, on_spare, silence};
use crate::limits::OPEN_TIMEOUT;
use crate::registry::ends::End;
use crate::registry::sessions::{Entered, Session, next_look};
use crate::registry::spares::Spare;
use crate::registry::tickets::{Awaited, Hop};
use crate::splice::{self, Closed, Flow, Gate as _, Why};
use crate::told::Refused;
use crate::{Edge, metrics, told};

/// The client of a resumable session sends something at least twice within this time.
const KEEPALIVES_MISSED: Duration = Duration::from_secs(45);
/// When to ask again if the connector or its broker is busy. Each attempt costs a decision and two records.
const BUSY_PATH_RETRY_MS: u64 = 250;
/// How often to record what a long session has transferred.
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// How a session ended.
enum Ended {
    /// The session was carried.
    Carried(Closed),
    /// The session never began.
    Failed(SessionCode),
}

/// An admitted session, with everything needed to carry it.
pub(crate) struct Admitted {
    pub(crate) entered: Entered,
    pub(crate) hop: ClientHop,
    pub(crate) choice: Choice,
    pub(crate) has_healthy_second: bool,
    pub(crate) segment: Segment,
    pub(crate) about: About,
    pub(crate) record: Decision,
    pub(crate) begun: Instant,
    /// When it left the queue of admission control.
    pub(crate) dequeued: Instant,
    pub(crate) turn: Option<Turn>,
}

pub(crate) enum ClientHop {
    New(Awaited),
    Spare(Box<Spare>),
}

/// The record of an admission.
pub(crate) enum Decision {
    Recorded(Appended, Box<SessionOpen>),
    /// Recorded once the connector has agreed.
    ToMove(Box<SessionOpen>),
}

/// Runs an admitted session to its end, or until it has left this broker. Steps that are soon over are boxed, so that an
/// idle session does not keep their memory.
pub(crate) async fn carry(edge: &Arc<Edge>, end: &Arc<End>, open: &Open, admitted: Box<Admitted>) {
    // The braces free the box now, instead of at the end of the session.
    let Admitted { entered, hop, choice, has_healthy_second, segment, about, record, begun, dequeued, turn } =
        *{ admitted };
    let session = entered.session.clone();

    let pairs: Vec<Pair> = choice.chosen.into_iter().chain(choice.second).collect();
    let better = choice.better_broker;
    drop(choice);
    let phases = Phases::begin(begun);
    let about = Mutex::new(about);
    let opening = Opening {
        edge,
        end,
        open,
        session: &session,
        segment: &segment,
        better,
        begun,
        dequeued,
        about,
        phases,
        turn: Mutex::new(turn),
        has_healthy_second,
        attempts: Mutex::default(),
    };
    let mut is_recorded = false;
    let (ended, joined) = match hop {
        ClientHop::New(mut hop) => (opening.run(&pairs, &mut hop, record, &mut is_recorded).await, begun),
        ClientHop::Spare(spare) => {
            let joined = spare.joined;
            (opening.run_on_spare(&pairs, spare, record).await, joined)
        }
    };
    opening.turn.lock().take();
    opening.attempts.lock().take();
    session.permit.lock().take();
    match ended {
        Ended::Carried(closed) if session.leg.is_resumable() => {
            let ticket = session.ticket.lock().take();
            if let Some((hops, ticket)) = closed.released.zip(ticket) {
                edge.keep_spare(end, &session, (open.hop, ticket), *hops, joined);
            }
            let setup = opening.phases.setup();
            return Box::pin(keep::finish(edge, entered, opening.about.into_inner(), setup)).await;
        }
        Ended::Failed(_) if on_spare::may_resume(open, &session) => {
            end.refuse(open, Refused { forwarded: true, ..Refused::caller(SessionCode::NoSpare) });
            let setup = opening.phases.setup();
            return Box::pin(keep::finish(edge, entered, opening.about.into_inner(), setup)).await;
        }
        Ended::Failed(code) if session.leg.resumes.is_some() => {
            // Only a caller whom the connector has recognised can lose the session here.
            let ends = |code: &SessionCode| {
                session.leg.is_resumable()
                    && ![SessionCode::Drained, SessionCode::LeaseOver, SessionCode::PeerGone].contains(code)
            };
            session.cut_code().filter(ends).into_iter().for_each(|code| drop(keep::end_for_good(edge, &session, code)));
            drop(entered);
            if is_recorded {
                keep::record_traffic(edge, &session, opening.about.into_inner(), true);
            }
            return end.refuse(open, Refused::caller(moves::refusal(code)));
        }
        _ => {}
    }
    if let (Some(code), Some(connector)) = (session.cut_code(), session.connector()) {
        dial::abandon(edge, &session, connector, code);
    }
    let why = match &ended {
        Ended::Carried(closed) => {
            let ending = ending::of(edge, &session, closed, opening.timeouts_ms()).await;
            ending.tell(edge, end, &session);
            ending.why
        }
        Ended::Failed(code) => session.cut_code().unwrap_or(*code).as_str(),
    };
    let (about, setup) = (opening.about.into_inner(), opening.phases.setup());
    // Before its end is recorded, the session leaves the indexes and releases those who wait for the cut.
    let forwarded = open.on_spare && session.carried.load(Ordering::Acquire);
    let mut entered = (forwarded && !session.cut.is_cancelled()).then_some(entered);
    if let Ended::Failed(code) = ended {
        tracing::Span::current().record("code", code.as_str());
        let denial = Denial::new(edge, &session.caller, open, &open.traceparent, dequeued).ok();
        let state = edge.ground.state();
        let refused = match (denial, session.denied_address.get(), session.blocked_by.get()) {
            (Some(denial), Some(denied), _) => Box::pin(denial.by_address(&state, denied)).await,
            (Some(denial), _, Some(list)) => Box::pin(denial.by_block_list(&state, list)).await,
            _ if open.on_spare && may_help_to_retry(code, pairs.len() > 1) => Refused::caller(SessionCode::NoSpare),
            _ if code == SessionCode::Busy => Refused { retry_after_ms: BUSY_PATH_RETRY_MS, ..Refused::busy() },
            _ => Refused::caller(code),
        };
        drop(state);
        end.refuse(open, Refused { forwarded, ..refused });
        if forwarded && Box::pin(on_spare::recall(edge, &session, entered.take(), code)).await {
            return keep::record_traffic(edge, &session, about, true);
        }
    }
    drop(entered);
    let closed = SessionClose {
        session: session.name(),
        position: session.cut_by.get().copied(),
        about: Some(about),
        why: why.to_owned(),
        detail: session.lacking().map(|(detail, _)| detail.clone()).unwrap_or_default(),
        up_bytes: session.counters.up_bytes(),
        down_bytes: session.counters.down_bytes(),
        duration_ms: session.started.elapsed().as_millis() as u64,
        setup,
    };
    tracing::debug!(why, up = closed.up_bytes, down = closed.down_bytes, "session ended");
    edge.audit.note(&Record::SessionClose(Box::new(closed)));
}

/// Returns true if what has failed on a spare hop might work on a new one through this broker.
fn may_help_to_retry(code: SessionCode, has_second_choice: bool) -> bool {
    match code {
        SessionCode::Refused | SessionCode::Stale | SessionCode::BrokerDraining => false,
        SessionCode::HopTimeout | SessionCode::Unavailable => true,
        _ => has_second_choice,
    }
}

/// Measures the phases of opening a session.
struct Phases(Mutex<(Instant, Setup)>);

impl Phases {
    /// The first phase, the decision, is over.
    fn begin(begun: Instant) -> Self {
        let decide_us = Some(begun.elapsed().as_micros() as u64);
        Self(Mutex::new((Instant::now(), Setup { decide_us, ..Setup::default() })))
    }

    /// Ends a phase, whose field `field` selects. The next one begins now.
    fn end(&self, field: impl FnOnce(&mut Setup) -> &mut Option<u64>) {
        let mut inner = self.0.lock();
        let (since, setup) = &mut *inner;
        *field(setup) = Some(since.elapsed().as_micros() as u64);
        *since = Instant::now();
    }

    fn setup(&self) -> Setup {
        self.0.lock().1
    }
}

struct Opening<'a> {
    edge: &'a Arc<Edge>,
    end: &'a Arc<End>,
    open: &'a Open,
    session: &'a Arc<Session>,
    segment: &'a Segment,
    better: Option<BetterBroker>,
    begun: Instant,
    dequeued: Instant,
    /// For records.
    about: Mutex<About>,
    phases: Phases,
    turn: Mutex<Option<Turn>>,
    has_healthy_second: bool,
    attempts: Mutex<Option<Box<Attempts<'a>>>>,
}

impl Opening<'_> {
    async fn run(&self, pairs: &[Pair], client: &mut Awaited, record: Decision, is_recorded: &mut bool) -> Ended {
        let (edge, session) = (self.edge, self.session);
        let (mut durable, mut to_move) = match record {
            Decision::Recorded(record, decision) => {
                *self.attempts.lock() = (pairs.len() > 1).then(|| Attempts::begin(edge, session, decision));
                (Some(selvedge_proto::spawn(record.durable())), None)
            }
            Decision::ToMove(decision) => (None, Some(decision)),
        };
        let mut waiting: Option<Hop> = None;
        let mut last = SessionCode::Unavailable;
        for (nth, pair) in pairs.iter().enumerate() {
            if nth > 0 {
                metrics::second_choice();
                edge.sessions.set_connector(session, pair.connector);
                set_connector(&mut self.about.lock(), edge, &edge.ground.state(), pair.connector);
            }
            // Without another connector to try, or if many sessions move, giving up early would only add the clients' retries.
            let is_last = (nth > 0 || !self.has_healthy_second) && session.leg.resumes.is_none();
            let is_patient = is_last || self.turn.lock().is_some();
            let asked = Instant::now();
            let dialed = Box::pin(dial::dial(
                edge,
                session,
                self.segment,
                pair.connector,
                self.leg(pair.connector),
                self.open.hop,
                is_patient,
            ))
            .instrument(tracing::debug_span!("dial", connector = %pair.connector))
            .await;
            self.turn.lock().take();
            let (connector, taken) = match dialed {
                Ok(dialed) => dialed,
                Err(code) => {
                    last = code;
                    if session.cut.is_cancelled() {
                        break;
                    }
                    self.attempt(|it| it.refused(pair.connector, code));
                    continue;
                }
            };
            self.phases.end(|setup| &mut setup.connector_us);
            if nth > 0 {
                let about = self.about.lock().clone();
                let rerouted = self.attempt(|it| edge.audit.append(&it.rerouted(about, last, asked.elapsed())));
                let Some(Ok(record)) = rerouted else {
                    last = SessionCode::Stale;
                    dial::abandon(edge, session, pair.connector, last);
                    break;
                };
                let opened = durable.take();
                durable = Some(selvedge_proto::spawn(async move {
                    if let Some(opened) = opened
                        && let Ok(Err(error)) = opened.await
                    {
                        return Err(error);
                    }
                    record.durable().await
                }));
            }
            if let (Some(decision), Some(resume), Some(taken)) = (to_move.take(), &session.leg.resumes, taken) {
                session.count((taken.up_bytes, taken.down_bytes));
                let Some(record) = moves::record(edge, &edge.ground.state(), *decision, resume, taken) else {
                    return Ended::Failed(SessionCode::Stale);
                };
                (durable, *is_recorded) = (Some(selvedge_proto::spawn(record.durable())), true);
            }
            if waiting.is_none() {
                let left = OPEN_TIMEOUT.saturating_sub(self.dequeued.elapsed());
                waiting = tokio::time::timeout(left, client.hop()).await.ok().flatten();
            }
            let Some(hop) = waiting.take() else {
                last = SessionCode::HopTimeout;
                dial::abandon(edge, session, pair.connector, last);
                break;
            };
            self.phases.end(|setup| &mut setup.client_us);
            // The record must be durable before the first byte; its sync had the whole dial to finish.
            if let Some(durable) = durable.take()
                && !matches!(durable.await, Ok(Ok(())))
            {
                last = SessionCode::Stale;
                dial::abandon(edge, session, pair.connector, last);
                break;
            }
            if session.cut.is_cancelled()
                || !session.offline.as_ref().map_or_else(|| edge.ground.lease_open(), |gate| gate.open())
            {
                last = if session.cut.is_cancelled() { SessionCode::Refused } else { SessionCode::Stale };
                dial::abandon(edge, session, pair.connector, last);
                break;
            }
            // Otherwise its early answer would make the client take it for alive.
            if connector.has_ended() {
                last = SessionCode::Unavailable;
                dial::abandon(edge, session, pair.connector, last);
                waiting = Some(hop);
                continue;
            }
            let Hop { stream, mut raw, .. } = hop;
            let hops = [stream, connector.stream];
            drop(connector.raw);
            match self.stitch(hops, &mut raw, pair.connector).await {
                (closed, true) => return Ended::Carried(closed),
                // The client has not been told about this connector yet, so another one can be tried.
                (Closed { client, why, .. }, false) => {
                    tracing::info!(
                        session = session.name(), connector = %pair.connector, why = why.as_str(),
                        "a connector failed before its first byte"
                    );
                    if why == Why::NoAnswer {
                        self.attempt(|it| it.failed(pair.connector, Fault::Hop));
                    }
                    last = match why {
                        Why::ClientFailed | Why::Ended => SessionCode::PeerGone,
                        _ => session.reported().unwrap_or(SessionCode::Unavailable),
                    };
                    dial::abandon(edge, session, pair.connector, last);
                    waiting = client.map(|stream| Hop { stream, hello_len: raw.len(), raw });
                    if waiting.is_none() {
                        break;
                    }
                }
            }
        }
        self.failed(last)
    }

    async fn run_on_spare(&self, pairs: &[Pair], spare: Box<Spare>, record: Decision) -> Ended {
        let id = pairs[0].connector;
        let (Decision::Recorded(record, _), Some(leg)) = (record, self.leg(id)) else {
            return Ended::Failed(SessionCode::Internal);
        };
        metrics::spare_used();
        let is_patient = self.open.sends_early || !self.has_healthy_second;
        let dialed = on_spare::dial(self.edge, self.session, self.segment, (&spare, leg), record, is_patient);
        let code = match Box::pin(dialed).instrument(tracing::debug_span!("dial", connector = %id)).await {
            Ok(()) => {
                self.phases.end(|setup| &mut setup.connector_us);
                self.phases.end(|setup| &mut setup.client_us);
                match self.stitch(spare.hops, &mut Bytes::new(), id).await {
                    (closed, true) => return Ended::Carried(closed),
                    (_, false) => SessionCode::HopTimeout,
                }
            }
            Err(code) => {
                spare.hops.iter().for_each(splice::reset);
                code
            }
        };
        if !self.session.carried.load(Ordering::Acquire) {
            dial::abandon(self.edge, self.session, id, code);
        }
        self.failed(code)
    }

    /// `None` unless a new session with a second choice is still opening.
    fn attempt<T>(&self, note: impl FnOnce(&mut Attempts<'_>) -> T) -> Option<T> {
        self.attempts.lock().as_deref_mut().map(note)
    }

    fn failed(&self, code: SessionCode) -> Ended {
        Ended::Failed(match self.session.cut_code() {
            // Another broker will take the session.
            Some(SessionCode::Drained) => SessionCode::BrokerDraining,
            Some(SessionCode::LeaseOver | SessionCode::PeerGone) => SessionCode::Stale,
            Some(_) => SessionCode::Refused,
            None => code,
        })
    }

    /// What lets the session outlive this hop, if its client and its segment want that.
    fn leg(&self, connector: Id) -> Option<Leg> {
        let (session, resumes) = (self.session, self.session.leg.resumes.is_some());
        // A session that exists stays resumable until it has lost its hop.
        let hold_ms = self.segment.hold_ms().max(resumes.into());
        if !self.open.resumable || hold_ms == 0 {
            return None;
        }
        let (caller, about, program) = (session.caller.clone(), self.about.lock().clone(), session.program.clone());
        let voucher = Voucher {
            caller,
            about,
            hidden_host: session.is_hidden.load(Ordering::Relaxed).then(|| session.endpoint.host.to_string()),
            program,
            traceparent: session.traceparent.clone(),
            hold_ms,
            region: self.edge.region.clone(),
        };
        let voucher =
            voucher.seal(&self.edge.ground.state(), (session.id, session.leg.id, connector)).unwrap_or_default();
        Some(Leg { id: session.leg.id, resumes, hold_ms, binding: session.caller.binding(session.started_ms), voucher })
    }

    /// Tells the client which connector it is connected to.
    fn opened(&self, connector: Id) {
        self.attempts.lock().take().inspect(|attempts| attempts.succeeded(connector));
        self.session.permit.lock().take();
        let Ok(connector) = SpiffeId::new(self.edge.anchors.trust_domain(), Kind::Connector, &connector.to_string())
        else {
            return;
        };
        let state = self.edge.ground.state();
        self.phases.end(|setup| &mut setup.answer_us);
        let _ = self.session.setup.set(self.phases.setup());
        let better = self.better.and_then(|better| state.broker(better.node));
        if self.session.leg.resumes.is_none() {
            metrics::opened(self.begun.elapsed());
            metrics::open("opened");
        }
        self.end.send(Out::Opened(Opened {
            request: self.open.request,
            session: self.session.id.to_be_bytes().to_vec(),
            connector: connector.to_string(),
            better: better.map(|broker| told::broker(&state, broker)),
            hold_ms: self.session.leg.hold_ms.load(Ordering::Relaxed),
            started_ms: self.session.started_ms,
            offline: self.session.offline.is_some(),
        }));
    }

    /// Forwards bytes until the session ends, and checks the session whenever one of its deadlines passes. The client
    /// is told of the connector only when that connector answers, so a second choice contradicts nothing; returns
    /// whether the client was told. `hello` is forwarded first, and kept for a second choice until then.
    async fn stitch(&self, [client, connector]: [TcpStream; 2], hello: &mut Bytes, id: Id) -> (Closed, bool) {
        let (edge, session) = (self.edge, self.session);
        let mut told = false;
        session.carried.store(true, Ordering::Release);
        silence::wake_for(edge, session);
        // A proxy or load balancer answers probes for a client that is gone. Only the client's own keepalives tell.
        let is_indirect = self.end.is_behind_proxy.load(Ordering::Relaxed)
            || client.peer_addr().is_ok_and(|peer| peer.ip().to_canonical() != session.caller.source.to_canonical());
        let flow = Flow {
            client_quiet_max: (is_indirect && session.leg.is_resumable()).then_some(KEEPALIVES_MISSED),
            client,
            connector,
            preface: hello.clone(),
            gate: match &session.offline {
                Some(gate) => gate.clone(),
                None => edge.gate.clone(),
            },
            counters: session.counters.clone(),
            cut: session.let_go.clone(),
            doubt: session.doubt.clone(),
            release: session.release.clone(),
            answer_within: Some(dial::READY_TIMEOUT),
        };
        let run = edge.relay.run(flow);
        tokio::pin!(run);
        let mut watching = std::pin::pin!(seldom(self.watch_deadlines()));
        let must_answer = self.attempt(|it| it.check_hello(hello)) == Some(true);
        let mut overdue = must_answer.then(|| {
            Box::pin(async {
                tokio::time::sleep(dial::CONFIRM_TIMEOUT).await;
                let _late = edge.routing.note_late(id);
                std::future::pending::<()>().await;
            })
        });
        loop {
            tokio::select! {
                biased;
                closed = &mut run => {
                    // The connector may have answered and closed between two polls.
                    if !told && session.counters.answered() {
                        self.opened(id);
                        told = true;
                    }
                    return (closed, told);
                }
                // Needs no waker: the counter changes only while `run` is polled, just above.
                () = poll_fn(|_| if session.counters.answered() { Poll::Ready(()) } else { Poll::Pending }), if !told => {
                    *hello = Bytes::new();
                    overdue = None;
                    self.opened(id);
                    told = true;
                }
                Some(()) = OptionFuture::from(overdue.as_mut()) => {}
                never = &mut watching => match never {},
            }
        }
    }

    /// Checks the session whenever one of its deadlines passes, and records its traffic.
    async fn watch_deadlines(&self) -> std::convert::Infallible {
        let (edge, session) = (self.edge, self.session);
        let carried_ms = boot_ms();
        let mut traffic = tokio::time::interval_at(tokio::time::Instant::now() + TRAFFIC_INTERVAL, TRAFFIC_INTERVAL);
        let mut recorded = (0, 0);
        let mut informing = std::pin::pin!(self.inform_connector());
        // Admission has left a notification, which would only repeat the first round.
        session.good_until_moved.notified().now_or_never();
        loop {
            let quiet =
                Duration::from_millis(boot_ms().saturating_sub(session.counters.active_at_ms().max(carried_ms)));
            let verdict_left_ms = session.good_until_ms.load(Ordering::Relaxed).saturating_sub(edge.ground.now_ms());
            let age = session.started.elapsed();
            let (idle_ms, absolute_ms) = self.own_timeouts_ms();
            let look = next_look(age, quiet, idle_ms, absolute_ms, verdict_left_ms);
            tokio::select! {
                biased;
                () = session.good_until_moved.notified() => {}
                _ = traffic.tick(), if !session.leg.is_resumable() => self.record_traffic(session.bytes(), &mut recorded),
                never = &mut informing => match never {},
                () = tokio::time::sleep(look), if !session.cut.is_cancelled() => self.look(carried_ms),
            }
        }
    }

    /// Tells the connector of a resumable session when its timeouts change, and asks it for the traffic, because only it can tell
    /// payload from keepalives.
    async fn inform_connector(&self) -> std::convert::Infallible {
        let (edge, session) = (self.edge, self.session);
        if !session.leg.is_resumable() {
            std::future::pending::<()>().await;
        }
        let mut told = (self.segment.idle_ms, self.segment.absolute_ms, self.segment.hold_ms());
        let (mut recorded, mut due) = (session.leg.payload(), tokio::time::Instant::now() + TRAFFIC_INTERVAL);
        loop {
            let is_due = tokio::time::timeout_at(due, session.leg.judged.notified()).await.is_err();
            let timeouts = checks::timeouts_ms(edge, session);
            while (is_due || timeouts != told) && Box::pin(checks::ask(edge, session)).await.is_none() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            told = timeouts;
            if is_due {
                due = tokio::time::Instant::now() + TRAFFIC_INTERVAL;
                self.record_traffic(session.leg.payload(), &mut recorded);
            }
        }
    }

    /// Records what the session has transferred, if that changed.
    fn record_traffic(&self, bytes: (u64, u64), recorded: &mut (u64, u64)) {
        if std::mem::replace(recorded, bytes) != bytes {
            keep::record_traffic(self.edge, self.session, self.about.lock().clone(), false);
        }
    }

    /// The timeouts that this broker enforces: it cannot see whether a resumable session is idle.
    fn own_timeouts_ms(&self) -> (u64, u64) {
        let (idle_ms, absolute_ms) = self.timeouts_ms();
        (if self.session.leg.is_resumable() { 0 } else { idle_ms }, absolute_ms)
    }

    /// The idle and absolute timeouts, from the segment's current row.
    fn timeouts_ms(&self) -> (u64, u64) {
        let segment = self.session.segment().unwrap_or(self.segment.id());
        let now = self.edge.ground.state().by_id::<Segment>(segment);
        now.as_ref().map_or((self.segment.idle_ms, self.segment.absolute_ms), |now| (now.idle_ms, now.absolute_ms))
    }

    fn look(&self, carried_ms: u64) {
        let (edge, session, (idle_ms, absolute_ms)) = (self.edge, self.session, self.own_timeouts_ms());
        let quiet_ms = boot_ms().saturating_sub(session.counters.active_at_ms().max(carried_ms));
        let age_ms = session.started.elapsed().as_millis() as u64;
        let over = |limit_ms: u64, passed_ms: u64| limit_ms > 0 && passed_ms >= limit_ms;
        if over(absolute_ms, age_ms) || over(idle_ms, quiet_ms) {
            session.cut_for(SessionCode::Expired);
        } else if session.good_until_ms.load(Ordering::Relaxed) <= edge.ground.now_ms() {
            edge.judge_again(session, &edge.ground.state(), true);
        }
    }
}

/// Notes which connector a session uses, or which gateway it leaves from.
pub(crate) fn set_connector(about: &mut About, edge: &Edge, state: &State, connector: Id) {
    let here = edge.ends.connector(connector).and_then(|end| Some(end.machine.get()?.address.clone()));
    about.connector_address = here.or_else(|| edge.routing.address_elsewhere(connector)).unwrap_or_default();
    about.connector = connector.to_string();
    let name = state.by_id::<Connector>(connector).map(|row| row.name);
    about.connector_name = name.or_else(|| state.by_id::<Gateway>(connector).map(|row| row.name)).unwrap_or_default();
}
