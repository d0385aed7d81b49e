//! The peer listener: checks what each call claims against the identity that its connection has proven.

use std::cell::OnceCell;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use http::{HeaderMap, HeaderValue};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use selvedge_domain::State;
use selvedge_domain::rows::{AuthorityStanding, Certificate};
use selvedge_proto::identity::Peer as PeerIdentity;
use selvedge_proto::peer::peer_server::PeerServer;
use selvedge_proto::peer::raft_server::RaftServer;
use selvedge_proto::places::Places;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Request, Status};
use tower::Service as _;

use crate::metrics::PEER_REFUSED_TOTAL;
use crate::peers::dial::{CONNECTION_WINDOW_BYTES, Dialer, FRAME_BYTES_MAX, STREAM_WINDOW_BYTES, epoch, node_of};
use crate::peers::service::PeerService;
use crate::peers::transport::{Handshake, Link, Listener, Stream};
use crate::peers::watched::{PING_TIMEOUT, Side, Watched};
use crate::published::Published;
use crate::raft::service::RaftService;

/// Timeout of a handshake on the peer listener.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent handshakes on the peer listener; further connections wait.
pub const HANDSHAKES_MAX: usize = 64;
/// How long in-flight calls may take to finish when a connection is closed; streams never end by themselves.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a removed broker may stay connected, to learn of its removal.
const TOLD_WITHIN: Duration = Duration::from_secs(5);
/// Connections per broker; it needs one for each purpose, and broken ones may linger.
pub const CONNECTIONS_PER_BROKER_MAX: usize = 64;
const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

const CLUSTER_KEY: &str = "selvedge-cluster";
const EPOCH_KEY: &str = "selvedge-epoch";
const NODE_KEY: &str = "selvedge-node";
/// The answer to a permanently removed broker, which recognises it by this text.
pub(crate) const REMOVED: &str = "this broker was removed (SE0104)";

/// What a call claims about its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) epoch: u32,
}

impl Claim {
    pub(crate) fn write(&self, to: &mut MetadataMap) -> Result<(), Status> {
        let cluster =
            MetadataValue::try_from(&self.cluster).map_err(|_| Status::internal("the cluster ID is not valid text"))?;
        to.insert(CLUSTER_KEY, cluster);
        to.insert(EPOCH_KEY, MetadataValue::from(self.epoch));
        to.insert(NODE_KEY, MetadataValue::from(self.node));
        Ok(())
    }
}

/// The caller of a call on the peer listener, identified by its certificate. Found in the request's extensions, also by
/// services that the broker registers next to this crate's.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Node ID.
    pub node: u64,
    /// Identity in the certificate.
    pub identity: Arc<PeerIdentity>,
}

impl Caller {
    /// Returns the caller of a request.
    ///
    /// **Errors**: `unauthenticated` if the request did not come through the peer listener.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        request
            .extensions()
            .get::<Self>()
            .cloned()
            .ok_or_else(|| Status::unauthenticated("the call did not come through the peer listener"))
    }

    /// Returns true if the certificate is from a compromised authority, and the state does not vouch for its key.
    /// `keys` caches [`State::broker_keys`], which reads every certificate.
    pub(crate) fn may_be_thief(&self, state: &State, keys: &OnceCell<Vec<(u64, Vec<u8>)>>) -> bool {
        let peer = &*self.identity;
        if state.authority_standing(peer.authority) != AuthorityStanding::Compromised {
            return false;
        }
        let is_own =
            |row: Certificate| !row.revoked && row.key_sha256 == peer.spki_sha256 && row.subject == peer.id.to_string();
        // The slow scan finds the key of an issuer that certified itself again without a quorum.
        let is_recorded = state.row::<Certificate>(peer.serial.as_bytes()).is_some_and(is_own)
            || keys.get_or_init(|| state.broker_keys()).contains(&(self.node, peer.spki_sha256.to_vec()));
        self.is_removed(state) || !is_recorded
    }

    /// A removed broker's row is kept until the epoch ends, so its removal stays known.
    fn is_removed(&self, state: &State) -> bool {
        state.broker_standing(self.node).is_some_and(|broker| broker.removed)
    }

    /// Waits until the caller is removed. One that was removed before gets a moment to call and learn of it.
    async fn removed(&self, published: &Published) {
        let mut brokers = published.brokers();
        if self.is_removed(&published.state()) {
            return tokio::time::sleep(TOLD_WITHIN).await;
        }
        while !self.is_removed(&published.state()) {
            if brokers.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The services of the peer listener. Each call must first name its caller, as in the certificate, and this cluster and
/// epoch.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) cluster: String,
    pub(crate) published: Arc<Published>,
    pub(crate) dialer: Dialer,
    pub(crate) peer: PeerServer<PeerService>,
    pub(crate) raft: RaftServer<RaftService>,
    /// What the broker registers next to this crate's services.
    pub(crate) others: Routes,
}

type Answer = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

impl Services {
    fn check(&self, caller: &Caller, headers: &HeaderMap) -> Result<(), (&'static str, Status)> {
        let refused = |reason, message| Err((reason, Status::permission_denied(message)));
        let text = |key| headers.get(key).map(HeaderValue::to_str)?.ok();
        let claim = (text(CLUSTER_KEY), text(NODE_KEY).map(str::parse::<u64>), text(EPOCH_KEY).map(str::parse::<u32>));
        let (Some(cluster), Some(Ok(node)), Some(Ok(claimed))) = claim else {
            return refused("node", "the call does not identify its caller");
        };
        if cluster != self.cluster {
            return refused("cluster", "the call is for another cluster");
        }
        if caller.node != node {
            return refused("node", "the caller's node ID does not match its certificate");
        }
        let state = self.published.state();
        let epoch = epoch(&state);
        if claimed != 0 && epoch != 0 && claimed != epoch {
            return refused("epoch", "the call is for another epoch");
        }
        let standing = state.broker_standing(caller.node);
        if standing.as_ref().is_some_and(|broker| broker.removed) {
            return refused("removed", REMOVED);
        }
        // An epoch's number is when it began, in seconds. A broker that joined after the state this epoch was begun
        // from has no row, so nothing would show that it was removed.
        if standing.is_none() && caller.identity.issued_ms < u64::from(epoch) * 1_000 {
            return refused("epoch", "the certificate is from an earlier epoch");
        }
        Ok(())
    }

    fn call(&self, caller: &Caller, mut request: http::Request<Body>) -> Answer {
        if let Err((reason, status)) = self.check(caller, request.headers()) {
            ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => reason).increment(1);
            tracing::warn!(reason, caller = caller.node, "refused a call from a peer");
            return ready(Ok(status.into_http())).boxed();
        }
        request.extensions_mut().insert(caller.clone());
        let within = within(request.headers());
        let service = request.uri().path().trim_start_matches('/').split('/').next();
        let answer = match service {
            Some(<PeerServer<PeerService> as NamedService>::NAME) => self.peer.clone().call(request),
            Some(<RaftServer<RaftService> as NamedService>::NAME) => self.raft.clone().call(request),
            _ => self.others.clone().call(request).boxed(),
        };
        let Some(within) = within else { return answer };
        let late = |_| Ok(Status::deadline_exceeded("the call's deadline has passed").into_http());
        tokio::time::timeout(within, answer).map(move |answer| answer.unwrap_or_else(late)).boxed()
    }
}

/// How long the caller waits for an answer; `None` if it does not say.
///
/// **Source** gRPC over HTTP/2, "Requests": `Timeout` is at most eight digits and a unit.
fn within(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let unit = match text.chars().last()? {
        'H' => Duration::from_secs(3_600),
        'M' => Duration::from_secs(60),
        'S' => Duration::from_secs(1),
        'm' => Duration::from_millis(1),
        'u' => Duration::from_micros(1),
        'n' => Duration::from_nanos(1),
        _ => return None,
    };
    text[..text.len() - 1].parse().ok().and_then(|number| unit.checked_mul(number))
}

/// Serves until `stop` is cancelled.
pub(crate) async fn serve(mut listener: Box<dyn Listener>, services: Services, stop: CancellationToken) {
    let services = Arc::new(services);
    let lane = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let places = Arc::new(Places::<u64>::default());
    let connections = TaskTracker::new();
    while let Some(handshake) = stop.run_until_cancelled(accept(&mut *listener)).await {
        let Ok(permit) = lane.clone().acquire_owned().await else { break };
        let (services, places, stop) = (services.clone(), places.clone(), stop.clone());
        connections.spawn(async move {
            let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, shake(handshake));
            let shaken = match stop.run_until_cancelled(shaken).await {
                Some(Ok(shaken)) => shaken,
                Some(Err(_)) => Err(io::ErrorKind::TimedOut.into()),
                None => return,
            };
            drop(permit);
            match shaken {
                Ok((stream, caller)) => match places.take(caller.node, CONNECTIONS_PER_BROKER_MAX) {
                    Some(_place) => converse(stream, caller, services, stop).await,
                    None => ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "connections").increment(1),
                },
                Err(error) => {
                    ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "handshake").increment(1);
                    tracing::debug!(%error, "a handshake on the peer listener failed");
                }
            }
        });
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

async fn accept(listener: &mut dyn Listener) -> Handshake {
    loop {
        match listener.accept().await {
            Ok(handshake) => return handshake,
            Err(error) => {
                // Probably out of file descriptors: wait until some are released.
                tracing::warn!(%error, "the peer listener cannot accept connections");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn shake(handshake: Handshake) -> io::Result<(Box<dyn Stream>, Caller)> {
    let Link { stream, peer: identity } = handshake.await?;
    let node = node_of(&identity).ok_or_else(|| io::Error::other("the certificate has no node ID"))?;
    Ok((stream, Caller { node, identity: Arc::new(identity) }))
}

/// Answers calls on an authenticated connection, until this broker stops or the caller is removed.
async fn converse(stream: Box<dyn Stream>, caller: Caller, services: Arc<Services>, stop: CancellationToken) {
    let call = |request: http::Request<Incoming>| services.call(&caller, request.map(Body::new));
    let stream = Watched::new(stream, services.dialer.links().to(caller.node), Side::Accepted);
    let connection = server().serve_connection(TokioIo::new(stream), hyper::service::service_fn(call));
    tokio::pin!(connection);
    let served = tokio::select! {
        served = &mut connection => served,
        _ = stop.run_until_cancelled(caller.removed(&services.published)) => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(CLOSE_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "a connection on the peer listener failed");
    }
}

fn server() -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        // Otherwise 20 calls that time out while this broker is busy close the connection, and fail all others on it.
        .max_pending_accept_reset_streams(STREAMS_PER_CONNECTION_MAX as usize)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        // gRPC does not need it.
        .auto_date_header(false);
    builder
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_call_is_served_behind_many_that_were_cancelled_before_they_were_read() {
        // RFC 9113: SETTINGS, HEADERS of `GET /` and RST_STREAM with CANCEL, then HEADERS of `POST /`.
        let frame =
            |kind, flags, stream, body: &[u8]| [&[0, 0, body.len() as u8, kind, flags, 0, 0, 0, stream], body].concat();
        let mut sent = vec![b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])];
        for stream in (1..200).step_by(2) {
            sent.extend([frame(1, 5, stream, &[0x82, 0x86, 0x84]), frame(3, 0, stream, &[0, 0, 0, 8])]);
        }
        sent.push(frame(1, 5, 201, &[0x83, 0x86, 0x84]));
        let (mut caller, stream) = tokio::io::duplex(1 << 16);
        caller.write_all(&sent.concat()).await.unwrap();
        let served = CancellationToken::new();
        let call = |request: http::Request<Incoming>| {
            if request.method() == http::Method::POST {
                served.cancel();
            }
            ready(Ok::<_, Infallible>(http::Response::new(Body::empty())))
        };
        let connection = server().serve_connection(TokioIo::new(stream), hyper::service::service_fn(call));
        let ended = served.run_until_cancelled(connection).await;
        assert!(ended.is_none(), "{ended:?}");
    }
}
