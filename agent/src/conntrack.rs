//! The kernel's table of connections, which knows UDP flows and translated addresses.
//!
//! **Source** Linux, `include/uapi/linux/netfilter/nfnetlink_conntrack.h`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::netlink::NETFILTER;
use selvedge_domain::rows::Transport;
use selvedge_link::os::netlink::{ACK, DUMP, Netlink, attribute, bytes, find};

use super::queue::transport;

const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const NESTED: u16 = 0x8000;

/// A connection that has passed.
pub(super) struct Tracked {
    pub(super) transport: Transport,
    pub(super) from: SocketAddr,
    /// The destination that the sender named.
    pub(super) dialled: SocketAddr,
    /// The same after translation.
    pub(super) to: SocketAddr,
    /// Identifies it to the kernel.
    key: Vec<u8>,
}

/// All TCP and UDP connections.
pub(super) fn all() -> io::Result<Vec<Tracked>> {
    let mut found = Vec::new();
    Netlink::open(NETFILTER)?.request(GET, DUMP, &[0; 4], |body| found.extend(tracked(body)))?;
    Ok(found)
}

impl Tracked {
    /// Makes the kernel forget it, so that its next packet needs a verdict.
    pub(super) fn forget(&self) -> io::Result<()> {
        let deleted = Netlink::open(NETFILTER)?.request(DELETE, ACK, &self.key, |_| {});
        deleted.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }
}

fn tracked(body: &[u8]) -> Option<Tracked> {
    let (header, attributes) = body.split_at_checked(4)?;
    let original = find(attributes, ORIGINAL)?;
    let ((transport, from, dialled), (_, to, _)) = (tuple(original)?, tuple(find(attributes, REPLY)?)?);
    Some(Tracked { transport, from, dialled, to, key: [header, &attribute(ORIGINAL | NESTED, original)].concat() })
}

fn tuple(attributes: &[u8]) -> Option<(Transport, SocketAddr, SocketAddr)> {
    let (addresses, ports) = (find(attributes, 1)?, find(attributes, 2)?);
    let end = |number: u16| {
        let v4 = find(addresses, number).and_then(|value| bytes::<4>(value, 0)).map(IpAddr::from);
        let address = v4.or_else(|| bytes::<16>(find(addresses, number + 2)?, 0).map(IpAddr::from))?;
        Some(SocketAddr::new(address, u16::from_be_bytes(bytes(find(ports, number + 1)?, 0)?)))
    };
    Some((transport(*find(ports, 1)?.first()?)?, end(1)?, end(2)?))
}
