//! Requests about the sockets of a network namespace.
//!
//! **Source** `sock_diag(7)`.

use std::net::{IpAddr, SocketAddr};

/// The type of message that asks for sockets.
pub const BY_FAMILY: u16 = 20;
/// `AF_INET`.
pub const IPV4: u8 = 2;
/// `AF_INET6`.
pub const IPV6: u8 = 10;
/// `IPPROTO_TCP`.
pub const TCP: u8 = 6;
/// `IPPROTO_UDP`.
pub const UDP: u8 = 17;
/// Offset of the remote port in an answer.
pub const REMOTE_PORT_AT: usize = 6;
/// Offset of the user's ID in an answer.
pub const UID_AT: usize = 64;
/// Offset of the inode in an answer.
pub const INODE_AT: usize = 68;

/// The body of a request. `states` has a bit for each TCP state.
pub fn request(family: u8, protocol: u8, states: u32, id: &[u8]) -> Vec<u8> {
    [&[family, protocol, 0, 0][..], &states.to_ne_bytes(), id].concat()
}

/// Identifies a socket by its addresses.
pub fn id(source: SocketAddr, destination: SocketAddr) -> [u8; 48] {
    let mut id = [0; 48];
    for (end, port_at, at) in [(source, 0, 4), (destination, 2, 20)] {
        id[port_at..port_at + 2].copy_from_slice(&end.port().to_be_bytes());
        match end.ip() {
            IpAddr::V4(v4) => id[at..at + 4].copy_from_slice(&v4.octets()),
            IpAddr::V6(v6) => id[at..at + 16].copy_from_slice(&v6.octets()),
        }
    }
    // On any interface, with any cookie.
    id[40..].fill(0xff);
    id
}
