//! Finds and closes the sockets of a network namespace.
//!
//! **Source** `sock_diag(7)`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use parking_lot::Mutex;
use rustix::net::netlink::SOCK_DIAG;
use selvedge_domain::rows::Transport;
use selvedge_link::os::netlink::{ACK, DUMP, Netlink, bytes, find};
use selvedge_link::os::sock_diag::{self, BY_FAMILY, INODE_AT, IPV4, IPV6, TCP, UDP, UID_AT, id};

const DESTROY: u16 = 21;

// Sets of TCP states. A UDP socket is established if it is connected, and closed otherwise.
const CONNECTING: u32 = 1 << 2;
const CONNECTED: u32 = 1 << 1 | 1 << 4 | 1 << 5 | 1 << 8;
const UNCONNECTED: u32 = 1 << 7;
const LISTENING: u32 = 1 << 10;

/// A socket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Socket {
    pub(super) transport: Transport,
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    pub(super) uid: u32,
    /// 0 if no process has it.
    pub(super) inode: u32,
    /// Unique until the host restarts.
    pub(super) cookie: u64,
    is_ipv6_only: bool,
    state: u8,
    family: u8,
    id: [u8; 48],
}

/// The sockets of the network namespace of the thread that opened this.
pub(super) struct Sockets(Mutex<Netlink>);

impl Sockets {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self(Mutex::new(Netlink::open(SOCK_DIAG)?)))
    }

    /// The socket that has sent a first packet.
    pub(super) fn sender(&self, transport: Transport, from: SocketAddr, to: SocketAddr) -> Option<Socket> {
        let states = if transport == Transport::Tcp { CONNECTING } else { CONNECTED | UNCONNECTED };
        self.one(transport, from, to).filter(|socket| states & 1 << socket.state != 0).or_else(|| {
            // The destination has been translated, or the socket is bound to a device. With a choice, it is unknown.
            let mut all = self.all(transport, states, from.port()).ok()?;
            all.retain(|socket| socket.is_at(from));
            (all.len() == 1).then(|| all[0])
        })
    }

    /// The socket that would get a first packet.
    pub(super) fn receiver(&self, transport: Transport, from: SocketAddr, to: SocketAddr) -> Option<Socket> {
        // An earlier connection with the same ports may be lingering.
        let from = if transport == Transport::Tcp { SocketAddr::new(from.ip(), 0) } else { from };
        self.one(transport, to, from).or_else(|| {
            let all = self.all(transport, listening(transport), to.port()).ok()?;
            all.into_iter().find(|socket| socket.is_at(to))
        })
    }

    /// Sockets that wait for connections or datagrams.
    pub(super) fn listeners(&self, transport: Transport) -> io::Result<Vec<Socket>> {
        self.all(transport, listening(transport), 0)
    }

    /// TCP connections that can still carry data.
    pub(super) fn connections(&self) -> io::Result<Vec<Socket>> {
        self.all(Transport::Tcp, CONNECTING | CONNECTED, 0)
    }

    /// Ends a TCP connection: its program gets `ECONNABORTED`, and the other end a reset if it knows of the connection.
    pub(super) fn abort(&self, socket: &Socket) -> io::Result<()> {
        let request = request(socket.family, socket.transport, u32::MAX, &socket.id);
        let is_gone = |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE));
        self.0
            .lock()
            .request(DESTROY, ACK, &request, |_| {})
            .or_else(|error| if is_gone(&error) { Ok(()) } else { Err(error) })
    }

    /// The socket that would get a packet.
    pub(super) fn one(&self, transport: Transport, local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
        // For UDP, the kernel takes these the other way round.
        let id = if transport == Transport::Tcp { id(local, remote) } else { id(remote, local) };
        let request = request(if local.is_ipv4() { IPV4 } else { IPV6 }, transport, u32::MAX, &id);
        let mut found = None;
        self.0.lock().request(BY_FAMILY, 0, &request, |body| found = socket(transport, body)).ok().and(found)
    }

    /// All sockets in these states, with this local port unless it is 0.
    fn all(&self, transport: Transport, states: u32, port: u16) -> io::Result<Vec<Socket>> {
        let (id, mut found) = (id(([0; 4], port).into(), ([0; 4], 0).into()), Vec::new());
        for family in [IPV4, IPV6] {
            let request = request(family, transport, states, &id);
            self.0.lock().request(BY_FAMILY, DUMP, &request, |body| found.extend(socket(transport, body)))?;
        }
        Ok(found)
    }
}

impl Socket {
    /// Returns true if it is bound to this port, and to this address or all.
    pub(super) fn is_at(&self, address: SocketAddr) -> bool {
        let own = self.local.ip();
        let has_all = own.is_unspecified() && if address.is_ipv4() { !self.is_ipv6_only } else { own.is_ipv6() };
        self.local.port() == address.port() && (has_all || own == address.ip())
    }
}

fn listening(transport: Transport) -> u32 {
    if transport == Transport::Tcp { LISTENING } else { UNCONNECTED }
}

fn request(family: u8, transport: Transport, states: u32, id: &[u8]) -> Vec<u8> {
    sock_diag::request(family, if transport == Transport::Tcp { TCP } else { UDP }, states, id)
}

fn socket(transport: Transport, body: &[u8]) -> Option<Socket> {
    let [family, state] = bytes(body, 0)?;
    let end = |port_at, address_at| {
        let address: IpAddr =
            if family == IPV4 { bytes::<4>(body, address_at)?.into() } else { bytes::<16>(body, address_at)?.into() };
        Some(SocketAddr::new(address.to_canonical(), u16::from_be_bytes(bytes(body, port_at)?)))
    };
    let number = |at| bytes(body, at).map(u32::from_ne_bytes);
    let cookie = u64::from(number(44)?) | u64::from(number(48)?) << 32;
    let (local, remote, uid, inode) = (end(4, 8)?, end(6, 24)?, number(UID_AT)?, number(INODE_AT)?);
    let is_ipv6_only = find(body.get(72..)?, 11) == Some(&[1]);
    Some(Socket { transport, local, remote, uid, inode, cookie, is_ipv6_only, state, family, id: bytes(body, 4)? })
}
