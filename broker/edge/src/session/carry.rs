//! Carries an admitted session: dials, splices, watches its deadlines, and records its end.

use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_audit::{About, Appended, Record, SessionClose, SessionTraffic, Setup};
use selvedge_domain::path::{BetterBroker, Choice, Pair};
use selvedge_domain::rows::{Connector, Gateway, Segment};
use selvedge_domain::{Id, State};
use selvedge_proto::clock::boot_ms;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Open, Opened};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::{Kind, SpiffeId};
use socket2::SockRef;
use tokio::net::TcpStream;
use tracing::Instrument as _;

use super::opens::Denial;
use super::{dial, ending};
use crate::limits::OPEN_TIMEOUT;
use crate::registry::ends::End;
use crate::registry::sessions::{Entered, Session, next_look};
use crate::registry::tickets::{Awaited, Hop};
use crate::splice::{Closed, Flow, Why};
use crate::told::Refused;
use crate::{Edge, metrics, told};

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
    pub(crate) hop: Awaited,
    pub(crate) choice: Choice,
    pub(crate) segment: Segment,
    pub(crate) about: About,
    pub(crate) record: Appended,
    pub(crate) begun: Instant,
}

/// Runs an admitted session to its end.
pub(crate) async fn carry(edge: &Arc<Edge>, end: &Arc<End>, open: &Open, admitted: Admitted) {
    let Admitted { entered, mut hop, choice, segment, about, record, begun } = admitted;
    let session = entered.session.clone();
    let durable = tokio::spawn(record.durable());
    let pairs: Vec<Pair> = choice.chosen.into_iter().chain(choice.second).collect();
    let better = choice.better_broker;
    let phases = Phases::begin(begun);
    let about = Mutex::new(about);
    let opening = Opening { edge, end, open, session: &session, segment: &segment, better, begun, about, phases };
    let ended = opening.run(&pairs, &mut hop, durable).await;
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
    drop(entered);
    if let Ended::Failed(code) = ended {
        tracing::Span::current().record("code", code.as_str());
        let denial = Denial::new(edge, &session.caller, open, &open.traceparent, begun).ok();
        let refused = match denial.zip(session.denied_address.get()) {
            Some((denial, denied)) => denial.by_address(&edge.ground.state(), denied).await,
            None => Refused::caller(code),
        };
        end.refuse(open, refused);
    }
    let closed = SessionClose {
        session: session.name(),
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
    /// For records.
    about: Mutex<About>,
    phases: Phases,
}

impl Opening<'_> {
    async fn run(
        &self,
        pairs: &[Pair],
        client: &mut Awaited,
        durable: tokio::task::JoinHandle<Result<(), selvedge_broker_audit::Error>>,
    ) -> Ended {
        let (edge, session) = (self.edge, self.session);
        let mut durable = Some(durable);
        let mut waiting: Option<Hop> = None;
        let mut last = SessionCode::Unavailable;
        for (nth, pair) in pairs.iter().enumerate() {
            if nth > 0 {
                metrics::second_choice();
                edge.sessions.set_connector(session, pair.connector);
                set_connector(&mut self.about.lock(), edge, &edge.ground.state(), pair.connector);
            }
            let dialed = dial::dial(edge, session, self.segment, pair.connector)
                .instrument(tracing::debug_span!("dial", connector = %pair.connector))
                .await;
            let connector = match dialed {
                Ok(hop) => hop,
                Err(code) => {
                    last = code;
                    if session.cut.is_cancelled() {
                        break;
                    }
                    continue;
                }
            };
            self.phases.end(|setup| &mut setup.connector_us);
            if waiting.is_none() {
                let left = OPEN_TIMEOUT.saturating_sub(self.begun.elapsed());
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
            if session.cut.is_cancelled() || !edge.ground.lease_open() {
                last = if session.cut.is_cancelled() { SessionCode::Refused } else { SessionCode::Stale };
                dial::abandon(edge, session, pair.connector, last);
                break;
            }
            let raw = hop.raw.clone();
            match self.stitch(hop, connector, pair.connector).await {
                (closed, true) => return Ended::Carried(closed),
                // The client has not been told about this connector yet, so another one can be tried.
                (Closed { client, why, .. }, false) => {
                    tracing::info!(
                        connector = %pair.connector, why = why.as_str(),
                        "a connector failed before its first byte"
                    );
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
        match session.cut_code() {
            // Another broker will take the session.
            Some(SessionCode::Drained) => last = SessionCode::BrokerDraining,
            Some(_) => last = SessionCode::Refused,
            None => {}
        }
        Ended::Failed(last)
    }

    /// Tells the client which connector it is connected to.
    fn opened(&self, connector: Id) {
        let Ok(connector) = SpiffeId::new(self.edge.anchors.trust_domain(), Kind::Connector, &connector.to_string())
        else {
            return;
        };
        let state = self.edge.ground.state();
        self.phases.end(|setup| &mut setup.answer_us);
        let _ = self.session.setup.set(self.phases.setup());
        let better = self.better.and_then(|better| state.broker(better.node));
        metrics::opened(self.begun.elapsed());
        metrics::open("opened");
        self.end.send(Out::Opened(Opened {
            request: self.open.request,
            session: self.session.id.to_be_bytes().to_vec(),
            connector: connector.to_string(),
            better: better.map(|broker| told::broker(&state, broker)),
        }));
    }

    /// Forwards bytes until the session ends, and checks the session whenever one of its deadlines passes. The client
    /// is told of the connector only when that connector answers, so a second choice contradicts nothing; returns
    /// whether the client was told.
    async fn stitch(&self, client: Hop, connector: Hop, id: Id) -> (Closed, bool) {
        let (edge, session) = (self.edge, self.session);
        let answer = first_answer(&connector.stream);
        tokio::pin!(answer);
        let (mut answered, mut told) = (false, false);
        session.carried.store(true, Ordering::Release);
        let flow = Flow {
            client: client.stream,
            connector: connector.stream,
            preface: client.raw,
            gate: edge.gate.clone(),
            counters: session.counters.clone(),
            cut: session.cut.clone(),
            doubt: session.doubt.clone(),
            answer_within: Some(dial::READY_TIMEOUT),
        };
        let carried_ms = boot_ms();
        let run = edge.relay.run(flow);
        tokio::pin!(run);
        let mut traffic = tokio::time::interval_at(tokio::time::Instant::now() + TRAFFIC_INTERVAL, TRAFFIC_INTERVAL);
        let mut recorded = (0, 0);
        loop {
            let quiet =
                Duration::from_millis(boot_ms().saturating_sub(session.counters.active_at_ms().max(carried_ms)));
            let verdict_left_ms = session.good_until_ms.load(Ordering::Relaxed).saturating_sub(edge.ground.now_ms());
            let age = session.started.elapsed();
            let (idle_ms, absolute_ms) = self.timeouts_ms();
            let look = next_look(age, quiet, idle_ms, absolute_ms, verdict_left_ms);
            tokio::select! {
                biased;
                answers = &mut answer, if !answered => {
                    answered = true;
                    if answers {
                        self.opened(id);
                        told = true;
                    }
                }
                closed = &mut run => {
                    // The connector may have answered and closed between two polls.
                    if !told && session.counters.answered() {
                        self.opened(id);
                        told = true;
                    }
                    return (closed, told);
                }
                () = session.good_until_moved.notified() => {}
                _ = traffic.tick() => self.record_traffic(&mut recorded),
                () = tokio::time::sleep(look), if !session.cut.is_cancelled() => self.look(carried_ms),
            }
        }
    }

    /// Records what the session has transferred, if that changed.
    fn record_traffic(&self, recorded: &mut (u64, u64)) {
        let session = self.session;
        let (up_bytes, down_bytes) = (session.counters.up_bytes(), session.counters.down_bytes());
        if std::mem::replace(recorded, (up_bytes, down_bytes)) == (up_bytes, down_bytes) {
            return;
        }
        let traffic = SessionTraffic {
            session: session.name(),
            about: self.about.lock().clone(),
            up_bytes,
            down_bytes,
            duration_ms: session.started.elapsed().as_millis() as u64,
        };
        self.edge.audit.note(&Record::SessionTraffic(Box::new(traffic)));
    }

    /// The idle and absolute timeouts, from the segment's current row.
    fn timeouts_ms(&self) -> (u64, u64) {
        let segment = self.session.segment().unwrap_or(self.segment.id());
        let now = self.edge.ground.state().by_id::<Segment>(segment);
        now.as_ref().map_or((self.segment.idle_ms, self.segment.absolute_ms), |now| (now.idle_ms, now.absolute_ms))
    }

    fn look(&self, carried_ms: u64) {
        let (edge, session, (idle_ms, absolute_ms)) = (self.edge, self.session, self.timeouts_ms());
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

/// Waits for a connector's first bytes without reading them; false if the connection ends or fails first. Returns true
/// at once if the socket cannot be duplicated: the client is then told early.
fn first_answer(connector: &TcpStream) -> impl Future<Output = bool> + use<> {
    let twin = SockRef::from(connector).try_clone().and_then(|socket| TcpStream::from_std(socket.into()));
    async move {
        let Ok(twin) = twin else { return true };
        if twin.readable().await.is_err() {
            return false;
        }
        let mut byte = [MaybeUninit::uninit()];
        match SockRef::from(&twin).peek(&mut byte) {
            Ok(len) => len > 0,
            // The relay has already read them.
            Err(error) => error.kind() == ErrorKind::WouldBlock,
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
