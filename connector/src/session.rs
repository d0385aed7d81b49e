//! One session at the connector: opens the application and the hop at the same time, answers the end-to-end handshake
//! on the hop, and moves bytes until the session ends.

use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_link::copy::{self, Counts, Ended, Limits};
use selvedge_link::end::Fenced;
use selvedge_link::stream::Link;
use selvedge_link::udp;
use selvedge_link::{clock, contact, dial, metrics, trace};
use selvedge_proto::control::{Dial, DialAnswer, HopFailed, SessionEnded, from_end};
use selvedge_proto::frame::{FRAME_VERSION, Frame, SessionCode, Start, Started, Transport, read_frame, write_frame};
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::SpiffeId;
use selvedge_proto::tls;
use selvedge_types::name::Host;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tracing::{Instrument as _, debug, debug_span, info_span, warn};

use super::{Entry, Role, parked, session_id};

/// Longest time for opening the application and the hop, whatever deadline the broker sets.
const READY_MAX: Duration = Duration::from_secs(2);
/// Longest wait for a new broker to be listed: the broker that requests the session gives up after 500 ms.
const LISTED_WAIT: Duration = Duration::from_millis(400);
/// From the answer to the `Dial` to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves one `Dial` until its session has ended.
pub(super) async fn run(role: Arc<Role>, link: Arc<Link>, dial: Dial) {
    let span = info_span!("connector.session", session = %hex::encode(&dial.session), principal = dial.principal, traceparent = dial.traceparent);
    trace::follow(&span, &dial.traceparent);
    serve(role, link, dial).instrument(span).await;
}

async fn serve(role: Arc<Role>, link: Arc<Link>, dial: Dial) {
    let session = dial.session.clone();
    let request = match Request::parse(dial) {
        Ok(request) => request,
        Err(what) => {
            debug!(what, "malformed `Dial`");
            return refuse(&link, session, SessionCode::ProtocolError).await;
        }
    };
    let Some(entry) = role.enter(request.session) else {
        return refuse(&link, session, SessionCode::ProtocolError).await;
    };
    let fence = role.end.fence(request.broker);
    fence.open_by_dial(clock::boot_ms(), request.lease_left_ms);
    let fence = fence.enter();
    if role.links.to(request.broker).is_none() {
        role.links.demand(request.broker);
    }
    let counts = Counts::default();
    // `join` closes everything the session holds before `leave` reports it as done.
    let outcome = join(&role, &link, &request, &entry, &fence, &counts).await;
    role.leave(request.session, &entry);
    drop(fence);

    let (up, down) = (counts.back.load(Ordering::Relaxed), counts.forth.load(Ordering::Relaxed));
    ::metrics::counter!(metrics::BYTES, "direction" => "up").increment(up);
    ::metrics::counter!(metrics::BYTES, "direction" => "down").increment(down);
    let code = outcome.code();
    ::metrics::counter!(metrics::SESSIONS_ENDED, "code" => code.as_str()).increment(1);
    debug!(%code, up, down, "session ended");
    let told = match outcome {
        Outcome::Ended(code) => {
            let code = code as u32;
            from_end::Message::SessionEnded(SessionEnded { session, code, up_bytes: up, down_bytes: down })
        }
        Outcome::NotJoined(code) => from_end::Message::HopFailed(HopFailed { session, code: code as u32 }),
        Outcome::NotReady(_) | Outcome::Cut => return,
    };
    let link = role.links.to(request.broker).unwrap_or(link);
    // Fails only if the stream has ended.
    let _ = link.send(told).await;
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
}

impl Outcome {
    fn code(&self) -> SessionCode {
        match self {
            Self::NotReady(code) | Self::NotJoined(code) | Self::Ended(code) => *code,
            Self::Cut => SessionCode::Revoked,
        }
    }
}

/// A parsed `Dial`.
struct Request {
    session: u128,
    ticket: Ticket,
    is_parked: bool,
    /// Node ID. Nothing else that a `Dial` says about the broker is trusted: see [`selvedge_link::end::End::listed`].
    broker: u64,
    host: Host,
    port: u16,
    transport: Transport,
    presenter: SpiffeId,
    lease_left_ms: u64,
    ready: Duration,
    idle: Option<Duration>,
    is_on_internet: bool,
}

impl Request {
    fn parse(dial: Dial) -> Result<Self, &'static str> {
        let deadline = Duration::from_millis(dial.deadline_ms);
        Ok(Self {
            session: session_id(&dial.session).ok_or("session")?,
            ticket: Ticket::from_bytes(&dial.ticket).ok_or("ticket")?,
            is_parked: dial.parked,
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
            is_on_internet: dial.internet,
        })
    }

    fn agrees_with(&self, start: &Start) -> bool {
        start.session == self.session
            && start.transport == self.transport
            && start.port == self.port
            && Host::parse(&start.host).is_ok_and(|host| host == self.host)
    }
}

/// The application's side of a session.
enum App {
    Tcp(TcpStream),
    Udp(SocketAddr),
}

impl App {
    fn address(&self) -> Result<SocketAddr, SessionCode> {
        match self {
            Self::Tcp(stream) => stream.peer_addr().map_err(|_| SessionCode::AppUnreachable),
            Self::Udp(address) => Ok(*address),
        }
    }
}

async fn join(role: &Role, link: &Link, request: &Request, entry: &Entry, fence: &Fenced, counts: &Counts) -> Outcome {
    let ready = tokio::select! {
        () = entry.cut.cancelled() => return Outcome::Cut,
        ready = timeout(request.ready, open(role, request)) => ready.unwrap_or(Err(SessionCode::AppTimeout)),
    };
    let session = request.session.to_be_bytes().to_vec();
    let ready = ready.and_then(|ready| {
        // Stored before the allow list is read again: a reload either finds the address, or is noticed here.
        let address = ready.0.address()?;
        let _ = entry.address.set(address);
        if role.is_allowed(address) { Ok(ready) } else { Err(SessionCode::NotAllowed) }
    });
    let (mut app, hop, app_rtt_us) = match ready {
        Ok(ready) => ready,
        Err(code) => {
            refuse(link, session, code).await;
            return Outcome::NotReady(code);
        }
    };
    if let App::Tcp(app) = &app {
        // Until the session has ended cleanly, closing the socket resets it.
        dial::reset_on_close(app);
    }
    let address = entry.address.get().map(|address| address.ip().to_string()).unwrap_or_default();
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::DialAnswer(DialAnswer { session, code: 0, app_rtt_us, address })).await;
    let accepted = tokio::select! {
        () = entry.cut.cancelled() => return Outcome::Cut,
        accepted = accept(role, request, hop).instrument(debug_span!("connector.handshake")) => accepted,
    };
    let mut hop = match accepted {
        Ok(hop) => hop,
        Err(code) => return Outcome::NotJoined(code),
    };
    let limits = Limits { cut: Some(&entry.cut), fence: Some((fence, role.hold())), idle: request.idle };
    let dead = contact::dead(role.links.contact(request.broker), hop.get_ref().0.as_raw_fd());
    let pump = async {
        match &mut app {
            App::Tcp(app) => copy::pump(app, &mut hop, counts, limits).await,
            App::Udp(address) => udp::pump(*address, &mut hop, counts, limits).await,
        }
    };
    let ended = tokio::select! {
        biased;
        ended = pump => ended,
        error = dead => Ended::Second(error),
    };
    if matches!(ended, Ended::Clean) {
        if let App::Tcp(app) = &app {
            dial::close_in_order(app);
        }
        return Outcome::Ended(ended.code());
    }
    debug!(%ended, "resetting both sides");
    dial::reset_on_close(hop.get_ref().0);
    Outcome::Ended(ended.code())
}

/// Checks the allow list, then opens the application and the hop at the same time.
async fn open(role: &Role, request: &Request) -> Result<(App, TcpStream, u64), SessionCode> {
    let mut addresses = role.permitted(&request.host, request.port).await?;
    // Whoever owns a public name decides which addresses it has.
    addresses.retain(|address| !(request.is_on_internet && selvedge_types::name::is_private(address.ip())));
    if addresses.is_empty() {
        return Err(SessionCode::NotAllowed);
    }
    let app = async {
        if request.transport == Transport::Udp {
            return Ok((App::Udp(addresses[0]), 0));
        }
        role.health.accessed(&request.host, request.port);
        let began = Instant::now();
        let span = debug_span!("connector.app_connect");
        let stream = dial::application(&addresses, request.ready)
            .instrument(span)
            .await
            .map_err(|error| dial::application_code(&error))?;
        let rtt_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX).max(1);
        Ok((App::Tcp(stream), rtt_us))
    };
    let hop = async {
        let parked = request.is_parked.then(|| role.parked.take(request.broker, &request.ticket)).flatten();
        match parked {
            Some(stream) => Ok(stream),
            None if request.is_parked => Err(SessionCode::HopTimeout),
            None => {
                let listed = timeout(LISTED_WAIT, role.end.listed(request.broker)).await;
                let broker = listed.map_err(|_| {
                    warn!(broker = request.broker, "session refused: its broker is not in the signed list");
                    SessionCode::HopTimeout
                })?;
                parked::open(&role.end.via, &broker, &request.ticket).await.map_err(|error| {
                    debug!(%error, "cannot open the hop");
                    SessionCode::HopTimeout
                })
            }
        }
    };
    let hop = hop.instrument(debug_span!("connector.dial", broker = request.broker, parked = request.is_parked));
    let ((app, rtt_us), hop) = tokio::try_join!(app, hop)?;
    Ok((app, hop, rtt_us))
}

/// Completes the end-to-end handshake and the exchange of `Start` and `Started`.
async fn accept(role: &Role, request: &Request, hop: TcpStream) -> Result<TlsStream<TcpStream>, SessionCode> {
    let acceptor = role.acceptor().map_err(|error| {
        tracing::warn!(%error, "cannot use this connector's certificate");
        SessionCode::Internal
    })?;
    let mut hop = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(hop))
        .await
        .map_err(|_| SessionCode::HandshakeFailed)?
        .map_err(|error| {
            debug!(%error, "end-to-end handshake failed");
            SessionCode::HandshakeFailed
        })?;
    let peer = tls::peer_of(hop.get_ref().1).map_err(|_| SessionCode::HandshakeFailed)?;
    if peer.id != request.presenter {
        return fail(hop, SessionCode::WrongPeer).await;
    }
    let start = match timeout(START_TIMEOUT, read_frame(&mut hop)).await {
        Ok(Ok(Frame::Start(start))) => start,
        Ok(Ok(_)) => return fail(hop, SessionCode::ProtocolError).await,
        Ok(Err(error)) => {
            debug!(%error, "cannot read `Start`");
            return fail(hop, SessionCode::ProtocolError).await;
        }
        Err(_) => return fail(hop, SessionCode::ProtocolError).await,
    };
    if !request.agrees_with(&start) {
        return fail(hop, SessionCode::StartMismatch).await;
    }
    let started = Started { version: FRAME_VERSION.min(start.version), session: request.session, features: 0 };
    write_frame(&mut hop, &Frame::Started(started)).await.map_err(|_| SessionCode::PeerGone)?;
    Ok(hop)
}

/// Sends `code` to the client if it is still connected, and returns it as the error.
async fn fail<T>(mut hop: TlsStream<TcpStream>, code: SessionCode) -> Result<T, SessionCode> {
    use tokio::io::AsyncWriteExt as _;
    let tell = async {
        write_frame(&mut hop, &Frame::Failed { code }).await.ok()?;
        hop.shutdown().await.ok()
    };
    // Best effort: the broker gets the code in any case.
    let _ = timeout(Duration::from_secs(1), tell).await;
    Err(code)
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
