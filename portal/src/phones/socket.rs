//! The UDP socket for phones, which moves many datagrams in each system call.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Linux caps this at `net.core.rmem_max` and `net.core.wmem_max`.
const KERNEL_BUFFER_BYTES: usize = 8 << 20;
/// Holds the largest run of datagrams that the kernel merges.
const SLOT_BYTES: usize = 1 << 16;
const SLOTS: usize = 16;
const BATCH_BYTES_MAX: usize = 65_000;
/// What [`Socket::receive`] needs.
pub(super) const RECEIVE_BUFFER_BYTES: usize = SLOTS * SLOT_BYTES;

/// The two ends of a datagram.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) remote: SocketAddr,
    /// The address that the phone dialled. Its NAT drops replies from any other.
    pub(super) local: Option<IpAddr>,
}

impl Route {
    /// The phone's public address. A dual-stack socket reports IPv4 addresses in IPv6 form.
    pub(super) fn address(&self) -> IpAddr {
        self.remote.ip().to_canonical()
    }

    fn transmit(self, contents: &[u8], segment_size: Option<usize>) -> Transmit<'_> {
        Transmit { destination: self.remote, ecn: None, contents, segment_size, src_ip: self.local }
    }
}

pub(super) struct Socket {
    pub(super) address: SocketAddr,
    io: UdpSocket,
    state: UdpSocketState,
}

impl Socket {
    /// Listens on every address, including IPv6 if the host has it.
    pub(super) fn bind_all(port: u16) -> io::Result<Self> {
        match Self::bind((Ipv6Addr::UNSPECIFIED, port).into()) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => Self::bind((Ipv4Addr::UNSPECIFIED, port).into()),
            outcome => outcome,
        }
    }

    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_recv_buffer_size(KERNEL_BUFFER_BYTES)?;
        socket.set_send_buffer_size(KERNEL_BUFFER_BYTES)?;
        socket.bind(&address.into())?;
        let state = UdpSocketState::new((&socket).into())?;
        // quinn-udp forbids fragmentation, but WireGuard has no path MTU discovery and relies on it.
        #[cfg(target_os = "linux")]
        allow_fragments(&socket, address.is_ipv6())?;
        let io = UdpSocket::from_std(socket.into())?;
        Ok(Self { address: io.local_addr()?, io, state })
    }

    /// Waits for datagrams, and calls `each` with those that have arrived.
    pub(super) async fn receive(&self, buffer: &mut [u8], mut each: impl FnMut(Route, &[u8])) -> io::Result<()> {
        let mut metas = [RecvMeta::default(); SLOTS];
        let read = || {
            let mut slots: Vec<_> = buffer.chunks_mut(SLOT_BYTES).map(IoSliceMut::new).collect();
            self.state.recv((&self.io).into(), &mut slots, &mut metas)
        };
        let count = self.io.async_io(Interest::READABLE, read).await?;
        for (meta, slot) in metas[..count].iter().zip(buffer.chunks(SLOT_BYTES)) {
            // A reply to port 0 fails with an error that makes quinn-udp turn batching off for good.
            if meta.addr.port() == 0 {
                continue;
            }
            for datagram in slot[..meta.len].chunks(meta.stride.max(1)) {
                each(Route { remote: meta.addr, local: meta.dst_ip }, datagram);
            }
        }
        Ok(())
    }

    /// How many datagrams of this size fit in one [`Self::send`].
    pub(super) fn batch_max(&self, datagram_bytes: usize) -> usize {
        self.state.max_gso_segments().min(BATCH_BYTES_MAX / datagram_bytes).max(1)
    }

    /// Sends consecutive datagrams of one size; the last may be shorter. Network errors count as packet loss.
    pub(super) async fn send(&self, route: Route, datagrams: &[u8], datagram_bytes: usize) {
        let batch = route.transmit(datagrams, Some(datagram_bytes));
        let sent = self.io.async_io(Interest::WRITABLE, || self.state.try_send((&self.io).into(), &batch)).await;
        if sent.is_err() {
            // The kernel refuses a batch of datagrams that exceed the MTU, but fragments single ones.
            for datagram in datagrams.chunks(datagram_bytes) {
                let single = route.transmit(datagram, None);
                let sent = self.io.async_io(Interest::WRITABLE, || self.state.try_send((&self.io).into(), &single));
                if let Err(error) = sent.await {
                    tracing::debug!(%error, "cannot send to a phone");
                }
            }
        }
    }

    /// Sends a handshake message or keep-alive unless the socket is full. WireGuard repeats these.
    pub(super) fn send_now(&self, route: Route, datagram: &[u8]) {
        if let Err(error) = self.state.try_send((&self.io).into(), &route.transmit(datagram, None)) {
            tracing::debug!(%error, "cannot send to a phone");
        }
    }
}

#[cfg(target_os = "linux")]
fn allow_fragments(socket: &socket2::Socket, is_ipv6: bool) -> io::Result<()> {
    use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
    sockopt::set_ip_mtu_discover(socket, Ipv4PathMtuDiscovery::OMIT)?;
    if is_ipv6 {
        // IPv6 routers do not fragment, so the sender has to follow their "packet too big".
        sockopt::set_ipv6_mtu_discover(socket, Ipv6PathMtuDiscovery::WANT)?;
        nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::Ipv6DontFrag, &false)?;
    }
    Ok(())
}
