//! Sorts a phone's packets into flows, each of which has a task of its own.
//!
//! **Invariant:** no packet is routed. Only DNS queries leave the portal outside a session.
//! **Invariant:** every task counts against a limit of its phone and one of the portal, and ends with its phone.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::places::{Place, Places};
use selvedge_proto::frame::Transport;
use selvedge_session::dns::Names;
use selvedge_session::ip::Header;
use selvedge_session::ip::fragments::{self, Reassembly};
use selvedge_session::ip::icmp::EchoRequest;
use selvedge_session::ip::packet::{Packet, Protocol};
use selvedge_session::ip::stack::Output as _;
use selvedge_session::udp::Post;
use selvedge_session::{Client, EchoOutcome, Error, Tunnel};
use selvedge_types::phone::{ADDRESS, ADDRESS_V6, MTU, POOL, SERVER};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::peer::Peer;
use super::{dns, tcp, udp};
use crate::Portal;
use crate::metric_names::PORTAL_LIMITS;

/// TCP connections and UDP sessions. A connection's buffers grow to 768 KiB.
const SESSIONS_MAX: usize = 8_192;
const SESSIONS_PER_PHONE_MAX: usize = 256;
/// DNS queries, and connections to the portal's own address.
const QUERIES_MAX: usize = 2_048;
const QUERIES_PER_PHONE_MAX: usize = 128;
/// Pings and refusals that have yet to be answered.
const REPLIES_MAX: usize = 2_048;
const REPLIES_PER_PHONE_MAX: usize = 32;
/// Phones that have sent fragments recently, of which each may hold 1 MiB.
const REASSEMBLIES_MAX: usize = 256;
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Tells phones apart in limits. Their addresses cannot: all have the same inner one, and many share an outer one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Serial(u64);

/// What the flows of all phones share.
pub(super) struct Shared {
    pub(super) portal: Arc<Portal>,
    pub(super) names: Names,
    pub(super) system_servers: dns::SystemServers,
    pub(super) sessions: Places<Serial>,
    pub(super) queries: Places<Serial>,
    pub(super) replies: Places<Serial>,
    reassemblies: Places<Serial>,
    next_serial: AtomicU64,
}

impl Shared {
    pub(super) fn new(portal: Arc<Portal>) -> Arc<Self> {
        Arc::new(Self {
            portal,
            names: Names::new(POOL.parse().expect("the pool is a valid network")),
            system_servers: dns::SystemServers::default(),
            sessions: Places::new(PORTAL_LIMITS, "phone_sessions", SESSIONS_MAX, SESSIONS_PER_PHONE_MAX),
            queries: Places::new(PORTAL_LIMITS, "phone_queries", QUERIES_MAX, QUERIES_PER_PHONE_MAX),
            replies: Places::new(PORTAL_LIMITS, "phone_replies", REPLIES_MAX, REPLIES_PER_PHONE_MAX),
            reassemblies: Places::new(PORTAL_LIMITS, "phone_fragments", REASSEMBLIES_MAX, 1),
            next_serial: AtomicU64::new(0),
        })
    }
}

/// The addresses of a packet from a phone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flow {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

/// The flows of one phone. Dropping it ends them.
pub(super) struct Flows(Arc<Phone>);

impl Flows {
    pub(super) fn new(shared: Arc<Shared>, peer: Arc<Peer>) -> Self {
        Self(Arc::new(Phone {
            serial: Serial(shared.next_serial.fetch_add(1, Ordering::Relaxed)),
            ended: peer.closed.child_token(),
            connections: Mutex::default(),
            destinations: Mutex::default(),
            fragments: Mutex::default(),
            shared,
            peer,
        }))
    }

    /// Takes a decrypted packet, which may be padded. Drops it instead of waiting.
    pub(super) fn receive(&mut self, packet: &[u8]) {
        let phone = &self.0;
        if !is_acceptable(packet) {
            return;
        }
        let Some(packet) = phone.reassemble(packet) else { return };
        let Some(Packet { from, to, protocol }) = Packet::parse(&packet) else { return };
        match protocol {
            Protocol::Tcp { is_first } => tcp::receive(phone, Flow { from, to }, &packet, is_first),
            Protocol::Udp(payload) => udp::receive(phone, Flow { from, to }, payload),
            Protocol::Echo => {
                if let Some(request) = EchoRequest::parse(&packet)
                    && let Some(place) = phone.shared.replies.take(phone.serial)
                {
                    phone.spawn(place, phone.clone().ping(request));
                }
            }
        }
    }
}

impl Drop for Flows {
    fn drop(&mut self) {
        self.0.ended.cancel();
    }
}

/// What the flows of one phone share.
pub(super) struct Phone {
    pub(super) shared: Arc<Shared>,
    pub(super) peer: Arc<Peer>,
    pub(super) serial: Serial,
    /// The packet queues of TCP connections.
    pub(super) connections: Mutex<BTreeMap<Flow, mpsc::Sender<Vec<u8>>>>,
    /// The same for UDP sessions.
    pub(super) destinations: Mutex<BTreeMap<SocketAddr, Post>>,
    fragments: Mutex<Option<Reassembly>>,
    ended: CancellationToken,
}

impl Phone {
    /// Runs a task, which keeps its place until it or the phone ends.
    pub(super) fn spawn(&self, place: Place<Serial>, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, or each wrapper would hold another copy.
        let task = self.ended.clone().run_until_cancelled_owned(Box::pin(task));
        selvedge_proto::spawn(async move {
            task.await;
            drop(place);
        });
    }

    /// Opens a session with the application that an address stands for; none if the flow is to be refused.
    pub(super) async fn open(&self, client: &Client, to: SocketAddr, transport: Transport) -> Option<Tunnel> {
        let opening = async {
            client.check_overload()?;
            let host = self.host_at(client, to.ip()).await?;
            client.open(&host, to.port(), transport).await
        };
        Box::pin(opening).await.inspect_err(|error| debug!(%error, %to, "cannot open a phone's session")).ok()
    }

    /// Delivers a packet, in fragments if necessary.
    pub(super) async fn send(&self, packet: Vec<u8>) {
        if let Err(error) = self.peer.send(&mut fragments::split(packet, MTU).into()).await {
            debug!(%error, "cannot deliver a packet to a phone");
        }
    }

    /// An address without a name is a host too, so that a broker decides and records the attempt.
    async fn host_at(&self, client: &Client, address: IpAddr) -> Result<String, Error> {
        Ok(self.shared.names.find(client, address).await?.unwrap_or_else(|| address.to_string()))
    }

    /// Returns a packet that is no fragment, or the one that this fragment completes.
    fn reassemble<'a>(self: &Arc<Self>, packet: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut fragments = self.fragments.lock();
        if let Some(reassembly) = fragments.as_mut() {
            return reassembly.take(packet);
        }
        let mut reassembly = Reassembly::default();
        let whole = reassembly.take(packet);
        if whole.is_none() {
            let place = self.shared.reassemblies.take(self.serial)?;
            *fragments = Some(reassembly);
            let phone = self.clone();
            self.spawn(place, async move {
                tokio::time::sleep(REASSEMBLY_TIMEOUT).await;
                *phone.fragments.lock() = None;
            });
        }
        whole
    }

    async fn ping(self: Arc<Self>, request: EchoRequest) {
        let to = request.header.to;
        let client = self.peer.client();
        let pinging = async {
            if to == SERVER { Ok(EchoOutcome::Replied) } else { client.echo(&self.host_at(&client, to).await?).await }
        };
        let outcome = pinging.await.inspect_err(|error| debug!(%error, %to, "cannot ping for a phone")).ok();
        if let Some(response) = outcome.and_then(|outcome| request.response(outcome)) {
            self.send(response).await;
        }
    }
}

/// Returns true if a packet is from the phone's own address, and for a single host that is not a phone.
fn is_acceptable(packet: &[u8]) -> bool {
    let Some((Header { from, to, .. }, _)) = Header::parse(packet) else { return false };
    let is_broadcast = matches!(to, IpAddr::V4(to) if to.is_broadcast());
    let is_host = !(is_broadcast || to.is_multicast() || to.is_unspecified());
    (from == ADDRESS || from == ADDRESS_V6) && to != from && is_host
}

#[cfg(test)]
mod tests {
    use selvedge_session::ip::packet::datagram;

    use super::*;

    fn padded(from: &str, to: &str) -> Vec<u8> {
        let [from, to] = [from, to].map(|address| SocketAddr::new(address.parse().unwrap(), 53));
        [datagram(from, to, b"hello").unwrap(), vec![0; 15]].concat()
    }

    #[test]
    fn a_spoofed_source_is_dropped() {
        assert!(is_acceptable(&padded(&ADDRESS.to_string(), "10.0.0.1")));
        assert!(is_acceptable(&padded(&ADDRESS_V6.to_string(), "2001:db8::1")));
        assert!(!is_acceptable(&padded("100.127.0.3", "10.0.0.1")));
        assert!(!is_acceptable(&padded("2001:db8::2", "2001:db8::1")));
        assert!(!is_acceptable(&padded(&ADDRESS.to_string(), "10.0.0.1")[..24]));
    }

    #[test]
    fn a_phone_cannot_address_other_phones() {
        let own = ADDRESS.to_string();
        for to in [own.as_str(), "224.0.0.251", "255.255.255.255", "0.0.0.0"] {
            assert!(!is_acceptable(&padded(&own, to)), "{to}");
        }
    }
}
