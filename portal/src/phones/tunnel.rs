//! One phone's WireGuard state: keys, timers and public address.
//!
//! **Invariant:** only an authenticated packet that is not a replay changes the phone's address.
//! **Invariant:** no plaintext waits here for a handshake, so none can leave after its session was cut.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use bytes::BytesMut;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgData, WgKind};
use gotatun::x25519::{PublicKey, StaticSecret};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::handshakes::Initiation;
use super::inbox::{Datagram, Inbox};
use super::socket::{Route, Socket};

/// WireGuard pads packets to a multiple of this.
const PADDING_BYTES: usize = 16;

/// A phone's public key.
pub(super) type Key = [u8; 32];

/// What all tunnels share.
pub(super) struct Interface {
    pub(super) socket: Socket,
    pub(super) private_key: StaticSecret,
    pub(super) public_key: PublicKey,
    /// Checks that the sender of a handshake message knows our public key. Never asks for a cookie.
    pub(super) mac_check: Arc<RateLimiter>,
    pub(super) closed: CancellationToken,
    indices: IndexTable,
    by_index: RwLock<HashMap<u32, Weak<Tunnel>>>,
    inbox_bytes: Arc<AtomicUsize>,
}

impl Interface {
    pub(super) fn new(socket: Socket, private_key: StaticSecret) -> Self {
        let public_key = PublicKey::from(&private_key);
        Self {
            socket,
            private_key,
            public_key,
            mac_check: Arc::new(RateLimiter::new(&public_key, u64::MAX)),
            closed: CancellationToken::new(),
            indices: IndexTable::from_os_rng(),
            by_index: RwLock::default(),
            inbox_bytes: Arc::default(),
        }
    }

    pub(super) fn tunnel(&self, index: u32) -> Option<Arc<Tunnel>> {
        self.by_index.read().get(&index)?.upgrade()
    }

    /// Forgets the indices of expired keys, and the addresses that gotatun has counted.
    pub(super) fn tidy(&self) {
        self.by_index.write().retain(|index, _| self.indices.in_use(*index));
        self.mac_check.try_reset_count();
    }
}

pub(super) struct Tunnel {
    pub(super) key: Key,
    pub(super) inbox: Inbox,
    /// Notified by each authentic handshake message.
    pub(super) handshake: Notify,
    pub(super) closed: CancellationToken,
    pub(super) addresses: watch::Sender<IpAddr>,
    interface: Arc<Interface>,
    state: Mutex<State>,
}

struct State {
    noise: Tunn,
    route: Route,
    /// The response to the latest initiation, withheld while a broker checks the key.
    response: Option<WgKind>,
}

/// Encrypted packets for one system call.
struct Batch {
    route: Route,
    datagrams: Vec<u8>,
    datagram_bytes: usize,
}

impl Tunnel {
    pub(super) fn new(interface: Arc<Interface>, key: Key, route: Route) -> Arc<Self> {
        let private_key = interface.private_key.clone();
        let noise =
            Tunn::new(private_key, key.into(), None, None, interface.indices.clone(), interface.mac_check.clone());
        Arc::new(Self {
            key,
            inbox: Inbox::new(interface.inbox_bytes.clone()),
            handshake: Notify::new(),
            closed: interface.closed.child_token(),
            addresses: watch::Sender::new(route.address()),
            interface,
            state: Mutex::new(State { noise, route, response: None }),
        })
    }

    pub(super) fn address(&self) -> IpAddr {
        self.state.lock().route.address()
    }

    pub(super) fn route(&self) -> Route {
        self.state.lock().route
    }

    fn move_to(&self, state: &mut State, route: Route) {
        if route.address() != state.route.address() {
            self.addresses.send_replace(route.address());
        }
        state.route = route;
    }

    /// Returns true if the initiation is authentic and new. Sends nothing until [`Self::respond`].
    pub(super) fn verify(&self, initiation: Initiation) -> bool {
        let mut state = self.state.lock();
        let TunnResult::WriteToNetwork(response) = state.noise.handle_incoming_packet(initiation.packet.into()) else {
            return false;
        };
        self.move_to(&mut state, initiation.route);
        state.response = Some(response);
        self.handshake.notify_one();
        true
    }

    /// Sends the withheld handshake response, if there is one.
    pub(super) fn respond(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if let Some(response) = state.response.take() {
            self.send_control(state.route, response);
        }
    }

    /// Handles a datagram from the inbox, and returns the IP packet in it, with its padding.
    pub(super) fn decrypt(self: &Arc<Self>, Datagram { route, bytes }: Datagram) -> Option<Packet> {
        let message = self.interface.mac_check.verify_packet(route.remote, Packet::from_bytes(bytes)).ok()?;
        let mut state = self.state.lock();
        match state.noise.handle_incoming_packet(message) {
            TunnResult::WriteToTunnel(packet) => {
                self.move_to(&mut state, route);
                (!packet.is_empty()).then_some(packet)
            }
            // The phone has responded to our initiation.
            TunnResult::WriteToNetwork(confirmation) => {
                self.move_to(&mut state, route);
                self.send_control(route, confirmation);
                self.handshake.notify_one();
                None
            }
            TunnResult::Done | TunnResult::Err(_) => None,
        }
    }

    /// Runs WireGuard's timers, which close the tunnel of a phone that has gone.
    pub(super) fn tick(self: &Arc<Self>) {
        self.inbox.shrink();
        let mut state = self.state.lock();
        match state.noise.update_timers() {
            Ok(Some(message)) => self.send_control(state.route, message),
            Ok(None) => {}
            Err(_) => self.closed.cancel(),
        }
    }

    /// Encrypts and sends all packets. If the keys have expired, drops the packets and starts a handshake.
    ///
    /// **Errors**: the tunnel is closed.
    pub(super) async fn send(self: &Arc<Self>, packets: &mut VecDeque<Vec<u8>>) -> io::Result<()> {
        while !self.closed.is_cancelled() {
            let Some(batch) = self.encrypt(packets) else { return Ok(()) };
            self.interface.socket.send(batch.route, &batch.datagrams, batch.datagram_bytes).await;
        }
        packets.clear();
        Err(io::ErrorKind::NotConnected.into())
    }

    /// Takes the leading packets that have one size, and at most one shorter packet after them.
    fn encrypt(self: &Arc<Self>, packets: &mut VecDeque<Vec<u8>>) -> Option<Batch> {
        let first_bytes = packets.front()?.len().next_multiple_of(PADDING_BYTES);
        let datagram_bytes = first_bytes + WgData::OVERHEAD;
        let count_max = self.interface.socket.batch_max(datagram_bytes).min(packets.len());
        let mut datagrams = Vec::with_capacity(count_max * datagram_bytes);
        let mut state = self.state.lock();
        for _ in 0..count_max {
            let Some(packet) = packets.pop_front_if(|packet| packet.len() <= first_bytes) else { break };
            let padded_bytes = packet.len().next_multiple_of(PADDING_BYTES);
            let mut padded = BytesMut::with_capacity(padded_bytes);
            padded.extend_from_slice(&packet);
            padded.resize(padded_bytes, 0);
            let Ok(encrypted) = state.noise.encapsulate_with_session(Packet::from_bytes(padded)) else {
                packets.clear();
                let initiation = state.noise.format_handshake_initiation(false)?;
                self.send_control(state.route, initiation.into());
                return None;
            };
            datagrams.extend_from_slice(encrypted.into_bytes().as_ref());
            if padded_bytes < first_bytes {
                break;
            }
        }
        Some(Batch { route: state.route, datagrams, datagram_bytes })
    }

    fn send_control(self: &Arc<Self>, route: Route, message: WgKind) {
        let index = match &message {
            WgKind::HandshakeInit(initiation) => Some(initiation.sender_idx.get()),
            WgKind::HandshakeResp(response) => Some(response.sender_idx.get()),
            WgKind::CookieReply(_) | WgKind::Data(_) => None,
        };
        if let Some(index) = index {
            self.interface.by_index.write().insert(index, Arc::downgrade(self));
        }
        let datagram: Packet = message.into();
        self.interface.socket.send_now(route, &datagram);
    }
}
