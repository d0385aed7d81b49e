//! Echoes and errors of ICMP and ICMPv6.
//!
//! **Source** RFC 792; RFC 4443.

use std::net::{IpAddr, SocketAddr};

use smoltcp::wire::{Icmpv4Packet, Icmpv6Packet, IpProtocol};

use super::Header;
use crate::EchoOutcome;

/// Of both ICMP and UDP.
const HEADER_BYTES: usize = 8;

/// Type and code, in ICMP and in ICMPv6.
type Kind = [[u8; 2]; 2];
const ECHO_REQUEST: Kind = [[8, 0], [128, 0]];
const ECHO_REPLY: Kind = [[0, 0], [129, 0]];
const PORT_UNREACHABLE: Kind = [[3, 3], [1, 4]];
const PROHIBITED: Kind = [[3, 13], [1, 1]];

/// A program's ping.
pub struct EchoRequest {
    /// Its addresses.
    pub header: Header,
    /// At least [`HEADER_BYTES`].
    message: Vec<u8>,
}

impl EchoRequest {
    /// Parses an IP packet; none if it is anything else.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let (header, message) = Header::parse(packet)?;
        let is_request = header.protocol == protocol(header.to)
            && message.len() >= HEADER_BYTES
            && message.starts_with(&ECHO_REQUEST[usize::from(header.to.is_ipv6())]);
        is_request.then(|| Self { header, message: message.to_vec() })
    }

    /// Tells senders apart, as a source port would.
    pub fn identifier(&self) -> u16 {
        u16::from_be_bytes([self.message[4], self.message[5]])
    }

    /// The packet that the program gets, if any.
    pub fn response(&self, outcome: EchoOutcome) -> Option<Vec<u8>> {
        match outcome {
            EchoOutcome::Replied => Some(respond(self.header, ECHO_REPLY, &self.message[4..])),
            EchoOutcome::Silent => None,
            EchoOutcome::NotSent => Some(error(self.header, PROHIBITED, &self.message[..HEADER_BYTES])),
        }
    }
}

/// The packet with which a closed port answers a datagram between these addresses.
pub fn port_unreachable(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let udp = [from.port(), to.port(), HEADER_BYTES as u16, 0].map(u16::to_be_bytes);
    error(Header { from: from.ip(), to: to.ip(), protocol: IpProtocol::Udp }, PORT_UNREACHABLE, udp.as_flattened())
}

fn error(cause: Header, kind: Kind, quoted: &[u8]) -> Vec<u8> {
    respond(cause, kind, &[vec![0; 4], cause.packet(quoted)].concat())
}

fn respond(cause: Header, kind: Kind, body: &[u8]) -> Vec<u8> {
    let header = Header { from: cause.to, to: cause.from, protocol: protocol(cause.to) };
    let mut message = [&kind[usize::from(header.to.is_ipv6())][..], &[0, 0], body].concat();
    match (header.from, header.to) {
        (IpAddr::V6(from), IpAddr::V6(to)) => Icmpv6Packet::new_unchecked(&mut message).fill_checksum(&from, &to),
        _ => Icmpv4Packet::new_unchecked(&mut message).fill_checksum(),
    }
    header.packet(&message)
}

fn protocol(address: IpAddr) -> IpProtocol {
    if address.is_ipv4() { IpProtocol::Icmp } else { IpProtocol::Icmpv6 }
}
