//! IP packets, for front ends that capture them.

pub mod fragments;
pub mod icmp;
pub mod packet;
pub mod pipe;
pub mod stack;

use std::net::IpAddr;

use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{IpProtocol, IpRepr, Ipv4Packet, Ipv6Packet};

/// Hops that a packet may take.
const HOPS: u8 = 64;

/// The addresses and the protocol of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The source.
    pub from: IpAddr,
    /// The destination, in the same family as the source.
    pub to: IpAddr,
    /// The protocol of the payload.
    pub protocol: IpProtocol,
}

impl Header {
    /// Splits a packet into its header and payload; none if it is malformed.
    pub fn parse(packet: &[u8]) -> Option<(Self, &[u8])> {
        let (from, to, protocol, payload) = match packet.first()? >> 4 {
            4 => {
                let packet = Ipv4Packet::new_checked(packet).ok()?;
                (packet.src_addr().into(), packet.dst_addr().into(), packet.next_header(), packet.payload())
            }
            6 => {
                let packet = Ipv6Packet::new_checked(packet).ok()?;
                (packet.src_addr().into(), packet.dst_addr().into(), packet.next_header(), packet.payload())
            }
            _ => return None,
        };
        Some((Self { from, to, protocol }, payload))
    }

    /// Builds a packet.
    pub fn packet(self, payload: &[u8]) -> Vec<u8> {
        let header = IpRepr::new(self.from.into(), self.to.into(), self.protocol, payload.len(), HOPS);
        let mut packet = vec![0; header.header_len()];
        packet.extend_from_slice(payload);
        header.emit(&mut packet[..], &ChecksumCapabilities::default());
        packet
    }
}
