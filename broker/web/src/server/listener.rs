//! The listener: connections, TLS, HTTP/1.1 and HTTP/2.

use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderValue, header};
use axum::response::IntoResponse as _;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use ipnet::IpNet;
use selvedge_broker_context::Problem;
use selvedge_broker_context::route::Source;
use selvedge_broker_core::overload::Overload;
use selvedge_broker_jobs::certificate::{CHECK_INTERVAL, Certificates, acme, front};
use selvedge_proto::forwarded;
use selvedge_proto::incoming::Incoming;
use selvedge_proto::jobs::Job;
use selvedge_proto::places::{Places, prefix};
use selvedge_proto::stall::{self, Streams, Watched};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;

use super::drain::Lent;
use super::eviction::{Connection, Connections, FINISHING_MAX, PROXIES};
use super::metrics::{CONNECTIONS, CONNECTIONS_REFUSED_TOTAL};
use super::router;
use super::tunnel::Tunnels;
use crate::Context;
use crate::overload::pace_handshake;

/// Concurrent connections; each further one evicts another.
pub const CONNECTIONS_MAX: usize = 2_048;
/// The same per address prefix (/24, /48).
pub const CONNECTIONS_PER_PREFIX_MAX: usize = 512;
/// Room above both limits for evicted connections that are still finishing or closing. Beyond it, new ones are refused.
const EVICTED_MAX: usize = 2 * FINISHING_MAX;
/// Time limit for a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for receiving a request's headers.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long without a new request, a connection accepts no more and closes once running requests finish.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent requests per HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 64;
/// Stands for the unknown port of a caller that a proxy has named.
const FORWARDED_PORT: u16 = 0;
const HEADER_BYTES_MAX: usize = 32 * 1024;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a certificate order may take.
const ORDER_ROUND_MAX: Duration = Duration::from_secs(30 * 60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A running web listener.
pub struct Web {
    address: SocketAddr,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Web {
    /// Serves until [`Web::stop`].
    pub fn serve(
        context: Arc<Context>,
        console: router::Console,
        listener: Incoming,
        certificates: Arc<Certificates>,
    ) -> Self {
        let address = listener.address();
        let (stop, tasks) = (context.stopping.clone(), TaskTracker::new());
        let _ = context.jobs.certificates.set(certificates.clone());
        let jobs = context.cluster.jobs().group(&stop, &tasks);
        jobs.start(Job::restarting("acme", context.jobs.clone(), acme::keep).overdue_after(ORDER_ROUND_MAX));
        jobs.start(Job::restarting("web-server-probe", context.jobs.clone(), front::probe));
        let server = Server {
            reached: context.jobs.site.reached.clone(),
            public: context.jobs.public.clone(),
            port: address.port(),
            proxies: context.jobs.site.forwarded_for_from.as_slice().into(),
            overload: context.limits.overload.clone(),
            tunnels: context.jobs.site.websocket.then(|| Tunnels::new(context.edge.clone(), listener.handover())),
            router: router::router(context, console),
            certificates,
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX + EVICTED_MAX)),
            prefixes: Places::default(),
            evictable: Connections::default(),
            stop: stop.clone(),
            tasks: tasks.clone(),
        };
        jobs.start(Job::vital("web-listener", server.run(listener)));
        Self { address, stop, tasks }
    }

    /// Address that the listener is bound to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections and gives running requests a few seconds to finish.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::debug!("closed web connections before their requests finished");
        }
    }
}

struct Server {
    port: u16,
    reached: Arc<OnceLock<()>>,
    proxies: Arc<[IpNet]>,
    public: Arc<acme::Public>,
    overload: Arc<Overload>,
    tunnels: Option<Tunnels>,
    router: Router,
    certificates: Arc<Certificates>,
    connections: Arc<Semaphore>,
    prefixes: Places<IpAddr>,
    evictable: Connections,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Server {
    async fn run(self, mut listener: Incoming) {
        let mut check = tokio::time::interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                _ = check.tick() => {
                    let (certificates, public) = (self.certificates.clone(), self.public.clone());
                    self.tasks.spawn_blocking(move || certificates.refresh(public.end_ms()));
                }
                accepted = listener.accept() => match accepted {
                    Ok((stream, source)) => self.accept(stream, source),
                    Err(error) => {
                        // Out of file descriptors, or the connection closed while queued: neither stops the listener.
                        tracing::debug!(%error, "cannot accept a web connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    fn accept(&self, stream: TcpStream, source: SocketAddr) {
        let Ok(permit) = self.connections.clone().try_acquire_owned() else {
            return refused("cap");
        };
        if self.reached.get().is_none() && stream.local_addr().is_ok_and(|local| local.port() == self.port) {
            let _ = self.reached.set(());
        }
        let proxies = self.proxies.clone();
        let is_proxy = self.is_from_proxy(&stream, source);
        let prefix_max = if is_proxy { CONNECTIONS_MAX } else { CONNECTIONS_PER_PREFIX_MAX };
        // Apart from the proxy's neighbours, such as the CLI on loopback.
        let counted_as = if is_proxy { PROXIES } else { source.ip() };
        let Some(place) = self.prefixes.take(prefix(counted_as), prefix_max + EVICTED_MAX) else {
            return refused("prefix_cap");
        };
        let acceptor = TlsAcceptor::from(self.certificates.with(self.public.clone()));
        let (router, tunnels, stop) = (self.router.clone(), self.tunnels.clone(), self.stop.clone());
        let overload = self.overload.clone();
        let entry = Arc::new(self.evictable.add(counted_as));
        self.tasks.spawn(async move {
            let _held = (permit, place, Open::new());
            let serving = async {
                pace_handshake(&overload, source.ip()).await;
                connection(stream, source, proxies, is_proxy, acceptor, router, tunnels, &entry, &stop).await;
            };
            tokio::select! {
                () = serving => {}
                () = entry.must_close() => {}
                // A response that is not read would otherwise keep the connection open.
                () = async { stop.cancelled().await; tokio::time::sleep(STOP_TIMEOUT).await } => {}
            }
        });
    }

    /// Connections to `listen_local` and inside WebSockets arrive on other ports. Their callers write their own headers,
    /// even if they share a proxy's address.
    fn is_from_proxy(&self, stream: &TcpStream, source: SocketAddr) -> bool {
        forwarded::is_listed(source.ip(), &self.proxies)
            && source.port() != FORWARDED_PORT
            && stream.local_addr().ok().is_none_or(|local| local.port() == self.port)
    }
}

async fn connection(
    stream: TcpStream,
    source: SocketAddr,
    proxies: Arc<[IpNet]>,
    is_proxy: bool,
    acceptor: TlsAcceptor,
    router: Router,
    tunnels: Option<Tunnels>,
    entry: &Arc<Connection>,
    stop: &CancellationToken,
) {
    let _ = stream.set_nodelay(true);
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(_)) => return refused("handshake"),
        Err(_) => return refused("timeout"),
    };
    if stream.get_ref().1.alpn_protocol() == Some(selvedge_acme::CHALLENGE_ALPN) {
        // The handshake was the answer.
        return;
    }
    let (asked, last) = watch::channel(());
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let tracked = entry.clone();
    let service = hyper::service::service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        asked.send_replace(());
        let running = tracked.begin_request();
        let caller = if is_proxy {
            let caller = forwarded::caller(request.headers(), &proxies);
            caller.map(|ip| SocketAddr::new(ip, FORWARDED_PORT)).ok_or(forwarded::MISSING)
        } else if !proxies.is_empty() && request.headers().contains_key("x-forwarded-for") {
            // Otherwise all its callers would pass for the web server, whose address may be privileged.
            Err("a web server must connect to `listen`, from an address in `web.forwarded_for_from`")
        } else {
            Ok(source)
        };
        let unrouted = match caller {
            Ok(caller) => {
                // With HTTP/2, a proxy carries many callers on one connection.
                if is_proxy && !is_http2 {
                    tracked.assign_to(caller.ip());
                }
                request.extensions_mut().insert(Source(caller));
                tunnels.as_ref().filter(|_| !is_http2).and_then(|tunnels| tunnels.accept(&mut request, caller))
            }
            Err(why) => Some(Problem::invalid(why).into_response()),
        };
        let (parts, body) = request.into_parts();
        let (body, rest) = Lent::new(body);
        let answer = router.clone().oneshot(axum::extract::Request::from_parts(parts, axum::body::Body::new(body)));
        async move {
            stall::request_began();
            if let Some(response) = unrouted {
                return Ok(response.map(Watched::new));
            }
            let mut answer = answer.await;
            if is_http2 {
                rest.drain().await;
            } else if rest.is_left()
                && let Ok(answer) = &mut answer
            {
                // The client may wait for permission to send the rest, or send it and take it for the next request.
                answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            answer.map(|answer| answer.map(|body| Watched::new(running.until_sent(body))))
        }
    });
    let ended = if is_http2 {
        let streams = Streams::default();
        let serving = http2::Builder::new(streams.clone())
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .max_header_list_size(HEADER_BYTES_MAX as u32)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .serve_connection(TokioIo::new(stream), service);
        until_idle(serving, http2::Connection::graceful_shutdown, streams.finished(), last, entry, stop).await
    } else {
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        let finish = http1::UpgradeableConnection::graceful_shutdown;
        stall::unless_stalled(until_idle(serving.with_upgrades(), finish, std::future::pending(), last, entry, stop))
            .await
            .flatten()
    };
    if let Some(Err(error)) = ended {
        tracing::debug!(%error, "web connection failed");
    }
}

/// Serves a connection, and has it `finish` once no request has come for a while, on eviction, or at `stop`.
/// From then on, it is dropped when it is `overdue`.
async fn until_idle<C: Future>(
    serving: C,
    finish: fn(Pin<&mut C>),
    overdue: impl Future<Output = ()>,
    mut requests: watch::Receiver<()>,
    entry: &Connection,
    stop: &CancellationToken,
) -> Option<C::Output> {
    let mut serving = pin!(serving);
    let idle = async { while let Ok(Ok(())) = tokio::time::timeout(IDLE_TIMEOUT, requests.changed()).await {} };
    tokio::select! {
        ended = serving.as_mut() => return Some(ended),
        _ = stop.run_until_cancelled(idle) => {}
        () = entry.must_finish() => {}
    }
    finish(serving.as_mut());
    tokio::select! {
        ended = serving => Some(ended),
        () = overdue => None,
    }
}

pub(super) fn refused(reason: &'static str) {
    ::metrics::counter!(CONNECTIONS_REFUSED_TOTAL, "reason" => reason).increment(1);
}

/// Counts an open connection in the gauge.
struct Open;

impl Open {
    fn new() -> Self {
        ::metrics::gauge!(CONNECTIONS).increment(1);
        Self
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        ::metrics::gauge!(CONNECTIONS).decrement(1);
    }
}
