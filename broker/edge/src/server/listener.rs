//! The edge listener: what a connection must present before any work is done for it.
//!
//! Everything else meets silence: a connection is closed without a byte unless it presents, within [`SHOW_TIMEOUT`], a
//! knock under one of the accepted daily keys or a live ticket.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use selvedge_broker_core::overload::Work;
use selvedge_proto::control::control_server::ControlServer;
use selvedge_proto::hello::{self, Hello, Kind};
use selvedge_proto::incoming::Incoming;
use selvedge_proto::jobs::{self, Job};
use selvedge_proto::places::{Place, Places, prefix};
use selvedge_proto::{identity, tls};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::control::ControlService;
use super::shed_handshakes::ShedHandshakes;
use super::stream::{Attached, EdgeStream, Replayed};
use crate::caller::standing::{self, Unfit};
use crate::limits::{HELLO_TIMEOUT, OPEN_TIMEOUT};
use crate::registry::tickets::{Claim, Hop};
use crate::{Edge, metrics, splice};

/// Timeout for presenting a knock or a ticket.
pub const SHOW_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Machines give up on a handshake after this long, so one that has waited longer is not begun.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of connections that have presented nothing yet; further ones are closed.
pub const PENDING_MAX: usize = 4_096;
/// The same for one /24 or /48; further ones are closed.
pub const PENDING_PER_PREFIX_MAX: usize = 512;
/// Maximum number of concurrent handshakes; further ones wait in line.
pub const HANDSHAKES_MAX: usize = 64;
/// The same for one /24 or /48, so that stalled handshakes from one prefix keep nobody else waiting.
const HANDSHAKES_PER_PREFIX_MAX: usize = HANDSHAKES_MAX / 4;
/// How long this broker waits for an enrolment that has not reached it yet.
pub const ENROLMENT_WAIT: Duration = Duration::from_secs(2);
/// Maximum size of a message on a control stream in bytes.
pub const CONTROL_MESSAGE_BYTES_MAX: usize = 256 * 1024;
const ACCEPTED_QUEUE_MAX: usize = 64;
const ACCEPT_RETRY_AFTER: Duration = Duration::from_millis(100);
/// Only `Attach` is needed.
const STREAMS_PER_CONNECTION_MAX: u32 = 4;
const HTTP2_HEADER_BYTES_MAX: u32 = 16 * 1024;

/// Serves until `stop`.
pub(crate) async fn serve(edge: Arc<Edge>, listener: Incoming, stop: CancellationToken) -> io::Result<()> {
    let (accepted, connections) = mpsc::channel::<io::Result<EdgeStream>>(ACCEPTED_QUEUE_MAX);
    let service = ControlServer::new(ControlService(edge.clone()))
        .max_decoding_message_size(CONTROL_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(CONTROL_MESSAGE_BYTES_MAX * 16);
    let server = tonic::transport::Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_header_list_size(HTTP2_HEADER_BYTES_MAX)
        .add_service(service)
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.clone().cancelled_owned());
    let accepting = jobs::start(Job::vital("edge-accept", accept(edge, listener, accepted, stop)));
    let served = server.await.map_err(io::Error::other);
    accepting.abort();
    served
}

async fn accept(
    edge: Arc<Edge>,
    mut listener: Incoming,
    accepted: mpsc::Sender<io::Result<EdgeStream>>,
    stop: CancellationToken,
) {
    let pending = Pending::default();
    let lanes = Arc::new(Lanes::default());
    loop {
        let (socket, from) = tokio::select! {
            () = stop.cancelled() => return,
            result = listener.accept() => match result {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Most likely out of file descriptors: wait until some are free again.
                    tracing::warn!(%error, "the edge listener cannot accept connections; retrying");
                    tokio::time::sleep(ACCEPT_RETRY_AFTER).await;
                    continue;
                }
            },
        };
        let Some(slot) = pending.take(from.ip()) else {
            edge.strangers.count(from.ip(), "too_many");
            continue;
        };
        let connection = Connection { edge: edge.clone(), lanes: lanes.clone(), from, slot };
        let (accepted, stop) = (accepted.clone(), stop.clone());
        selvedge_proto::spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                attached = connection.serve(socket) => {
                    if let Some(stream) = attached {
                        // The receiver is dropped only at shutdown.
                        let _ = accepted.send(Ok(stream)).await;
                    }
                }
            }
        });
    }
}

/// A connection that has presented nothing yet.
struct Connection {
    edge: Arc<Edge>,
    lanes: Arc<Lanes>,
    from: SocketAddr,
    slot: Slot,
}

impl Connection {
    /// Reads what the connection presents; returns a control connection, or handles a hop.
    async fn serve(self, mut socket: TcpStream) -> Option<EdgeStream> {
        if let Err(error) = splice::tune(&socket) {
            tracing::debug!(%error, "cannot set socket options");
        }
        let read = tokio::time::timeout(SHOW_TIMEOUT, hello::read(&mut socket)).await;
        let refuse = |reason| {
            self.edge.strangers.count(self.from.ip(), reason);
            None
        };
        let hello = match read {
            Ok(Ok(hello)) => hello,
            Ok(Err(hello::Error::Ended | hello::Error::Io(_))) => return refuse("ended"),
            Ok(Err(_)) => return refuse("bad_hello"),
            Err(_) => return refuse("silent"),
        };
        match hello.kind() {
            Kind::Other => refuse("neither"),
            Kind::Control { knock } => {
                let secret = self.edge.ground.state().cluster().map(|row| row.knock_secret).unwrap_or_default();
                if !self.edge.knocks.admits(&secret, self.edge.ground.now_ms(), &knock) {
                    return refuse("knock");
                }
                if !has_priority(&hello)
                    && self.edge.overload().admit(Work::Handshake, self.from.ip().to_canonical()).is_err()
                    && !self.lanes.shed.wait_for_turn().await
                {
                    // Hops and connectors from the same prefix need the place.
                    drop((self.slot, hello));
                    self.lanes.shed.ignore(socket).await;
                    return None;
                }
                // Boxed, so that hops and strangers do not take the memory of a handshake.
                Box::pin(self.control(hello, socket)).await
            }
            Kind::Hop { ticket } => {
                let Hello { raw, hello_len, .. } = hello;
                let hop = Hop { stream: socket, raw: raw.into(), hello_len };
                match self.edge.tickets.claim(&ticket, hop) {
                    Claim::Given | Claim::Parked => {}
                    Claim::Unknown => self.edge.strangers.count(self.from.ip(), "ticket"),
                    Claim::WaitsForOpen => {
                        // In a small task of its own: there is one for most sessions of the last seconds.
                        let tickets = Arc::downgrade(&self.edge.tickets);
                        selvedge_proto::spawn(async move {
                            tokio::time::sleep(OPEN_TIMEOUT).await;
                            tickets.upgrade().inspect(|tickets| tickets.expire(&ticket));
                        });
                    }
                }
                None
            }
        }
    }

    async fn control(self, hello: Hello, socket: TcpStream) -> Option<EdgeStream> {
        let Self { edge, lanes, from, slot } = self;
        let lane = if has_priority(&hello) { &lanes.priority } else { &lanes.ordinary };
        let is_direct = socket
            .peer_addr()
            .is_ok_and(|peer| (peer.ip().to_canonical(), peer.port()) == (from.ip().to_canonical(), from.port()));
        let replayed = Replayed::new(Bytes::from(hello.raw), socket);
        let config = edge.tls.borrow().clone();
        let handshake = async {
            let _permits = tokio::time::timeout(HANDSHAKE_WAIT_MAX, lane.enter(from.ip())).await.ok()?;
            TlsAcceptor::from(config).accept(replayed).await.ok()
        };
        let Ok(Some(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await else {
            edge.strangers.count(from.ip(), "handshake");
            return None;
        };
        drop(slot);
        let Ok(peer) = tls::peer_of(stream.get_ref().1) else {
            edge.strangers.count(from.ip(), "handshake");
            return None;
        };
        edge.reached.now();
        let subject = fit(&edge, &peer).await;
        if let Err(unfit) = subject {
            edge.strangers.count(from.ip(), unfit.as_str());
            tracing::info!(
                id = %peer.id, serial = peer.serial, reason = unfit.as_str(),
                "refused a connection from a machine"
            );
        }
        // Without a free descriptor, a hang counts as an outage.
        let has_standby = matches!(peer.id.kind(), identity::Kind::Gateway | identity::Kind::Web);
        let socket = has_standby.then(|| stream.get_ref().0.duplicate()).and_then(Result::ok).map(Arc::new);
        let (connection, asked) = (CancellationToken::new(), CancellationToken::new());
        let attached = Attached {
            peer,
            subject,
            source: from,
            is_direct,
            socket,
            connection: connection.clone(),
            asked: asked.clone(),
        };
        // A connection that never gets its control stream must not take up a place.
        selvedge_proto::spawn(async move {
            if tokio::time::timeout(HELLO_TIMEOUT, asked.cancelled()).await.is_err() {
                connection.cancel();
            }
        });
        Some(EdgeStream::new(stream, attached))
    }
}

/// Returns true if the caller claims to serve many users. A false claim gains only a handshake.
fn has_priority(hello: &Hello) -> bool {
    hello.alpn.iter().any(|entry| entry == hello::ALPN_PRIORITY)
}

/// Checks an end against the state; a very recent enrolment may still be on its way here.
async fn fit(edge: &Edge, peer: &selvedge_proto::identity::Peer) -> Result<selvedge_domain::Id, Unfit> {
    let mut states = edge.ground.subscribe();
    let deadline = tokio::time::Instant::now() + ENROLMENT_WAIT;
    loop {
        let state = states.borrow_and_update().clone();
        match standing::check_stream(&state, peer, edge.ground.now_ms()) {
            Err(unfit) if unfit.may_pass() => match tokio::time::timeout_at(deadline, states.changed()).await {
                Ok(Ok(())) => {}
                _ => return Err(unfit),
            },
            checked => return checked,
        }
    }
}

/// Where handshakes wait. Connectors, gateways and portals do not queue behind clients.
#[derive(Default)]
struct Lanes {
    priority: Lane,
    ordinary: Lane,
    shed: ShedHandshakes,
}

/// Limits concurrent handshakes; further ones wait in line.
struct Lane {
    all: Arc<Semaphore>,
    by_prefix: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for Lane {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(HANDSHAKES_MAX)), by_prefix: Mutex::default() }
    }
}

impl Lane {
    /// Waits for a place of the prefix, then for one of the total.
    async fn enter(&self, from: IpAddr) -> [Option<OwnedSemaphorePermit>; 2] {
        let own = {
            let mut by_prefix = self.by_prefix.lock();
            by_prefix.retain(|_, own| own.strong_count() > 0);
            by_prefix.get(&prefix(from)).and_then(Weak::upgrade).unwrap_or_else(|| {
                let own = Arc::new(Semaphore::new(HANDSHAKES_PER_PREFIX_MAX));
                by_prefix.insert(prefix(from), Arc::downgrade(&own));
                own
            })
        };
        // Neither semaphore is ever closed.
        [own.acquire_owned().await.ok(), self.all.clone().acquire_owned().await.ok()]
    }
}

/// Places for connections that have presented nothing yet.
struct Pending {
    all: Arc<Semaphore>,
    by_prefix: Places<IpAddr>,
}

impl Default for Pending {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(PENDING_MAX)), by_prefix: Places::default() }
    }
}

impl Pending {
    fn take(&self, from: IpAddr) -> Option<Slot> {
        let all = self.all.clone().try_acquire_owned().ok()?;
        let by_prefix = self.by_prefix.take(prefix(from), PENDING_PER_PREFIX_MAX)?;
        ::metrics::gauge!(metrics::CONNECTIONS_PENDING).increment(1);
        Some(Slot { _all: all, _by_prefix: by_prefix })
    }
}

/// One such place, until it is dropped.
struct Slot {
    _all: OwnedSemaphorePermit,
    _by_prefix: Place<IpAddr>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        ::metrics::gauge!(metrics::CONNECTIONS_PENDING).decrement(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stalled_handshakes_keep_only_their_own_prefix_waiting() {
        let lane = Lane::default();
        let (near, far): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.1.1".parse().unwrap());
        let mut stalled = Vec::new();
        for _ in 0..HANDSHAKES_PER_PREFIX_MAX {
            stalled.push(lane.enter(near).await);
        }
        assert!(futures::poll!(std::pin::pin!(lane.enter("10.0.0.200".parse().unwrap()))).is_pending());
        assert!(futures::poll!(std::pin::pin!(lane.enter(far))).is_ready());
        stalled.pop();
        assert!(futures::poll!(std::pin::pin!(lane.enter(near))).is_ready());
    }

    #[test]
    fn one_prefix_cannot_take_all_places() {
        let pending = Pending::default();
        let near: IpAddr = "10.0.0.1".parse().unwrap();
        let slots: Vec<Slot> = (0..PENDING_PER_PREFIX_MAX).map(|_| pending.take(near).unwrap()).collect();
        assert!(pending.take("10.0.0.200".parse().unwrap()).is_none());
        assert!(pending.take("10.0.1.1".parse().unwrap()).is_some());
        drop(slots);
        assert!(pending.take(near).is_some());
        assert_eq!(pending.all.available_permits(), PENDING_MAX, "every place was released");
    }
}
