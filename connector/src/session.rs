//! One session at the connector: opens the application and the hop at the same time, answers the end-to-end handshake
//! on the hop, and moves bytes until the session ends.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use selvedge_link::copy::{Counts, Ended, Limits};
use selvedge_link::end::{Fence, Fenced};
use selvedge_link::seldom::seldom;
use selvedge_link::stream::Link;
use selvedge_link::udp::Flows;
use selvedge_link::{clock, contact, dial, metrics, resume, trace};
use selvedge_proto::control::{Dial, DialAnswer, HopFailed, Leg, LegTaken, SessionEnded, from_end};
use selvedge_proto::frame::{Frame, RESUMABLE, SessionCode, Start, Transport};
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::SpiffeId;
use selvedge_proto::os::raw_socket;
use selvedge_types::name::Host;
use tokio::time::timeout;
use tracing::{Instrument as _, debug, debug_span, warn};

use super::app::App;
use super::handshake::{Hop, accept};
use super::held::{self, Arrival, Held, Live};
use super::upstream::Upstream;
use super::{Entry, Role, instances, internet, parked, reports, session_id, spares};

/// Longest time for opening the application and the hop, whatever deadline the broker sets.
const READY_MAX: Duration = Duration::from_secs(2);
/// Longest wait for a new broker to be listed: the broker that requests the session may give up after 500 ms.
const LISTED_WAIT: Duration = Duration::from_millis(400);

/// Serves one `Dial` until its session has ended. The session is entered at once, so that a `Cut` right behind finds it.
pub(super) fn run(role: Arc<Role>, link: Arc<Link>, dial: Dial) -> impl Future<Output = ()> {
    let span = debug_span!("connector.session", session = %hex::encode(&dial.session), principal = dial.principal, traceparent = dial.traceparent);
    trace::follow(&span, &dial.traceparent);
    let session = dial.session.clone();
    let offline = (!dial.offline.is_empty()).then(|| role.offline.fence(link.broker.node, &dial.offline));
    let request = Request::parse(dial).map(|request| Request { offline, ..request });
    let new = request.as_ref().ok().filter(|request| !request.leg.as_ref().is_some_and(|leg| leg.resumes));
    let entry = new.and_then(|new| role.enter(new.session, new.leg.clone().map(|leg| Held::new(new, leg))));
    Box::pin(serve(role, link, session, request, entry)).instrument(span)
}

async fn serve(
    role: Arc<Role>,
    link: Arc<Link>,
    session: Vec<u8>,
    request: Result<Request, &str>,
    entry: Option<Entry>,
) {
    let request = match request {
        Ok(request) => request,
        Err(what) => {
            debug!(what, "malformed `Dial`");
            return refuse(&link, session, SessionCode::ProtocolError).await;
        }
    };
    if let Some(leg) = request.leg.as_ref().filter(|leg| leg.resumes) {
        return Box::pin(continue_session(&role, &link, &request, leg)).await;
    }
    let Some(entry) = entry else {
        return refuse(&link, session, SessionCode::ProtocolError).await;
    };
    let own_counts = Counts::default();
    let counts = entry.held.as_ref().map_or(&own_counts, |held| &held.counts);
    // `join` closes everything the session holds before `leave` reports it as done.
    let outcome = join(&role, &link, &request, &entry, counts).await;
    if let (Outcome::Held(code), Some(held)) = (&outcome, &entry.held) {
        return finish(&role, &entry, held, *code).await;
    }
    let _reporting = role.reporting.token();
    role.leave(request.session, &entry);
    let (up_bytes, down_bytes) = count_end(counts, outcome.code().unwrap_or_else(|| entry.cut_code()));
    let told = match outcome {
        Outcome::Ended(code) => {
            from_end::Message::SessionEnded(SessionEnded { session, code: code as u32, up_bytes, down_bytes })
        }
        Outcome::NotJoined(code) => from_end::Message::HopFailed(HopFailed { session, code: code as u32 }),
        Outcome::NotReady(_) | Outcome::Cut | Outcome::Held(_) => return,
    };
    let link = role.links.to(request.broker).unwrap_or(link);
    // Fails only if the stream has ended.
    let _ = link.send(told).await;
}

/// Has the end of a resumable session recorded. `code` is the result of [`held::run`].
pub(super) async fn finish(role: &Role, entry: &Entry, held: &Held, code: Option<SessionCode>) {
    let Some(code) = code else { return entry.done.cancel() };
    let _reporting = role.reporting.token();
    let last = role.endings.add(held, code);
    role.leave(held.session, entry);
    count_end(&held.counts, code);
    let needs_report = !held.custody.lock().end().will_ask;
    tokio::select! {
        biased;
        () = role.successor.reports.cancelled(), if needs_report => role.successor.pass_ending(held, code),
        () = reports::tell_end(role, last) => {}
    }
}

/// Updates the metrics, and returns the bytes up and down.
fn count_end(counts: &Counts, code: SessionCode) -> (u64, u64) {
    let (up, down) = (counts.back.load(Ordering::Relaxed), counts.forth.load(Ordering::Relaxed));
    ::metrics::counter!(metrics::BYTES, "direction" => "up").increment(up);
    ::metrics::counter!(metrics::BYTES, "direction" => "down").increment(down);
    ::metrics::counter!(metrics::SESSIONS_ENDED, "code" => code.as_str()).increment(1);
    debug!(%code, up, down, "session ended");
    (up, down)
}

/// Counts a leg for its broker's fence, and keeps a stream to that broker.
fn enter_fence(role: &Role, request: &Request) -> Fenced {
    let fence = role.end.fence(request.broker);
    fence.open_by_dial(clock::boot_ms(), request.lease_left_ms);
    let fence = fence.enter();
    if role.links.to(request.broker).is_none() {
        role.links.demand(request.broker);
    }
    fence
}

/// Gives a session that this connector has a new hop, once its client has proved itself there.
async fn continue_session(role: &Role, link: &Link, request: &Request, leg: &Leg) {
    let answer = DialAnswer { session: request.session.to_be_bytes().to_vec(), leg: leg.id, ..DialAnswer::default() };
    let ready = async {
        if u64::try_from(request.session).is_ok_and(|hop| spares::give_up(role, &request.presenter, hop)) {
            return Err(SessionCode::NoSpare);
        }
        request.check_offline()?;
        let held = role.entry(request.session).and_then(|entry| entry.held).ok_or(SessionCode::NotHeld)?;
        let offer = held.offer(request, leg).ok_or(SessionCode::NotHeld)?;
        let fence = enter_fence(role, request);
        let hop = timeout(request.ready, hop(role, request)).await.unwrap_or(Err(SessionCode::HopTimeout))?;
        Ok::<_, SessionCode>((held, offer, fence, hop))
    };
    let ready = ready.await;
    if matches!(ready, Err(SessionCode::NotHeld)) {
        // Its `Start` may still be on its way, but the caller now takes the session for lost.
        role.spares.unstarted.bar(&request.presenter, request.session as u64);
    }
    let answer = match &ready {
        Ok((held, ..)) => DialAnswer { address: held.address(), taken: Some(held.taken()), ..answer },
        Err(code) => DialAnswer { code: *code as u32, ..answer },
    };
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::DialAnswer(answer)).await;
    let Ok((held, _offer, fence, hop)) = ready else { return };
    let is_expected = |frame: &Frame| matches!(frame, Frame::Resume { session, secret } if *session == request.session && held.has_secret(secret));
    match accept(role, request, hop, is_expected).await {
        Ok(hop) => held.arrive(Arrival::new(request, leg.clone(), hop, fence)).await,
        Err(code) => debug!(%code, "a session was not resumed"),
    }
}

enum Outcome {
    /// The application or the hop could not be opened; the broker has been told.
    NotReady(SessionCode),
    /// The handshake between client and connector failed.
    NotJoined(SessionCode),
    /// Cut before any bytes were moved.
    Cut,
    /// Ran and ended; `Unspecified` means cleanly.
    Ended(SessionCode),
    /// Ran as a resumable session, with this result of [`held::run`].
    Held(Option<SessionCode>),
}

impl Outcome {
    fn code(&self) -> Option<SessionCode> {
        match self {
            Self::NotReady(code) | Self::NotJoined(code) | Self::Ended(code) => Some(*code),
            Self::Held(code) => *code,
            Self::Cut => None,
        }
    }
}

/// A parsed `Dial`.
pub(super) struct Request {
    pub(super) session: u128,
    pub(super) ticket: Ticket,
    is_parked: bool,
    /// What the hop will begin with; empty if that is not known.
    pub(super) client_hello: Vec<u8>,
    /// The hop's ID as a spare; 0 if it is not to be kept.
    pub(super) hop: u64,
    pub(super) on_spare: bool,
    /// Node ID. Nothing else that a `Dial` says about the broker is trusted: see [`selvedge_link::end::End::listed`].
    pub(super) broker: u64,
    pub(super) host: Host,
    pub(super) port: u16,
    pub(super) transport: Transport,
    pub(super) presenter: SpiffeId,
    lease_left_ms: u64,
    ready: Duration,
    pub(super) idle: Option<Duration>,
    internet: Option<internet::Destination>,
    /// The networks that the host must resolve to; any if empty.
    confined_to: Vec<IpNet>,
    /// The address of the user or workload.
    source: Option<IpAddr>,
    /// Who keeps one instance, if the application is balanced.
    balanced_for: Option<String>,
    pub(super) leg: Option<Leg>,
    /// Set if its broker has no lease: this limits the hop instead of the broker's fence.
    pub(super) offline: Option<Arc<Fence>>,
}

impl Request {
    pub(super) fn parse(dial: Dial) -> Result<Self, &'static str> {
        let deadline = Duration::from_millis(dial.deadline_ms);
        Ok(Self {
            session: session_id(&dial.session).ok_or("session")?,
            ticket: Ticket::from_bytes(&dial.ticket).ok_or("ticket")?,
            is_parked: dial.parked,
            client_hello: dial.client_hello,
            hop: dial.hop,
            on_spare: dial.on_spare,
            broker: dial.broker.ok_or("broker")?.node,
            host: Host::parse(&dial.host).map_err(|_| "host")?,
            port: u16::try_from(dial.port).ok().filter(|port| *port > 0).ok_or("port")?,
            transport: match dial.transport {
                0 => Transport::Tcp,
                1 => Transport::Udp,
                _ => return Err("transport"),
            },
            presenter: dial.presenter.parse().map_err(|_| "presenter")?,
            lease_left_ms: dial.lease_left_ms,
            ready: if deadline.is_zero() { READY_MAX } else { deadline.min(READY_MAX) },
            idle: (dial.idle_ms > 0).then(|| Duration::from_millis(dial.idle_ms)),
            internet: dial.internet.then(|| internet::Destination {
                is_exit: dial.exit,
                dialled: dial.dialled.parse().ok(),
                allows_dialled: dial.allows_dialled,
                blocked_by: Default::default(),
            }),
            confined_to: dial
                .confined_to
                .iter()
                .map(|text| text.parse::<IpNet>())
                .collect::<Result<_, _>>()
                .map_err(|_| "confined_to")?,
            source: dial.source.parse().ok(),
            // All anonymous callers of an application are one principal.
            balanced_for: dial.balance.then_some(if dial.principal.starts_with("anonymous/") {
                dial.source
            } else {
                dial.principal
            }),
            leg: dial.leg,
            offline: None,
        })
    }

    fn check_offline(&self) -> Result<(), SessionCode> {
        let is_allowed = |fence: &Arc<Fence>| self.leg.is_some() && fence.is_open(clock::boot_ms());
        if self.offline.as_ref().is_none_or(is_allowed) { Ok(()) } else { Err(SessionCode::Stale) }
    }

    pub(super) fn agrees_with(&self, start: &Start) -> bool {
        start.session == self.session
            && start.transport == self.transport
            && start.port == self.port
            && (start.features & RESUMABLE != 0) == self.leg.is_some()
            && Host::parse(&start.host).is_ok_and(|host| host == self.host)
    }
}

async fn join(role: &Role, link: &Link, request: &Request, entry: &Entry, counts: &Counts) -> Outcome {
    let fence = enter_fence(role, request);
    let ready = tokio::select! {
        () = entry.cut.cancelled() => return Outcome::Cut,
        ready = timeout(request.ready, open(role, request)) => ready.unwrap_or(Err(SessionCode::AppTimeout)),
    };
    let session = request.session.to_be_bytes().to_vec();
    let ready = ready.and_then(|ready| {
        // Stored before the allow list is read again: a reload either finds the address, or is noticed here.
        let address = ready.0.address().map_err(|_| SessionCode::AppUnreachable)?;
        entry.is_internet.store(request.internet.is_some(), Ordering::Release);
        let _ = entry.address.set(address);
        if role.may_continue(entry) { Ok(ready) } else { Err(SessionCode::NotAllowed) }
    });
    let (mut app, hop, app_rtt_us) = match ready {
        Ok(ready) => ready,
        Err(code) => {
            let blocked_by = request.internet.as_ref().and_then(|it| it.blocked_by.get()).cloned().unwrap_or_default();
            let answer = DialAnswer { session, code: code as u32, blocked_by, ..DialAnswer::default() };
            // Fails only if the stream has ended.
            let _ = link.send(from_end::Message::DialAnswer(answer)).await;
            return Outcome::NotReady(code);
        }
    };
    if let App::Tcp(app, ..) = &app {
        // Until the session has ended cleanly, closing the socket resets it.
        dial::reset_on_close(app);
    }
    let address = entry.address.get().map(|address| address.ip().to_string()).unwrap_or_default();
    let taken = request.leg.as_ref().map(|_| LegTaken::default());
    let answer = DialAnswer { session, app_rtt_us, address: address.clone(), taken, ..DialAnswer::default() };
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::DialAnswer(answer)).await;
    let is_expected = |frame: &Frame| matches!(frame, Frame::Start(start) if request.agrees_with(start));
    let accepted = tokio::select! {
        () = entry.cut.cancelled() => return Outcome::Cut,
        accepted = accept(role, request, hop, is_expected).instrument(debug_span!("connector.handshake")) => accepted,
    };
    let mut hop = match accepted {
        Ok(hop) => hop,
        Err(code) => return Outcome::NotJoined(code),
    };
    if let Some((held, leg)) = entry.held.as_ref().zip(request.leg.clone()) {
        let Some(secret) = resume::secret(hop.get_ref()) else { return Outcome::NotJoined(SessionCode::Internal) };
        let arrivals = held.begin(&secret, address);
        let first = Arrival::new(request, leg, hop, fence);
        let (stream, carrier) = resume::pair(resume::Gate::Closed);
        let live = Live { app, stream, carrier, arrivals };
        return Outcome::Held(seldom(held::run(role, entry, held, live, Some(first))).await);
    }
    let limits = Limits { cut: Some(&entry.cut), fence: Some((&fence, role.hold())), idle: request.idle };
    let dead = contact::dead(role.links.contact(request.broker), raw_socket(hop.get_ref().0.tcp()));
    let ended = tokio::select! {
        biased;
        ended = Box::pin(app.pump(role, &mut *hop, counts, limits)) => ended,
        error = dead => Ended::Second(error),
    };
    if matches!(ended, Ended::Clean) {
        return Outcome::Ended(ended.code());
    }
    debug!(%ended, "resetting both sides");
    dial::reset_on_close(hop.get_ref().0.tcp());
    Outcome::Ended(if matches!(ended, Ended::Cut) { entry.cut_code() } else { ended.code() })
}

/// Checks the allow list, then opens the application and the hop at the same time.
async fn open(role: &Role, request: &Request) -> Result<(App, Hop, u64), SessionCode> {
    request.check_offline()?;
    let mut addresses = match &request.internet {
        Some(destination) => Box::pin(destination.addresses(role, &request.host, request.port)).await?,
        None => role.permitted(&request.host, request.port).await?,
    };
    addresses.retain(|address| {
        request.confined_to.is_empty() || request.confined_to.iter().any(|it| it.contains(&address.ip().to_canonical()))
    });
    if addresses.is_empty() {
        return Err(SessionCode::NotAllowed);
    }
    if let Some(caller) = &request.balanced_for {
        instances::balance(&mut addresses, caller);
    }
    let app = async {
        if request.transport == Transport::Udp {
            let flows = Flows::choose(&addresses, &role.closed_ports).ok_or(SessionCode::AppUnreachable)?;
            return Ok((App::Udp(flows.into()), 0));
        }
        let began = Instant::now();
        let rtt_us = || u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX).max(1);
        // The health of other people's servers says nothing about this connector, and reports would name them.
        if request.internet.as_ref().is_some_and(|it| it.is_exit) {
            let stream =
                dial::application(&addresses, request.ready).await.map_err(|it| dial::application_code(&it))?;
            return Ok((App::Tcp(stream, Default::default(), None), rtt_us()));
        }
        role.health.accessed(&request.host, request.port);
        let span = debug_span!("connector.app_connect");
        let target = (request.host.to_string(), request.port);
        let is_balanced = request.balanced_for.is_some();
        let (stream, upstream) = Upstream::connect(role, target, addresses, is_balanced, request.source, request.ready)
            .instrument(span)
            .await
            .map_err(|error| dial::application_code(&error))?;
        Ok((App::Tcp(stream, Default::default(), Some(upstream.into())), rtt_us()))
    };
    let hop = hop(role, request).instrument(debug_span!(
        "connector.dial",
        broker = request.broker,
        parked = request.is_parked
    ));
    let ((app, rtt_us), hop) = tokio::try_join!(app, hop)?;
    Ok((app, hop, rtt_us))
}

async fn hop(role: &Role, request: &Request) -> Result<Hop, SessionCode> {
    if request.on_spare {
        let spare = role.spares.take(&request.presenter, &request.ticket);
        return spare.map(Hop::Spare).ok_or(SessionCode::NoSpare);
    }
    if request.is_parked {
        return role.parked.take(request.broker, &request.ticket).map(Hop::New).ok_or(SessionCode::HopTimeout);
    }
    let broker = timeout(LISTED_WAIT, role.end.listed(request.broker)).await.map_err(|_| {
        warn!(broker = request.broker, "session refused: its broker is not in the signed list");
        SessionCode::HopTimeout
    })?;
    Box::pin(parked::open(&role.end, &broker, &request.ticket)).await.map(Hop::New).map_err(|error| {
        debug!(%error, "cannot open the hop");
        SessionCode::HopTimeout
    })
}

async fn refuse(link: &Link, session: Vec<u8>, code: SessionCode) {
    let answer = DialAnswer { session, code: code as u32, ..DialAnswer::default() };
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::DialAnswer(answer)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dial() -> Dial {
        Dial {
            session: vec![1; 16],
            ticket: vec![2; 32],
            broker: Some(selvedge_proto::control::Broker::default()),
            host: "CRM.internal.".into(),
            port: 8080,
            presenter: "spiffe://td/client/1-2".into(),
            ..Dial::default()
        }
    }

    fn start() -> Start {
        Start {
            version: 1,
            session: u128::from_be_bytes([1; 16]),
            transport: Transport::Tcp,
            host: "crm.internal".into(),
            port: 8080,
            features: 0,
        }
    }

    #[test]
    fn a_start_that_differs_from_the_dial_does_not_agree() {
        let request = Request::parse(dial()).unwrap();
        assert!(request.agrees_with(&start()));
        assert!(!request.agrees_with(&Start { session: 7, ..start() }));
        assert!(!request.agrees_with(&Start { port: 8081, ..start() }));
        assert!(!request.agrees_with(&Start { host: "erp.internal".into(), ..start() }));
        assert!(!request.agrees_with(&Start { transport: Transport::Udp, ..start() }));
    }

    #[tokio::test]
    async fn an_address_outside_the_allotment_is_refused_before_it_is_dialled() {
        let dir = tempfile::tempdir().unwrap();
        let app = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        app.set_nonblocking(true).unwrap();
        let config = "allow = ['127.0.0.1']\n[hosts]\n'crm.internal' = '127.0.0.1'\n";
        let role = crate::tests::connector_of(&selvedge_link::testing::Cluster::new(), dir.path(), config);
        let port = u32::from(app.local_addr().unwrap().port());
        let within = |network: &str| {
            Request::parse(Dial { port, parked: true, confined_to: vec![network.into()], ..dial() }).unwrap()
        };
        assert_eq!(open(&role, &within("127.0.1.0/24")).await.err(), Some(SessionCode::NotAllowed));
        assert!(app.accept().is_err());
        // This gets as far as the hop, which does not exist.
        assert_eq!(open(&role, &within("127.0.0.0/24")).await.err(), Some(SessionCode::HopTimeout));
    }

    #[test]
    fn parsing_a_malformed_dial_names_the_field() {
        type Change = fn(&mut Dial);
        let cases: [(Change, &str); 7] = [
            (|dial| dial.session.truncate(3), "session"),
            (|dial| dial.ticket.clear(), "ticket"),
            (|dial| dial.broker = None, "broker"),
            (|dial| dial.host = " ".into(), "host"),
            (|dial| dial.port = 65_536, "port"),
            (|dial| dial.transport = 2, "transport"),
            (|dial| dial.presenter = "user/1".into(), "presenter"),
        ];
        for (change, what) in cases {
            let mut dial = dial();
            change(&mut dial);
            assert_eq!(Request::parse(dial).err(), Some(what));
        }
    }
}
