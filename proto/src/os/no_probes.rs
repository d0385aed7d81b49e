//! Windows and macOS: hops are not probed. Only the control stream and the usual keepalives find a dead one.

use std::time::Duration;

use super::RawSocket;

/// Returns true if a probe shows that the peer is unreachable: never.
pub async fn is_unreachable(_socket: RawSocket) -> bool {
    false
}

/// The round-trip time of a TCP connection: unknown.
pub fn lossless_round_trip(_stream: &tokio::net::TcpStream) -> Option<Duration> {
    None
}

/// Does nothing: a program cannot choose BBR here.
pub fn use_bbr(_stream: &tokio::net::TcpStream) -> std::io::Result<()> {
    Ok(())
}

/// The names in a list of congestion controls: unknown.
pub fn congestion_controls(_list: &str) -> Option<String> {
    None
}

/// The time since a TCP connection last received data: unknown.
pub fn quiet_for(_socket: RawSocket) -> Option<Duration> {
    None
}

/// Consecutive retransmission timeouts of a TCP connection: unknown.
pub fn retransmissions(_socket: RawSocket) -> Option<u8> {
    None
}

/// Fails: sockets have no firewall mark here.
pub(crate) fn set_mark(_socket: &socket2::Socket, _mark: u32) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
