//! Linux: clocks, and the probes and congestion control of TCP connections.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};
use std::time::Duration;

use rustix::net::sockopt;
use rustix::time::ClockId;

use super::unix::read_clock;
use crate::liveness::{GRACE, SILENCE_MAX};

/// Idle time, interval and number of keepalives.
type Keepalive = (Duration, Duration, u32);

const PROBING: Keepalive = (Duration::from_secs(1), Duration::from_secs(1), 30);

/// Time since the machine started.
pub fn since_boot() -> Duration {
    read_clock(ClockId::Boottime)
}

/// The same without the time that the machine has slept.
pub fn awake() -> Duration {
    read_clock(ClockId::Monotonic)
}

/// Probes a TCP connection for [`GRACE`] or a little longer. Returns true if the peer's kernel has answered nothing.
///
/// The socket must stay open while this is polled.
pub async fn is_unreachable(socket: RawFd) -> bool {
    let Ok(usual) = replace_keepalive(socket, PROBING) else { return false };
    tokio::time::sleep(GRACE).await;
    if let Some(silent) = unanswered_for(socket).filter(|silent| *silent >= GRACE) {
        tokio::time::sleep((SILENCE_MAX + GRACE).saturating_sub(silent)).await;
    }
    let is_unreachable = unanswered_for(socket).is_some_and(|silent| silent >= GRACE);
    // Fails only if the connection is gone, which its next read reports.
    let _ = replace_keepalive(socket, usual);
    is_unreachable
}

/// The time since a TCP connection last received data.
pub fn quiet_for(socket: RawFd) -> Option<Duration> {
    info(socket).map(|info| Duration::from_millis(info.tcpi_last_data_recv.into()))
}

/// Consecutive retransmission timeouts of a TCP connection; `None` if it has nothing left to deliver.
///
/// A peer that has stopped reading closes its window, and the probes for that do not count.
pub fn retransmissions(socket: RawFd) -> Option<u8> {
    let info = info(socket)?;
    (info.tcpi_unacked > 0 || info.tcpi_backoff > 0).then_some(info.tcpi_retransmits)
}

/// The round-trip time of a TCP connection; `None` if it is not measured yet, or a packet had to be sent again.
pub fn lossless_round_trip(stream: &tokio::net::TcpStream) -> Option<Duration> {
    let info = info(stream.as_raw_fd())?;
    (info.tcpi_rtt > 0 && info.tcpi_total_retrans == 0).then(|| Duration::from_micros(info.tcpi_rtt.into()))
}

/// Switches a connection to BBR congestion control.
pub fn use_bbr(stream: &tokio::net::TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_congestion(b"bbr")
}

/// Sets a socket's firewall mark, which needs `CAP_NET_ADMIN`.
pub(crate) fn set_mark(socket: &socket2::Socket, mark: u32) -> io::Result<()> {
    socket.set_mark(mark)
}

/// The names in the kernel's list of `available` or `allowed` congestion controls, separated by spaces.
pub fn congestion_controls(list: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/sys/net/ipv4/tcp_{list}_congestion_control")).ok()
}

#[expect(unsafe_code, reason = "the socket is borrowed elsewhere")]
fn replace_keepalive(socket: RawFd, (idle, interval, count): Keepalive) -> io::Result<Keepalive> {
    // SAFETY: the caller keeps the socket open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(socket) };
    let before = (sockopt::tcp_keepidle(socket)?, sockopt::tcp_keepintvl(socket)?, sockopt::tcp_keepcnt(socket)?);
    sockopt::set_tcp_keepcnt(socket, count)?;
    sockopt::set_tcp_keepintvl(socket, interval)?;
    sockopt::set_tcp_keepidle(socket, idle)?;
    Ok(before)
}

/// The time since the last acknowledgement or data, if data or probes have been repeated since.
fn unanswered_for(socket: RawFd) -> Option<Duration> {
    let info = info(socket).filter(|info| info.tcpi_retransmits > 0 || info.tcpi_probes > 1)?;
    Some(Duration::from_millis(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv).into()))
}

/// **Source** tcp(7), `TCP_INFO`.
#[expect(unsafe_code, reason = "rustix does not have `TCP_INFO`")]
fn info(socket: RawFd) -> Option<libc::tcp_info> {
    // SAFETY: `tcp_info` consists of integers, for which all zeros is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the call writes at most `len` bytes.
    let status =
        unsafe { libc::getsockopt(socket, libc::SOL_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len) };
    (status == 0).then_some(info)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_peer_that_is_idle_or_has_stopped_reading_is_reachable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (idle, full) = (TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap());
        sockopt::set_socket_keepalive(&idle, true).unwrap();
        full.writable().await.unwrap();
        while full.try_write(&[0; 65_536]).is_ok() {}
        let usual = sockopt::tcp_keepidle(&idle).unwrap();
        let found = tokio::join!(is_unreachable(idle.as_raw_fd()), is_unreachable(full.as_raw_fd()));
        assert_eq!(found, (false, false));
        assert_eq!(sockopt::tcp_keepidle(&idle).unwrap(), usual);
    }
}
