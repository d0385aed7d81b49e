//! Connections to other brokers: looks up their addresses and verifies their identities.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, RwLock};
use selvedge_domain::State;
use selvedge_domain::rows::Broker;
use selvedge_proto::identity::{Kind, Peer as PeerIdentity, SpiffeId};
use tokio::runtime::Handle;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tower::service_fn;

use crate::peers::detour::{Detour, Detours};
use crate::peers::links::{Links, Way};
use crate::peers::listen::Claim;
use crate::peers::transport::{Link, Steps, Stream, Transport};
use crate::peers::tunnel;
use crate::peers::watched::{PING_TIMEOUT, SILENCE_MAX, Side, TRANSFER_SILENCE_MAX, TRANSFER_SILENCE_MIN, Watched};
use crate::published::Published;

/// Connection timeout, handshake included.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// HTTP/2 window of one stream between brokers, bytes.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// HTTP/2 window of a connection between brokers, bytes.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Largest HTTP/2 frame between brokers, bytes: an entry is written at once, not in pieces that each wake the receiver.
pub(crate) const FRAME_BYTES_MAX: u32 = 1 << 20;
/// An idle connection is pinged, so that [`Watched`] notices a link that drops everything.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The slowest link that a call with a deadline allows for: a quarter of the documented minimum, because transfers share it.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;

/// The time to add to the deadline of a call for the bytes that it moves between brokers.
pub fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 * 1_000 / BYTES_PER_SECOND_MIN)
}

/// A connection to another broker; each call on it identifies its caller. Connects on first use and reconnects after a
/// failure.
pub type PeerChannel = InterceptedService<Channel, Stamp>;

/// Writes cluster ID, epoch and node ID into the metadata of each call.
#[derive(Clone)]
pub struct Stamp {
    cluster: String,
    node: u64,
    published: Arc<Published>,
}

impl Interceptor for Stamp {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let claim = Claim { cluster: self.cluster.clone(), node: self.node, epoch: epoch(&self.published.state()) };
        claim.write(request.metadata_mut())?;
        Ok(request)
    }
}

/// The epoch of a state; 0 before the cluster is initialised.
pub(crate) fn epoch(state: &State) -> u32 {
    if state.is_initialised() { state.position().epoch } else { 0 }
}

/// What a connection is for; each purpose has its own, so that none waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    /// Votes and heartbeats.
    Raft,
    Log,
    Snapshot,
    /// Leases, reports and other small calls.
    Control,
    Propose,
    /// Small calls of the broker's other services.
    Extra,
    /// Their large transfers.
    Bulk,
    /// Carries connections to other brokers, and so never takes a detour itself.
    Tunnel,
    /// The same for connections with large transfers.
    BulkTunnel,
}

impl Purpose {
    fn has_transfers(self) -> bool {
        matches!(self, Self::Log | Self::Snapshot | Self::Propose | Self::Bulk | Self::BulkTunnel)
    }

    /// The silence that a connection tolerates while the broker answers on others. A transfer that is aborted starts
    /// again, with twice the time.
    fn patience(self, aborted_after: Option<Duration>) -> Duration {
        if !self.has_transfers() {
            return SILENCE_MAX;
        }
        aborted_after.map_or(TRANSFER_SILENCE_MIN, |last| (2 * last).min(TRANSFER_SILENCE_MAX))
    }
}

/// Returns the address to dial for a node instead of the given one, which it advertises or was learned from others.
pub type DialOverride = Arc<dyn Fn(u64, Option<&str>) -> Option<String> + Send + Sync>;

/// This broker's connections.
#[derive(Clone)]
pub(crate) struct Dialer {
    inner: Arc<Inner>,
}

struct Inner {
    stamp: Stamp,
    transport: Arc<dyn Transport>,
    via: Option<DialOverride>,
    /// Addresses of nodes that are not in the state yet.
    learned: RwLock<BTreeMap<u64, String>>,
    /// Where nodes were found that no longer answer at their advertised addresses.
    found: RwLock<BTreeMap<u64, String>>,
    channels: Mutex<HashMap<(u64, Purpose), PeerChannel>>,
    detours: Detours,
    links: Links,
    /// The one that created the dialer: in a broker, Raft's.
    runtime: Handle,
}

impl Dialer {
    pub(crate) fn new(
        cluster: &[u8; 16],
        node: u64,
        published: Arc<Published>,
        transport: Arc<dyn Transport>,
        via: Option<DialOverride>,
    ) -> Self {
        let stamp = Stamp { cluster: hex::encode(cluster), node, published };
        Self {
            inner: Arc::new(Inner {
                stamp,
                transport,
                via,
                learned: RwLock::default(),
                found: RwLock::default(),
                channels: Mutex::default(),
                detours: Detours::default(),
                links: Links::default(),
                runtime: Handle::current(),
            }),
        }
    }

    /// Remembers a node's address until the state has it.
    pub(crate) fn learn(&self, node: u64, address: &str) {
        self.inner.learned.write().insert(node, address.to_owned());
    }

    /// Asks which broker listens at an address, and dials that broker there from now on.
    ///
    /// **Errors**: no broker of this cluster answers.
    pub(crate) async fn find(&self, address: &str) -> io::Result<()> {
        let link = self.inner.transport.connect(address).await?;
        let node = node_of(&link.peer).ok_or_else(|| io::Error::other("not a broker"))?;
        let known = self.inner.found.write().insert(node, address.to_owned());
        if known.as_deref() != Some(address) && self.inner.advertised(node).as_deref() != Some(address) {
            tracing::info!(peer = node, address, "found a broker at a new address");
        }
        Ok(())
    }

    /// The channel to a node.
    pub(crate) fn channel(&self, node: u64, purpose: Purpose) -> PeerChannel {
        let mut channels = self.inner.channels.lock();
        let connect = || {
            // A channel stays on the runtime that creates it, and Raft and the lease must not queue behind sessions.
            let is_for_raft = !matches!(purpose, Purpose::Propose | Purpose::Extra | Purpose::Bulk);
            let _entered = is_for_raft.then(|| self.inner.runtime.enter());
            self.connect_lazy(Target::Node(node, purpose))
        };
        channels.entry((node, purpose)).or_insert_with(connect).clone()
    }

    /// The runtime of Raft's connections.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }

    /// The brokers that are reached through others.
    pub(crate) fn detours(&self) -> &Detours {
        &self.inner.detours
    }

    /// What the connections have shown about each broker.
    pub(crate) fn links(&self) -> &Links {
        &self.inner.links
    }

    /// Returns true if connections can take detours.
    pub(crate) fn has_tunnels(&self) -> bool {
        self.inner.transport.steps().is_some()
    }

    /// Connects to a node, through another broker or directly.
    pub(crate) async fn connect(&self, node: u64, detour: Option<Detour>, purpose: Purpose) -> io::Result<Watched> {
        let address = self.inner.known_address(node)?;
        let (stream, way) = match detour {
            None => (self.inner.connect_directly(node, &address).await?, Way::Direct),
            Some(detour) => {
                let carrier = if purpose.has_transfers() { Purpose::BulkTunnel } else { Purpose::Tunnel };
                let tunnel = tunnel::open(self.channel(detour.via, carrier), node, detour.ended).await?;
                (stream_to(node, self.inner.steps()?.secure(tunnel, &address).await?, &address)?, Way::Detour)
            }
        };
        let link = self.inner.links.to(node);
        let patience = purpose.patience(link.aborted_after());
        Ok(Watched::new(stream, link, Side::Dialled { way, patience }))
    }

    /// Opens a connection to a node for another broker.
    pub(crate) async fn open(&self, node: u64) -> io::Result<Box<dyn Stream>> {
        self.inner.steps()?.open(&self.inner.known_address(node)?).await
    }

    async fn reach(&self, target: &Target) -> io::Result<Watched> {
        match *target {
            Target::Address(ref address) => {
                let side = Side::Dialled { way: Way::Direct, patience: SILENCE_MAX };
                Ok(Watched::new(self.inner.transport.connect(address).await?.stream, Arc::default(), side))
            }
            Target::Node(node, purpose @ (Purpose::Tunnel | Purpose::BulkTunnel)) => {
                self.connect(node, None, purpose).await
            }
            Target::Node(node, purpose) => match self.inner.detours.to(node) {
                None => tokio::select! {
                    biased;
                    stream = self.connect(node, None, purpose) => stream,
                    detour = self.inner.detours.found(node) => self.connect(node, detour, purpose).await,
                },
                detour => self.connect(node, detour, purpose).await,
            },
        }
    }

    /// A channel to whichever broker of this cluster listens at an address.
    pub(crate) fn channel_to_address(&self, address: &str) -> PeerChannel {
        self.connect_lazy(Target::Address(address.to_owned()))
    }

    fn connect_lazy(&self, target: Target) -> PeerChannel {
        let dialer = self.clone();
        let connector = service_fn(move |_| {
            let (dialer, target) = (dialer.clone(), target.clone());
            async move { dialer.reach(&target).await.map(TokioIo::new) }
        });
        // `connect` does TLS itself and looks up the address for each connection.
        let channel = Endpoint::from_static("http://broker.selvedge")
            .connect_timeout(CONNECT_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connector);
        InterceptedService::new(channel, self.inner.stamp.clone())
    }
}

#[derive(Clone)]
enum Target {
    Node(u64, Purpose),
    Address(String),
}

impl Inner {
    fn address(&self, node: u64) -> Option<String> {
        let known = self.advertised(node).or_else(|| self.learned.read().get(&node).cloned());
        let via = self.via.as_ref().and_then(|via| via(node, known.as_deref()));
        via.or_else(|| self.found.read().get(&node).cloned()).or(known)
    }

    fn advertised(&self, node: u64) -> Option<String> {
        // Removed brokers included: while one is still a member, it may have to agree to its removal.
        let broker = self.stamp.published.state().row::<Broker>(&node.to_be_bytes())?;
        (!broker.peer.is_empty()).then_some(broker.peer)
    }

    fn known_address(&self, node: u64) -> io::Result<String> {
        self.address(node).ok_or_else(|| io::Error::other(format!("the address of broker `{node}` is unknown")))
    }

    fn steps(&self) -> io::Result<&dyn Steps> {
        self.transport.steps().ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    async fn connect_directly(&self, node: u64, address: &str) -> io::Result<Box<dyn Stream>> {
        let stream = self.transport.connect(address).await.and_then(|link| stream_to(node, link, address));
        if stream.is_err() {
            // It has moved on: next time, the advertised address gets another chance. If this was an older address,
            // the broker may have been found elsewhere in the meantime.
            let mut found = self.found.write();
            if found.get(&node).is_some_and(|found| found == address) {
                found.remove(&node);
            }
        }
        stream
    }
}

/// Returns the stream of a link if it leads to the node.
fn stream_to(node: u64, link: Link, address: &str) -> io::Result<Box<dyn Stream>> {
    if node_of(&link.peer) != Some(node) {
        return Err(io::Error::other(format!("`{address}` belongs to `{}`, not to broker `{node}`", link.peer.id)));
    }
    Ok(link.stream)
}

/// The SPIFFE ID of a broker: its node ID in decimal.
///
/// **Errors**: the trust domain is invalid.
pub fn broker_id(trust_domain: &str, node: u64) -> Result<SpiffeId, selvedge_proto::identity::Error> {
    SpiffeId::new(trust_domain, Kind::Broker, &node.to_string())
}

/// The node ID of a broker, if written exactly as by [`broker_id`].
pub fn node_of(peer: &PeerIdentity) -> Option<u64> {
    if peer.id.kind() != Kind::Broker {
        return None;
    }
    let node: u64 = peer.id.id().parse().ok()?;
    (node.to_string() == peer.id.id()).then_some(node)
}

#[cfg(test)]
mod tests {
    use selvedge_proto::peer::ClockRequest;
    use selvedge_proto::peer::peer_client::PeerClient;

    use super::*;
    use crate::peers::transport::Listener;
    use crate::time::clock::SystemClock;

    struct Refusing;

    #[tonic::async_trait]
    impl Transport for Refusing {
        async fn listen(&self) -> io::Result<Box<dyn Listener>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        async fn connect(&self, _: &str) -> io::Result<Link> {
            Err(io::ErrorKind::ConnectionRefused.into())
        }
    }

    #[test]
    fn the_channel_for_the_lease_does_not_wait_for_the_runtime_that_first_asked_for_it() {
        let runtime = |()| tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let [raft, stuck] = [(); 2].map(runtime).map(Result::unwrap);
        let (published, _changes) = Published::new(SystemClock::shared());
        let dialer = raft.block_on(async { Dialer::new(&[7; 16], 1, published, Arc::new(Refusing), None) });
        dialer.learn(2, "b2:443");
        let mut client = stuck.block_on(async { PeerClient::new(dialer.channel(2, Purpose::Control)) });
        let answer =
            raft.block_on(async { tokio::time::timeout(CONNECT_TIMEOUT, client.clock(ClockRequest {})).await });
        assert_eq!(answer.expect("it has dialled").unwrap_err().code(), tonic::Code::Unavailable);
    }
}
