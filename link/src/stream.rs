//! One control stream to one broker.
//!
//! Invariants: nothing else is sent before both sides have sent `Hello`; a stream whose broker has fallen
//! silent is dropped; requests that are pending when a stream ends are cancelled.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use selvedge_proto::cause;
use selvedge_proto::control::HostRules;
use selvedge_proto::control::control_client::ControlClient;
use selvedge_proto::control::egress_answer::Way;
use selvedge_proto::control::{
    Broker, CheckSession, Cut, Dial, FromBroker, FromEnd, Hello, LeaseAsk, OpenRefused, Opened, Ping, Pong, Query,
    QueryAnswer, Renew, Renewed, SessionEnded, Targets, TicketsWanted, Trouble, VisitAnswer, from_broker, from_end,
};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::{Authorities, Kind};
use selvedge_proto::liveness::REST_MAX;
use selvedge_proto::outbound::Connected;
use selvedge_proto::{identity, tls};
use selvedge_types::limits::LEASE_MS_MAX;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};
use tracing::{info, warn};

use crate::authorities::Revision;
use crate::end::{End, Fence, PROTOCOL, Told};
use crate::pulse::{Beat, Pulse};
use crate::rejection::Rejection;
use crate::roaming::Route;
use crate::selection::{self, Failure};
use crate::{clock, trust};

/// Capacity of a stream's send queue; when it is full, senders wait or get [`Error::Busy`].
const OUTBOX: usize = 512;

/// Maximum number of pending requests per stream.
const PENDING_MAX: usize = 1024;
/// Maximum number of tickets to keep, however many a broker sends.
const TICKETS_KEPT_MAX: usize = 128;
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_secs(1);
const LEASE_ASKS_MAX: usize = 8;

/// Why a control stream could not be opened, or ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The TCP connection failed.
    #[error("cannot connect: {}", cause::describe(.0))]
    Connect(#[source] io::Error),
    /// The TLS handshake failed. The edge closes connections that it does not recognise without an answer.
    #[error("TLS handshake failed: {}", cause::describe(.0))]
    Handshake(#[source] io::Error),
    /// Timed out waiting for the broker.
    #[error("timed out waiting for the broker")]
    Silent,
    /// The broker list has an invalid host name.
    #[error("`{0}` is not a valid server name")]
    Host(String),
    /// An identity is invalid.
    #[error(transparent)]
    Identity(#[from] identity::Error),
    /// TLS setup failed.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// The HTTP/2 connection failed.
    #[error("HTTP/2 connection failed: {}", cause::describe(.0))]
    Transport(#[from] tonic::transport::Error),
    /// The broker ended the call with a status.
    #[error("request to the broker failed: {}", cause::describe(.0))]
    Status(#[source] Box<tonic::Status>),
    /// The broker violated the protocol.
    #[error("the broker violated the protocol: {0}")]
    Protocol(&'static str),
    /// The broker does not support this build's protocol version.
    #[error("the broker supports protocol versions {min} to {max}, this build supports {}: upgrade", PROTOCOL.1)]
    Upgrade {
        /// Lowest version supported.
        min: u32,
        /// Highest version supported.
        max: u32,
    },
    /// The broker's log is behind the position that an issuer has signed, or of an earlier epoch.
    #[error("the broker's state is out of date, or predates a restore")]
    Behind,
    /// Brokers turn this end's identity away.
    #[error("{}", why.explain(*kind))]
    Rejected {
        /// Kind of this end.
        kind: Kind,
        /// The reason.
        why: Rejection,
    },
    /// The stream has ended.
    #[error("the connection to the broker was closed")]
    Closed,
    /// Too many requests are pending, or the send queue is full.
    #[error("too many pending requests to the broker")]
    Busy,
    /// A renewed certificate was refused, or does not verify.
    #[error("renewal failed: {0}")]
    Renewal(String),
}

impl Error {
    /// What this means for the next attempt.
    pub(crate) fn failure(&self) -> Failure {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut};
        match self {
            Self::Connect(error) => match error.kind() {
                TimedOut | HostUnreachable | NetworkUnreachable => Failure::Unreachable,
                ConnectionRefused | ConnectionReset => Failure::Refused,
                _ => Failure::Offline,
            },
            Self::Handshake(_) => Failure::Refused,
            Self::Silent => Failure::Silent,
            Self::Rejected { .. } => Failure::Rejected,
            _ => Failure::Closed,
        }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Events that a role has to handle.
pub enum Event {
    /// The stream is connected.
    Attached,
    /// Request to open a session at this connector.
    Dial(Box<Dial>),
    /// Request to cut a session.
    Cut(Cut),
    /// Request to report on a resumable session.
    Check(CheckSession),
    /// The broker keeps a hop for another session.
    Spare(selvedge_proto::control::Spare),
    /// Request to look up DNS records at this connector.
    Query(Query),
    /// The targets that this connector should check.
    Targets(Targets),
    /// The rules of an agent, or a part of them.
    Rules(HostRules),
    /// Tickets have arrived.
    Tickets,
    /// The stream has ended.
    Detached,
}

/// Receives the events of all links.
pub(crate) type Events = mpsc::Sender<(Arc<Link>, Event)>;

/// A broker's answer to one request.
#[derive(Debug)]
pub enum Answer {
    /// The session was admitted.
    Opened(Box<Opened>),
    /// The session was refused.
    Refused(OpenRefused),
    /// The explanation that `client why` prints.
    Why(String),
    /// The applications that the user may use.
    Catalogue(selvedge_proto::control::Catalogue),
    /// `None` if the name does not exist.
    Resolved(Option<Resolved>),
    /// The name that was asked for by its number.
    Named(String),
    /// Too many questions about names.
    Busy,
    /// DNS records of a private name.
    Records(QueryAnswer),
    /// How a workload may reach the internet.
    Egress(Way),
    /// Whether a question about a public name may be passed on.
    Permitted(bool),
    /// Whether an agent's report was stored.
    Stored(bool),
    /// Who is visiting a portal, and what they may see.
    Visit(Box<VisitAnswer>),
}

/// What stands for a private name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    /// Address, made up by the brokers.
    pub address: IpAddr,
    /// Place of its IPv4 address in the pool; `None` if it has none.
    pub number: Option<u32>,
    /// The first TCP port that the caller may use.
    pub port: Option<u16>,
    /// The targets of its CNAME chain that the caller may see; the canonical name is last.
    #[serde(default)]
    pub chain: Vec<String>,
}

impl Resolved {
    /// An address about which nothing else is known.
    pub fn at(address: IpAddr) -> Self {
        Self { address, number: None, port: None, chain: Vec::new() }
    }
}

/// One attached control stream.
pub struct Link {
    /// The broker at the other end.
    pub broker: Broker,
    /// The serial of the certificate authority that certified that broker.
    pub authority: u64,
    /// The same for the certificate that this end has presented.
    pub(crate) own_authority: u64,
    /// Until when that broker's lease is known to last.
    pub fence: Arc<Fence>,
    /// Sessions can move to it.
    pub resumes: bool,
    /// Direct sessions outlive a stream that is replaced.
    pub keeps_direct: bool,
    /// How the stream leaves this network, in words; empty if directly.
    pub way: String,
    /// This end has closed the stream only to open it again.
    pub is_replaced: AtomicBool,
    /// When it was started, on this machine's boot clock.
    pub started_ms: i64,
    pub(crate) route: Route,
    /// The checkpoint in this end's `Hello`.
    shown_checkpoint: Vec<u8>,
    is_in_doubt: AtomicBool,
    is_lease_ending: AtomicBool,
    outbox: mpsc::Sender<FromEnd>,
    closed: CancellationToken,
    draining: AtomicBool,
    rtt_us: AtomicU64,
    rest_ms: AtomicU32,
    tickets: Mutex<VecDeque<Ticket>>,
    tickets_came: Notify,
    tickets_wanted: usize,
    tickets_asked: AtomicU32,
    next_request: AtomicU64,
    /// `None` once the stream has ended.
    pending: Mutex<Option<BTreeMap<u64, oneshot::Sender<Answer>>>>,
    renewal: Mutex<Option<oneshot::Sender<Renewed>>>,
}

/// The receiving half of an attached stream.
pub struct Inbound {
    messages: Streaming<FromBroker>,
    /// Keeps the connection open.
    _client: ControlClient<Channel>,
}

impl Link {
    /// Connects, attaches and exchanges `Hello`.
    pub(crate) async fn attach(
        end: &Arc<End>,
        broker: Broker,
        tickets_wanted: usize,
    ) -> Result<(Arc<Self>, Inbound), Error> {
        let own_authority = end.authority();
        let Connected { stream: (stream, rtt), way, next } = end.connect(&broker).await?;
        let authority = tls::peer_of(stream.get_ref().1)?.authority;
        let route = Route::to(next);
        let (outbox, messages) = mpsc::channel(OUTBOX);
        let way = if way.is_direct() { String::new() } else { way.to_string() };
        let local_port = stream.get_ref().0.local_addr().map_err(Error::Handshake)?.port().into();
        let hello = Hello { way: way.clone(), local_port, ..end.hello() };
        let shown_checkpoint = hello.checkpoint.clone();
        let hello = FromEnd { message: Some(from_end::Message::Hello(hello)) };
        outbox.try_send(hello).map_err(|_| Error::Closed)?;
        let attach = async {
            let mut client = open_http2(stream).await?;
            let attached = client.attach(ReceiverStream::new(messages)).await;
            let mut inbound =
                attached.map_err(|status| rejected(end, status.message()).unwrap_or(status.into()))?.into_inner();
            let first = inbound.message().await?.ok_or(Error::Closed)?;
            let hello = check_hello(first, &broker)?;
            if end.is_ahead_of(hello.position.as_ref()) {
                return Err(Error::Behind);
            }
            Ok::<_, Error>((Inbound { messages: inbound, _client: client }, hello))
        };
        let (inbound, hello) = timeout(HELLO_TIMEOUT, attach).await.map_err(|_| Error::Silent)??;
        let link = Self {
            fence: end.fence(broker.node),
            authority,
            own_authority,
            resumes: hello.features.iter().any(|it| it == selvedge_proto::feature::RESUME),
            keeps_direct: hello.features.iter().any(|it| it == selvedge_proto::feature::KEEPS_DIRECT),
            way,
            is_replaced: AtomicBool::new(false),
            started_ms: clock::boot_ms().checked_signed_diff(hello.uptime_ms).unwrap_or(i64::MIN),
            route,
            shown_checkpoint,
            is_in_doubt: AtomicBool::new(false),
            is_lease_ending: AtomicBool::new(false),
            broker,
            outbox,
            closed: CancellationToken::new(),
            draining: AtomicBool::new(false),
            rtt_us: AtomicU64::new(micros(rtt)),
            rest_ms: AtomicU32::new(0),
            tickets: Mutex::new(VecDeque::new()),
            tickets_came: Notify::new(),
            tickets_wanted,
            tickets_asked: AtomicU32::new(0),
            next_request: AtomicU64::new(1),
            pending: Mutex::new(Some(BTreeMap::new())),
            renewal: Mutex::new(None),
        };
        if end.is_compromised(authority) {
            return Err(Error::Closed);
        }
        Ok((Arc::new(link), inbound))
    }

    /// Serves the stream until it ends, and returns the reason.
    pub async fn serve(self: &Arc<Self>, end: &Arc<End>, mut inbound: Inbound, events: Option<&Events>) -> Error {
        self.tell(events, Event::Attached).await;
        self.ask_for_tickets();
        let mut emergencies = end.compromised_below.subscribe();
        let compromised = async { emergencies.wait_for(|below| self.authority < *below).await.is_ok() };
        let error = tokio::select! {
            biased;
            true = compromised => Error::Closed,
            ended = self.run(end, &mut inbound, events) => ended.err().unwrap_or(Error::Closed),
        };
        self.close();
        // Dropping the senders cancels every pending request.
        self.pending.lock().take();
        self.renewal.lock().take();
        self.tell(events, Event::Detached).await;
        error
    }

    async fn run(
        self: &Arc<Self>,
        end: &Arc<End>,
        inbound: &mut Inbound,
        events: Option<&Events>,
    ) -> Result<(), Error> {
        let mut tick = std::pin::pin!(sleep(Duration::ZERO));
        let is_connector = end.spiffe.kind() == Kind::Connector;
        let mut pulse = Pulse::new(Instant::now());
        let mut lease_asks: VecDeque<(u64, u64)> = VecDeque::new();
        let mut told_trouble = String::new();
        loop {
            let message = tokio::select! {
                            () = self.closed.cancelled() => return Ok(()),
                            () = self.needed(end), if !self.rest().is_zero() => {
                                pulse.wake(Instant::now());
                                let soon = tick.deadline().min((Instant::now() + TICK).into());
                                tick.as_mut().reset(soon);
                                if !is_connector {
                                    end.woken.notify_one();
                                }
                                continue;
                            }
                            () = &mut tick => {
                                let now = Instant::now();
                                tick.as_mut().reset((now + TICK).into());
                                let text = end.trouble.lock().clone();
                                if text != told_trouble && self.try_send(from_end::Message::Trouble(Trouble { text: text.clone() })).is_ok() {
                                    told_trouble = text;
                                }
                                // A broker without tickets to give does not answer: ask again.
                                self.tickets_asked.store(0, Ordering::Release);
                                self.ask_for_tickets();
                                if self.fence.sessions() == 0 {
                                    // Nobody asks about the lease now, and the next session must not flee from an old answer.
                                    self.is_lease_ending.store(false, Ordering::Relaxed);
                                }
                                let lacks_tickets = !is_connector && self.tickets_wanted > 0 && self.tickets.lock().is_empty();
                                let may_rest = self.is_resting() && !lacks_tickets && end.paused.sessions() == 0;
                                let rest = if may_rest { self.rest() } else { Duration::ZERO };
                                let lease_left = Duration::from_millis(self.fence.until_ms().saturating_sub(clock::boot_ms()));
                                let nonce = match pulse.tick(now, rest, (is_connector && self.fence.sessions() > 0).then_some(lease_left)) {
                                    Beat::Rest(left) => {
                                        tick.as_mut().reset((now + left).into());
                                        continue;
                                    }
                                    Beat::Ping(nonce) => nonce,
                                    // A broker with many streams may only be overloaded, and new handshakes would keep it so.
                                    Beat::Silent(silence) if silence < self.rest() => {
                                        self.is_in_doubt.store(true, Ordering::Relaxed);
            end.woken.notify_one();
                                        continue;
                                    }
                                    Beat::Silent(_) => return Err(Error::Silent),
                                };
                                self.send_if_room(from_end::Message::Ping(Ping { nonce, ..Ping::default() }))?;
                                if self.fence.sessions() > 0 {
                                    lease_asks.truncate(LEASE_ASKS_MAX);
                                    lease_asks.push_front((nonce, clock::boot_ms()));
                                    self.send_if_room(from_end::Message::LeaseAsk(LeaseAsk { nonce }))?;
                                }
                                continue;
                            }
                            message = inbound.messages.message() => message?.ok_or(Error::Closed)?,
                        };
            pulse.hear(Instant::now());
            self.is_in_doubt.store(false, Ordering::Relaxed);
            let Some(message) = message.message else { continue };
            match message {
                from_broker::Message::Ping(Ping { nonce, rest_ms, rtt_us }) => {
                    if self.rest_ms.swap(rest_ms, Ordering::Relaxed) > 0 && rest_ms == 0 {
                        tick.as_mut().reset(Instant::now().into());
                        end.woken.notify_one();
                    }
                    if rtt_us > 0 && self.is_resting() {
                        self.measured(Duration::from_micros(rtt_us.into()));
                    }
                    if nonce != 0 || rest_ms == 0 {
                        self.send_if_room(from_end::Message::Pong(Pong { nonce }))?;
                    }
                }
                from_broker::Message::Pong(Pong { nonce }) if nonce & crate::flush::REQUEST != 0 => {
                    self.answer(nonce ^ crate::flush::REQUEST, Answer::Stored(true));
                }
                from_broker::Message::Pong(Pong { nonce }) => {
                    pulse.pong(Instant::now(), nonce).into_iter().for_each(|rtt| self.measured(rtt));
                }
                from_broker::Message::LeaseLeft(left) => {
                    self.is_lease_ending.store(left.is_ending, Ordering::Relaxed);
                    // Counted from the moment of asking, so the deadline is never later than the broker's own.
                    if let Some((_, asked_ms)) = lease_asks.iter().find(|(nonce, _)| *nonce == left.nonce) {
                        self.fence.extend(asked_ms.saturating_add(left.left_ms.min(LEASE_MS_MAX)));
                    }
                }
                other => {
                    self.take(end, other, events).await?;
                    // Time spent waiting for room in this machine's own queues is not the broker's silence.
                    pulse.hear(Instant::now());
                }
            }
        }
    }

    /// Returns when a request or a session begins to depend on this broker, or a paused session on any.
    async fn needed(&self, end: &End) {
        tokio::select! {
            () = self.fence.needed.notified() => {}
            () = end.paused.needed.notified() => {}
        }
    }

    async fn take(
        self: &Arc<Self>,
        end: &Arc<End>,
        message: from_broker::Message,
        events: Option<&Events>,
    ) -> Result<(), Error> {
        use from_broker::Message;
        match message {
            Message::Opened(opened) => self.answer(opened.request, Answer::Opened(Box::new(opened))),
            Message::OpenRefused(refused) => self.answer(refused.request, Answer::Refused(refused)),
            Message::WhyAnswer(why) => {
                self.answer(why.request, why.catalogue.map_or(Answer::Why(why.text), Answer::Catalogue))
            }
            Message::ResolveAnswer(resolved) if resolved.busy => self.answer(resolved.request, Answer::Busy),
            Message::ResolveAnswer(resolved) if !resolved.host.is_empty() => {
                self.answer(resolved.request, Answer::Named(resolved.host));
            }
            Message::QueryAnswer(answer) if answer.busy => self.answer(answer.request, Answer::Busy),
            Message::ForwardAnswer(answer) if answer.busy => self.answer(answer.request, Answer::Busy),
            Message::ForwardAnswer(answer) => self.answer(answer.request, Answer::Permitted(answer.permitted)),
            Message::EgressAnswer(answer) => {
                let way = answer.way.ok_or(Error::Protocol("an `EgressAnswer` without a route"))?;
                if let Some(Answer::Egress(Way::Direct(direct))) = self.try_answer(answer.request, Answer::Egress(way))
                {
                    // Nobody waits for it any more, and the broker has no deadline for it.
                    let (session, code) = (direct.session, SessionCode::PeerGone as u32);
                    self.send(from_end::Message::SessionEnded(SessionEnded { session, code, ..Default::default() }))
                        .await?;
                }
            }
            Message::ResolveAnswer(resolved) => {
                let number = resolved.number.checked_sub(1);
                let port = u16::try_from(resolved.port).ok().filter(|port| *port != 0);
                let chain = resolved.chain;
                let found = address(&resolved.address).map(|address| Resolved { address, number, port, chain });
                self.answer(resolved.request, Answer::Resolved(found));
            }
            Message::Query(query) => self.tell(events, Event::Query(query)).await,
            Message::QueryAnswer(answer) => self.answer(answer.request, Answer::Records(answer)),
            Message::Dial(dial) => self.tell(events, Event::Dial(Box::new(dial))).await,
            Message::Cut(cut) => self.tell(events, Event::Cut(cut)).await,
            Message::CheckSession(check) => self.tell(events, Event::Check(check)).await,
            Message::Spare(spare) => self.tell(events, Event::Spare(spare)).await,
            Message::Targets(targets) => self.tell(events, Event::Targets(targets)).await,
            Message::HostRules(rules) => self.tell(events, Event::Rules(rules)).await,
            Message::HostReportAnswer(answer) => self.answer(answer.request, Answer::Stored(answer.stored)),
            Message::VisitAnswer(answer) => self.answer(answer.request, Answer::Visit(Box::new(answer))),
            Message::PortalSettings(settings) => end.take_portal_settings(settings, self.authority),
            Message::Tickets(tickets) => {
                self.keep(&tickets.tickets);
                self.tell(events, Event::Tickets).await;
            }
            Message::Authorities(bytes) => match Authorities::from_bytes(&bytes) {
                Ok(history) => end.take_authorities(&history),
                Err(error) => warn!(%error, "rejected malformed certificate authorities"),
            },
            Message::Brokers(brokers) => end.take_brokers(&brokers),
            Message::Checkpoint(signed) => end.checkpoints.keep(&signed, &self.shown_checkpoint),
            Message::KnockKeys(keys) => end.take_knock_keys(&keys),
            Message::Branding(branding) => drop(end.branding.send_replace(branding)),
            Message::LoginStatus(status) => drop(end.login.send_replace(Some(status))),
            Message::Posture(posture) => drop(end.posture.send_replace(Some(Told::new(self.broker.node, posture)))),
            Message::Zones(zones) => drop(end.zones.send_replace(Some(zones))),
            Message::Renewed(renewed) => {
                if let Some(waiting) = self.renewal.lock().take() {
                    // The requester may have stopped waiting.
                    let _ = waiting.send(renewed);
                }
            }
            Message::GoAway(away) => {
                if let Some(rejected) = rejected(end, &away.reason) {
                    return Err(rejected);
                }
                // A planned rotation can finish before this end has presented its new certificate. Direct sessions then
                // wait for the next stream.
                if away.reason == "authority_retired" && self.own_authority != end.authority() {
                    self.is_replaced.store(true, Ordering::Release);
                    return Err(Error::Closed);
                }
                info!(broker = self.broker.name, reason = away.reason, "redirected to another broker");
                self.leave();
                end.woken.notify_one();
            }
            Message::Upgrade(upgrade) => {
                return Err(Error::Upgrade { min: upgrade.protocol_min, max: upgrade.protocol_max });
            }
            Message::Hello(_) => return Err(Error::Protocol("a second `Hello`")),
            Message::Ping(_) | Message::Pong(_) | Message::LeaseLeft(_) => {}
        }
        Ok(())
    }

    fn keep(&self, tickets: &[Vec<u8>]) {
        let mut kept = self.tickets.lock();
        kept.extend(tickets.iter().filter_map(|ticket| Ticket::from_bytes(ticket)));
        let excess = kept.len().saturating_sub(TICKETS_KEPT_MAX);
        kept.drain(..excess);
        self.tickets_asked.store(0, Ordering::Release);
        self.tickets_came.notify_waiters();
    }

    /// Sends a message, waiting for room in the queue.
    pub async fn send(&self, message: from_end::Message) -> Result<(), Error> {
        tokio::select! {
            () = self.closed.cancelled() => Err(Error::Closed),
            sent = self.outbox.send(FromEnd { message: Some(message) }) => sent.map_err(|_| Error::Closed),
        }
    }

    /// Sends a message if there is room in the queue.
    pub fn try_send(&self, message: from_end::Message) -> Result<(), Error> {
        if self.closed.is_cancelled() {
            return Err(Error::Closed);
        }
        self.outbox.try_send(FromEnd { message: Some(message) }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::Busy,
            mpsc::error::TrySendError::Closed(_) => Error::Closed,
        })
    }

    /// Sends a message that the next tick repeats. A burst may fill the queue; a broker that is gone falls silent.
    fn send_if_room(&self, message: from_end::Message) -> Result<(), Error> {
        self.try_send(message).or_else(|error| if matches!(error, Error::Busy) { Ok(()) } else { Err(error) })
    }

    /// Sends a request. `question` builds it from the number under which it will be answered.
    pub fn ask(&self, question: impl FnOnce(u64) -> from_end::Message) -> Result<oneshot::Receiver<Answer>, Error> {
        let request = self.next_request.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            let pending = pending.as_mut().ok_or(Error::Closed)?;
            if pending.len() >= PENDING_MAX {
                pending.retain(|_, waiting| !waiting.is_closed());
            }
            if pending.len() >= PENDING_MAX {
                return Err(Error::Busy);
            }
            pending.insert(request, sender);
        }
        self.fence.needed.notify_one();
        self.try_send(question(request)).inspect_err(|_| {
            if let Some(pending) = self.pending.lock().as_mut() {
                pending.remove(&request);
            }
        })?;
        Ok(receiver)
    }

    /// Takes the oldest unused ticket, waiting for one if necessary.
    pub async fn ticket(&self) -> Result<Ticket, Error> {
        loop {
            let came = self.tickets_came.notified();
            if let Some(ticket) = self.take_ticket() {
                return Ok(ticket);
            }
            self.fence.needed.notify_one();
            tokio::select! {
                () = self.closed.cancelled() => return Err(Error::Closed),
                () = came => {}
            }
        }
    }

    /// Takes the oldest unused ticket, if any.
    pub fn take_ticket(&self) -> Option<Ticket> {
        let ticket = self.tickets.lock().pop_front();
        self.ask_for_tickets();
        ticket
    }

    /// Asks for more tickets when no more than half of those wanted are left.
    pub fn ask_for_tickets(&self) {
        let have = self.tickets.lock().len();
        if self.tickets_wanted == 0 || have * 2 > self.tickets_wanted {
            return;
        }
        let count = u32::try_from(self.tickets_wanted - have).unwrap_or(1);
        if self.tickets_asked.compare_exchange(0, count, Ordering::AcqRel, Ordering::Acquire).is_ok()
            && self.try_send(from_end::Message::TicketsWanted(TicketsWanted { count })).is_err()
        {
            self.tickets_asked.store(0, Ordering::Release);
        }
    }

    /// Requests a certificate for a new key and starts using it.
    pub(crate) async fn renew(&self, end: &Arc<End>, within: Duration) -> Result<(), Error> {
        let revision = end.stored_revision();
        let (key_pem, csr) = tls::new_key_and_csr_knowing(Revision::known(revision))?;
        let (sender, receiver) = oneshot::channel();
        *self.renewal.lock() = Some(sender);
        self.send(from_end::Message::Renew(Renew { csr })).await?;
        let renewed = timeout(within, receiver).await.map_err(|_| Error::Silent)?.map_err(|_| Error::Closed)?;
        if renewed.chain.is_empty() {
            return Err(Error::Renewal(renewed.error));
        }
        let chain: Vec<_> = renewed.chain.into_iter().map(CertificateDer::from).collect();
        trust::verify_own(&end.anchors, &chain, &end.spiffe, end.clock.now_ms())
            .map_err(|error| Error::Renewal(error.to_string()))?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| tls::Error::Pem("no private key"))?;
        end.take_identity(tls::Identity::new(chain, key)?, renewed.grant)?;
        end.acknowledge(revision);
        Ok(())
    }

    /// Ends the stream.
    pub fn close(&self) {
        self.closed.cancel();
    }

    /// A token that is cancelled when the stream ends.
    pub fn closing(&self) -> CancellationToken {
        self.closed.child_token()
    }

    /// Opens no new sessions here: the broker is draining.
    pub fn leave(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns true if new sessions may use this stream.
    pub fn is_usable(&self) -> bool {
        !self.closed.is_cancelled() && !self.draining.load(Ordering::Acquire)
    }

    /// Returns true if its broker is silent, but not given up yet.
    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed) && !self.closed.is_cancelled()
    }

    /// Returns true if the broker has said that it drains.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Returns true if the broker was about to lose its lease when a session last had it asked.
    pub fn is_lease_ending(&self) -> bool {
        self.is_lease_ending.load(Ordering::Relaxed) && self.fence.sessions() > 0
    }

    /// Returns true if somebody waits for an answer on this stream.
    pub(crate) fn has_pending(&self) -> bool {
        self.pending.lock().iter().flat_map(BTreeMap::values).any(|waiting| !waiting.is_closed())
    }

    /// How long the broker lets this stream rest, which says how many others it has; zero if those are few.
    pub fn rest(&self) -> Duration {
        Duration::from_millis(self.rest_ms.load(Ordering::Relaxed).into()).min(REST_MAX)
    }

    /// Returns true if it may rest, and nobody waits for news from its broker.
    pub(crate) fn is_resting(&self) -> bool {
        !self.rest().is_zero() && !self.is_lease_ending() && !self.has_pending()
    }

    /// The smoothed round-trip time.
    pub fn rtt_us(&self) -> u64 {
        self.rtt_us.load(Ordering::Relaxed)
    }

    /// What broker selection needs to know about this stream.
    pub fn view(&self) -> selection::Stream {
        selection::Stream {
            node: self.broker.node,
            rtt: Duration::from_micros(self.rtt_us()),
            rest: self.rest(),
            started_ms: self.started_ms,
            resumes: self.resumes,
            is_closed: self.closed.is_cancelled(),
            is_draining: self.is_draining(),
            is_in_doubt: self.is_in_doubt(),
            is_lease_ending: self.is_lease_ending(),
            has_pending: self.has_pending(),
        }
    }

    fn measured(&self, sample: Duration) {
        let old = self.rtt_us();
        let smoothed = (old * 7 + micros(sample)) / 8;
        // At a broker with many streams, samples are rare, and a slow one more often means a queue than a distance.
        self.rtt_us
            .store(if self.rest().is_zero() { smoothed } else { smoothed.min(micros(sample)) }, Ordering::Relaxed);
    }

    fn answer(&self, request: u64, answer: Answer) {
        // The requester may have stopped waiting; the broker cleans up after its own deadlines.
        self.try_answer(request, answer);
    }

    /// Returns the answer if nobody waits for it.
    fn try_answer(&self, request: u64, answer: Answer) -> Option<Answer> {
        match self.pending.lock().as_mut().and_then(|pending| pending.remove(&request)) {
            Some(waiting) => waiting.send(answer).err(),
            None => Some(answer),
        }
    }

    async fn tell(self: &Arc<Self>, events: Option<&Events>, event: Event) {
        if let Some(events) = events {
            // Fails only while the role is being stopped.
            let _ = events.send((self.clone(), event)).await;
        }
    }
}

async fn open_http2(stream: TlsStream<TcpStream>) -> Result<ControlClient<Channel>, Error> {
    let stream = Mutex::new(Some(TokioIo::new(stream)));
    let once = tower::service_fn(move |_| {
        let stream = stream.lock().take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        async move { stream }
    });
    // The host name is not used: the TLS layer below has already verified the broker.
    let channel = Endpoint::from_static("http://broker").tcp_nodelay(true).connect_with_connector(once).await?;
    Ok(ControlClient::new(channel))
}

/// The error for a reason that a broker gives, if retrying does not remove it.
fn rejected(end: &End, reason: &str) -> Option<Error> {
    Rejection::parse(reason).map(|why| Error::Rejected { kind: end.spiffe.kind(), why })
}

/// Checks the broker's first message.
fn check_hello(first: FromBroker, broker: &Broker) -> Result<Hello, Error> {
    match first.message {
        Some(from_broker::Message::Hello(hello)) => {
            if hello.protocol_max < PROTOCOL.0 || hello.protocol_min > PROTOCOL.1 {
                return Err(Error::Upgrade { min: hello.protocol_min, max: hello.protocol_max });
            }
            if hello.node != broker.node {
                warn!(expected = broker.node, found = hello.node, "rejected broker: unexpected node ID");
                return Err(Error::Protocol("`Hello` from another node"));
            }
            Ok(hello)
        }
        Some(from_broker::Message::Upgrade(upgrade)) => {
            Err(Error::Upgrade { min: upgrade.protocol_min, max: upgrade.protocol_max })
        }
        _ => Err(Error::Protocol("the first message is not `Hello`")),
    }
}

/// Parses an address of 4 or 16 bytes.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = || <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    <[u8; 16]>::try_from(bytes).map(IpAddr::from).or_else(|_| four()).ok()
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use selvedge_proto::control::control_server::{Control, ControlServer};
    use selvedge_proto::control::{BrokerList, LeaseLeft, Position};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tonic::{Request, Response, Status};

    use super::*;
    use crate::testing::Cluster;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    /// The remaining lease that the broker reports, and how long it takes to answer.
    const LEFT_MS: u64 = 2_000;
    const SLOW: Duration = Duration::from_millis(700);

    /// A broker that answers slowly how much of its lease is left, and reports when it was asked.
    struct SlowBroker {
        position: Position,
        asked: mpsc::Sender<u64>,
    }

    impl SlowBroker {
        async fn serve(self, cluster: &Cluster) -> SocketAddr {
            tls::install_provider();
            let identity = cluster.identity(Kind::Broker, "1", clock::unix_ms() + DAY_MS);
            let anchors = Arc::new(cluster.anchors.clone());
            let alpn = vec![tls::CONTROL_ALPN.to_vec()];
            let config = tls::edge_server(&identity, &anchors, alpn, &tls::system_time()).unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let (accepted, connections) = mpsc::channel(1);
            tokio::spawn(async move {
                let acceptor = TlsAcceptor::from(Arc::new(config));
                while let Ok((stream, _)) = listener.accept().await {
                    let _ = accepted.send(acceptor.accept(stream).await).await;
                }
            });
            let server = tonic::transport::Server::builder().add_service(ControlServer::new(self));
            tokio::spawn(server.serve_with_incoming(ReceiverStream::new(connections)));
            address
        }
    }

    #[tonic::async_trait]
    impl Control for SlowBroker {
        type AttachStream = ReceiverStream<Result<FromBroker, Status>>;

        async fn attach(&self, request: Request<Streaming<FromEnd>>) -> Result<Response<Self::AttachStream>, Status> {
            let (say, said) = mpsc::channel(OUTBOX);
            let (mut heard, asked, position) = (request.into_inner(), self.asked.clone(), Some(self.position));
            let (protocol_min, protocol_max) = PROTOCOL;
            let hello = Hello { protocol_min, protocol_max, node: 1, position, ..Hello::default() };
            tokio::spawn(async move {
                let message = |message| Ok(FromBroker { message: Some(message) });
                let _ = say.send(message(from_broker::Message::Hello(hello))).await;
                while let Ok(Some(FromEnd { message: Some(question) })) = heard.message().await {
                    if let from_end::Message::LeaseAsk(LeaseAsk { nonce }) = question {
                        let _ = asked.try_send(clock::boot_ms());
                        tokio::time::sleep(SLOW).await;
                        let left = LeaseLeft { nonce, left_ms: LEFT_MS, is_ending: false };
                        let _ = say.send(message(from_broker::Message::LeaseLeft(left))).await;
                    }
                }
            });
            Ok(Response::new(ReceiverStream::new(said)))
        }
    }

    #[tokio::test]
    async fn a_lease_counts_from_the_moment_of_asking_and_a_broker_that_is_behind_is_refused() {
        let (cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
        let (asked, mut was_asked) = mpsc::channel(LEASE_ASKS_MAX);
        let at = |seq| Position { epoch: 1, seq };
        let edge = SlowBroker { position: at(5), asked }.serve(&cluster).await.to_string();
        let broker = Broker { node: 1, host: "localhost".to_owned(), edge, ..Broker::default() };
        let list = |seq| {
            let time_ms = clock::unix_ms();
            BrokerList { position: Some(at(seq)), time_ms, brokers: vec![broker.clone()] }
        };
        let end = cluster.connector(dir.path(), &list(5), clock::unix_ms() + DAY_MS);
        let (link, inbound) = Link::attach(&end, broker.clone(), 0).await.unwrap();
        let _session = link.fence.enter();
        let serving = tokio::spawn({
            let (link, end) = (link.clone(), end.clone());
            async move { link.serve(&end, inbound, None).await }
        });
        let asked_ms = was_asked.recv().await.expect("a link with a session asks for the lease");
        timeout(10 * SLOW, link.fence.extended()).await.expect("the broker answers");
        assert!(link.fence.until_ms() <= asked_ms + LEFT_MS, "the lease includes the time that the answer took");
        link.close();
        assert!(matches!(serving.await, Ok(Error::Closed)));

        // An issuer has signed a position that this broker has not reached.
        end.take_brokers(&cluster.signed(&list(6)));
        assert!(matches!(Link::attach(&end, broker.clone(), 0).await, Err(Error::Behind)));
    }
}
