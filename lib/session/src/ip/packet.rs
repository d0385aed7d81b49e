//! IP packets: which connection they belong to, and UDP packets for programs.

use std::net::SocketAddr;

use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{IpAddress, IpProtocol, IpRepr, TcpPacket, UdpPacket, UdpRepr};

use super::{HOPS, Header};

/// A packet from a program.
pub struct Packet<'a> {
    /// The source; its port is 0 for ICMP.
    pub from: SocketAddr,
    /// The destination; its port is 0 for ICMP.
    pub to: SocketAddr,
    /// The transport protocol.
    pub protocol: Protocol<'a>,
}

/// The transport protocol of a [`Packet`].
pub enum Protocol<'a> {
    /// A TCP segment.
    Tcp {
        /// It begins a connection.
        is_first: bool,
    },
    /// A UDP datagram, with its payload.
    Udp(&'a [u8]),
    /// ICMP, of which only requests for an echo get an answer.
    Echo,
}

impl<'a> Packet<'a> {
    /// Parses a reassembled packet; none if it is malformed, or neither UDP nor unicast TCP or ICMP.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (Header { from, to, protocol }, payload) = Header::parse(bytes)?;
        // A stack cannot have such an address.
        if protocol != IpProtocol::Udp && !IpAddress::from(to).is_unicast() {
            return None;
        }
        let (ports, protocol) = match protocol {
            IpProtocol::Tcp => {
                let packet = TcpPacket::new_checked(payload).ok()?;
                let is_first = packet.syn() && !packet.ack();
                ((packet.src_port(), packet.dst_port()), Protocol::Tcp { is_first })
            }
            IpProtocol::Udp => {
                let packet = UdpPacket::new_checked(payload).ok()?;
                ((packet.src_port(), packet.dst_port()), Protocol::Udp(packet.payload()))
            }
            IpProtocol::Icmp | IpProtocol::Icmpv6 => ((0, 0), Protocol::Echo),
            _ => return None,
        };
        Some(Self { from: SocketAddr::new(from, ports.0), to: SocketAddr::new(to, ports.1), protocol })
    }
}

/// A UDP packet; none if the addresses are of different kinds.
pub fn datagram(from: SocketAddr, to: SocketAddr, payload: &[u8]) -> Option<Vec<u8>> {
    if from.is_ipv4() != to.is_ipv4() {
        return None;
    }
    let (source, target) = (IpAddress::from(from.ip()), IpAddress::from(to.ip()));
    let udp = UdpRepr { src_port: from.port(), dst_port: to.port() };
    let length = udp.header_len() + payload.len();
    let ip = IpRepr::new(source, target, IpProtocol::Udp, length, HOPS);
    let mut bytes = vec![0; ip.header_len() + length];
    ip.emit(&mut bytes[..], &ChecksumCapabilities::default());
    let mut packet = UdpPacket::new_unchecked(&mut bytes[ip.header_len()..]);
    let fill = |to: &mut [u8]| to.copy_from_slice(payload);
    udp.emit(&mut packet, &source, &target, payload.len(), fill, &ChecksumCapabilities::default());
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_is_parsed_as_it_was_written() {
        for (from, to) in [("10.0.0.2:53", "10.0.0.1:4711"), ("[fd00::2]:53", "[fd00::1]:4711")] {
            let (from, to) = (from.parse().unwrap(), to.parse().unwrap());
            let bytes = datagram(from, to, b"hello").unwrap();
            let packet = Packet::parse(&bytes).unwrap();
            assert!(matches!(packet.protocol, Protocol::Udp(b"hello")));
            assert_eq!((packet.from, packet.to), (from, to));
            assert!(Packet::parse(&bytes[..bytes.len() - 1]).is_none());
        }
    }
}
