//! The public listener: connections, TLS, HTTP/1.1 and HTTP/2.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::{http1 as server1, http2 as server2};
use hyper::service::service_fn;
use hyper::{Request, StatusCode, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::ServerConfig;
use selvedge_link::places::{Place, subscriber};
use selvedge_proto::stall::{STALL_TIMEOUT, Streams, Watched};
use selvedge_proto::{forwarded, incoming, tls};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::debug;

use super::Portal;
use super::batch::{self, Batched};
use super::certificates::CHALLENGE_ALPN;
use super::http1::Checked;
use super::route::{self, Connection};

/// Bytes of a request's headers.
pub(super) const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Time limit for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long without a new request of a user who is signed in, a connection accepts no more, and closes once the others have finished.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// If none of its requests had a valid login: how long that may take, and how long an HTTP/1.1 connection may be idle.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the rest of an HTTP/2 request is read after an early response, which some clients would otherwise lose.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent requests on an HTTP/2 connection.
pub(super) const STREAMS_MAX: u32 = 128;
/// Bytes of uploads that can wait in memory, for one request and for one connection.
const WINDOW_BYTES: (u32, u32) = (1 << 20, 3 << 20);

/// `proxied` is for web servers that have terminated the browser's TLS.
pub(super) async fn serve(portal: Arc<Portal>, mut listener: incoming::Incoming, proxied: ServerConfig) {
    let builder = ServerConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has cipher suites for the default versions");
    let mut config = builder.with_no_client_auth().with_cert_resolver(portal.certificates.clone());
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), CHALLENGE_ALPN.to_vec()];
    let [direct, proxied] = [config, proxied].map(|config| TlsAcceptor::from(Arc::new(config)));
    while let Some((stream, source, place)) = accept(&portal, &mut listener).await {
        let is_proxied = forwarded::is_listed(source, &portal.config.load().forwarded_for_from);
        let acceptor = if is_proxied { &proxied } else { &direct };
        selvedge_proto::spawn(connection(portal.clone(), acceptor.clone(), stream, source, place));
    }
}

/// The next connection that is within the limits, and its source. `None` once the portal drains.
pub(super) async fn accept(portal: &Portal, listener: &mut incoming::Incoming) -> Option<(TcpStream, IpAddr, Place)> {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = portal.drain.cancelled() => return None,
        };
        let Ok((stream, from)) = accepted else {
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        let source = from.ip().to_canonical();
        if let Some(place) = portal.connections.take(subscriber(source)) {
            return Some((stream, source, place));
        }
    }
}

async fn connection(portal: Arc<Portal>, acceptor: TlsAcceptor, stream: TcpStream, source: IpAddr, place: Place) {
    let socket = SockRef::from(&stream);
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE_TIMEOUT)))
        .and_then(|()| socket.set_tcp_user_timeout(Some(STALL_TIMEOUT)));
    let (Ok(()), Ok(Ok(stream))) = (tuned, timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await) else { return };
    let connection = Arc::new(Connection { source, has_login: AtomicBool::new(false) });
    let served = match stream.get_ref().1.alpn_protocol() {
        Some(CHALLENGE_ALPN) => Ok(()),
        Some(b"h2") => {
            let (stream, flusher) = batch::wrap(stream);
            let streams = Streams::default();
            let serving = pin!(http2(portal, stream, connection, &streams));
            flusher.drive(serving, || !streams.is_empty()).await.and_then(|served| served.map_err(io::Error::other))
        }
        _ => http1(portal, stream, connection, place).await.map_err(io::Error::other),
    };
    if let Err(error) = served {
        debug!(%error, "connection of a browser failed");
    }
}

/// Serves HTTP/1.1. Each request is checked like the first and gets a parser of its own, which sees no other bytes.
async fn http1(
    portal: Arc<Portal>,
    stream: TlsStream<TcpStream>,
    connection: Arc<Connection>,
    place: Place,
) -> hyper::Result<()> {
    let opened = Instant::now();
    let mut next = Checked::first(stream, place).await;
    while let Some(stream) = next {
        let (portal, connection, progress) = (&portal, &connection, &stream.progress());
        let service = service_fn(move |request: Request<Incoming>| async move {
            let (head, body) = request.into_parts();
            let is_plain = head.version == Version::HTTP_11 && !head.headers.contains_key(header::UPGRADE);
            let mut body = Some(body);
            let mut response = route::respond(portal, connection, head, &mut body).await;
            let is_read = progress.is_request_read() && body.is_none_or(|unread| unread.is_end_stream());
            let is_welcome = connection.has_login.load(Ordering::Relaxed) || opened.elapsed() < IDLE_TIMEOUT;
            let is_rejected = matches!(response.status().as_u16(), 400 | 431);
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                progress.switch_protocols();
            } else if !is_plain || !is_read || !is_welcome || is_rejected || portal.drain.is_cancelled() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(|body| progress.watch(body)))
        });
        let mut serving = server1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades();
        (&mut serving).await?;
        let Some(stream) = serving.into_parts().map(|parts| parts.io.into_inner()) else { break };
        let idle = if connection.has_login.load(Ordering::Relaxed) { IDLE_TIMEOUT } else { CLOSE_TIMEOUT };
        next = stream.next(timeout(idle, portal.drain.cancelled())).await;
    }
    Ok(())
}

async fn http2(
    portal: Arc<Portal>,
    stream: Batched<TlsStream<TcpStream>>,
    connection: Arc<Connection>,
    streams: &Streams,
) -> hyper::Result<()> {
    let drain = portal.drain.clone();
    let last_request = Arc::new(Mutex::new(Instant::now()));
    let requested = last_request.clone();
    let own = connection.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        if own.has_login.load(Ordering::Relaxed) {
            *requested.lock() = Instant::now();
        }
        let (portal, connection) = (portal.clone(), own.clone());
        // Boxed, because it is moved several times on its way into a task.
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let mut body = Some(body);
            let response = route::respond(&portal, &connection, head, &mut body).await;
            if let Some(mut rest) = body.filter(|rest| !rest.is_end_stream()) {
                selvedge_proto::spawn(timeout(DISCARD_TIMEOUT, async move {
                    while let Some(Ok(_)) = rest.frame().await {}
                }));
            }
            Ok::<_, Infallible>(response.map(Watched::new))
        })
    });
    let mut serving = pin!(
        server2::Builder::new(streams.clone())
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .initial_stream_window_size(WINDOW_BYTES.0)
            .initial_connection_window_size(WINDOW_BYTES.1)
            .serve_connection(TokioIo::new(stream), service)
    );
    let idle_at = || *last_request.lock() + IDLE_TIMEOUT;
    let idle = async {
        while Instant::now() < idle_at() {
            sleep_until(idle_at()).await;
        }
    };
    tokio::select! {
        served = serving.as_mut() => return served,
        () = idle => {}
        () = drain.cancelled() => {}
    }
    serving.as_mut().graceful_shutdown();
    // The end of a response can wait in a buffer after its task has finished.
    let mut last_busy = Instant::now();
    loop {
        if !streams.is_empty() {
            last_busy = Instant::now();
        }
        match timeout(CLOSE_TIMEOUT, serving.as_mut()).await {
            Ok(served) => return served,
            Err(_) if connection.has_login.load(Ordering::Relaxed) && last_busy.elapsed() < STALL_TIMEOUT => {}
            Err(_) => return Ok(()),
        }
    }
}
