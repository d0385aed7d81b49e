//! Marks this process's own sockets, so that they bypass the exit that it has set up for the whole machine.
//!
//! The mark is global because it is a property of the process, like its proxy: every connection to a broker needs it.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

/// The firewall mark (`SO_MARK`). It avoids the bits of Tailscale and Kubernetes.
pub const MARK: u32 = 0x5e00_005e;

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Marks the sockets that this module opens from now on.
pub fn turn_on() {
    IS_ON.store(true, Ordering::Release);
}

/// Opens a TCP socket for connecting to `to`.
pub fn tcp_socket(to: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    apply(&SockRef::from(&socket))?;
    Ok(socket)
}

/// Like [`TcpStream::connect`].
pub async fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    tcp_socket(to)?.connect(to).await
}

/// Opens a non-blocking UDP socket that is connected to `to`. Sends nothing.
pub fn udp_socket(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = if to.is_ipv4() {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
    } else {
        UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))
    }?;
    apply(&SockRef::from(&socket))?;
    socket.set_nonblocking(true)?;
    socket.connect(to)?;
    Ok(socket)
}

fn apply(socket: &SockRef<'_>) -> io::Result<()> {
    if IS_ON.load(Ordering::Acquire) { crate::os::set_mark(socket, MARK) } else { Ok(()) }
}
