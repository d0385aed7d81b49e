//! The kernel's queue of first packets, each of which waits for a verdict.
//!
//! **Source** Linux, `include/uapi/linux/netfilter/nfnetlink_queue.h`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::netlink::NETFILTER;
use selvedge_domain::rows::Transport;
use selvedge_link::os::netlink::{ACK, BUFFER_BYTES, Netlink, attribute, bytes, find};

/// Number of the queue in the firewall rules.
pub(super) const NUMBER: u16 = 24_095;
/// Packets that can wait. Further ones are dropped if anything is enforced, and pass otherwise.
const WAITING_MAX: u32 = 4_096;
/// Enough for the ports, after the IPv6 extension headers that are in use.
const COPIED_BYTES: u32 = 256;

const PACKET: u16 = 0x300;
const VERDICT: u16 = 0x301;
const CONFIG: u16 = 0x302;
const FAIL_OPEN: u32 = 1;
const GSO_AND_UID: u32 = 4 | 8;
const LOOPBACK_INTERFACE: u32 = 1;

/// The first packet of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) way: Way,
    pub(super) transport: Transport,
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    /// Owner of the socket that sent it, if that is on this host.
    pub(super) uid: Option<u32>,
}

/// Where a packet is going.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    In,
    Out,
    /// From this host to itself.
    Within,
    /// Routed or bridged, as those of containers are.
    Through,
}

/// The queue, bound to this process.
pub(super) struct Queue(Netlink);

impl Queue {
    /// **Errors** if another process has the queue.
    pub(super) fn bind() -> io::Result<Self> {
        let mut socket = Netlink::open(NETFILTER)?;
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, WAITING_MAX as usize * 1_024)?;
        let settings = [
            attribute(1, &[1, 0, 0, 0]),
            attribute(2, &[&COPIED_BYTES.to_be_bytes()[..], &[2]].concat()),
            attribute(3, &WAITING_MAX.to_be_bytes()),
            flags(GSO_AND_UID, GSO_AND_UID),
        ];
        socket.request(CONFIG, ACK, &message(&settings.concat()), |_| {})?;
        Ok(Self(socket))
    }

    /// Sets whether packets pass when the queue is full.
    pub(super) fn set_fail_open(&self, is_open: bool) -> io::Result<()> {
        self.0.send(CONFIG, 0, &message(&flags(FAIL_OPEN, if is_open { FAIL_OPEN } else { 0 })))
    }

    /// Gives a verdict on each packet, until the socket fails. `passes` gets `None` for a packet that cannot be read.
    /// Several threads can do this at once.
    pub(super) fn serve(&self, passes: impl Fn(Option<Packet>) -> bool) -> io::Error {
        let mut buffer = [0; BUFFER_BYTES];
        loop {
            let messages = match self.0.receive(&mut buffer) {
                Ok(messages) => messages,
                // The kernel has dealt with the packets that did not fit.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => continue,
                Err(error) => return error,
            };
            for attributes in messages.filter(|(kind, _)| *kind == PACKET).filter_map(|(_, body)| body.get(4..)) {
                let Some(id) = find(attributes, 1).and_then(|header| bytes::<4>(header, 0)) else { continue };
                let verdict = u32::from(passes(packet(attributes))).to_be_bytes();
                if let Err(error) = self.0.send(VERDICT, 0, &message(&attribute(2, &[verdict, id].concat()))) {
                    return error;
                }
            }
        }
    }
}

fn message(attributes: &[u8]) -> Vec<u8> {
    [&[0, 0][..], &NUMBER.to_be_bytes(), attributes].concat()
}

fn flags(mask: u32, values: u32) -> Vec<u8> {
    [attribute(4, &mask.to_be_bytes()), attribute(5, &values.to_be_bytes())].concat()
}

fn packet(attributes: &[u8]) -> Option<Packet> {
    let number = |kind| bytes(find(attributes, kind)?, 0).map(u32::from_be_bytes);
    let way = match find(attributes, 1)?.get(6)? {
        1 => Way::In,
        3 if number(6) == Some(LOOPBACK_INTERFACE) => Way::Within,
        3 => Way::Out,
        _ => Way::Through,
    };
    let (transport, from, to) = ends(find(attributes, 10)?)?;
    Some(Packet { way, transport, from, to, uid: number(16) })
}

fn ends(ip: &[u8]) -> Option<(Transport, SocketAddr, SocketAddr)> {
    let (from, to, mut protocol, mut at): (IpAddr, IpAddr, _, _) = match ip.first()? >> 4 {
        4 => (bytes::<4>(ip, 12)?.into(), bytes::<4>(ip, 16)?.into(), *ip.get(9)?, usize::from(ip[0] & 15) * 4),
        6 => (bytes::<16>(ip, 8)?.into(), bytes::<16>(ip, 24)?.into(), *ip.get(6)?, 40),
        _ => return None,
    };
    // Hop-by-hop options, routing and destination options.
    while from.is_ipv6() && matches!(protocol, 0 | 43 | 60) {
        (protocol, at) = (*ip.get(at)?, at + 8 + usize::from(*ip.get(at + 1)?) * 8);
    }
    let port = |at| bytes(ip, at).map(u16::from_be_bytes);
    Some((transport(protocol)?, SocketAddr::new(from, port(at)?), SocketAddr::new(to, port(at + 2)?)))
}

/// The transport with an IP protocol number.
pub(super) fn transport(protocol: u8) -> Option<Transport> {
    [(6, Transport::Tcp), (17, Transport::Udp)].into_iter().find(|(number, _)| *number == protocol).map(|(_, it)| it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_found_behind_options_and_never_beyond_the_packet() {
        let mut v4 = vec![0x46, 0, 0, 0, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 1, 1, 1, 1];
        v4.extend([0x30, 0x39, 0, 80]);
        assert_eq!(
            ends(&v4),
            Some((Transport::Tcp, "10.0.0.1:12345".parse().unwrap(), "10.0.0.2:80".parse().unwrap()))
        );
        let mut v6 = [&[0x60, 0, 0, 0, 0, 0, 60, 64][..], &[0; 32], &[17, 0, 0, 0, 0, 0, 0, 0]].concat();
        v6.extend([0, 1, 0, 53]);
        assert_eq!(ends(&v6).map(|(transport, _, to)| (transport, to.port())), Some((Transport::Udp, 53)));
        for packet in [v4, v6] {
            assert!((0..packet.len()).all(|length| ends(&packet[..length]).is_none()));
        }
    }
}
