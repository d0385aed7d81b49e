//! Splits and reassembles packets that are larger than a link allows.
//!
//! **Source** RFC 791, section 3.2; RFC 8200, section 4.5.

use std::borrow::Cow;
use std::collections::VecDeque;

use smoltcp::wire::{IpProtocol, Ipv4Packet};

use super::Header;

/// The size of packet that fits any link.
pub const MTU_MIN: usize = 1_280;
/// An IPv6 header with a fragment header, which is more than IPv4 needs.
const HEADERS_BYTES: usize = 48;
/// The largest payload that both families can carry.
const PAYLOAD_BYTES_MAX: usize = 65_515;
/// Incomplete packets; a new one replaces the oldest.
const INCOMPLETE_MAX: usize = 16;

/// Splits a packet into fragments of at most `mtu` bytes, unless it fits.
pub fn split(packet: Vec<u8>, mtu: usize) -> Vec<Vec<u8>> {
    let Some((header, payload)) = Header::parse(&packet).filter(|_| packet.len() > mtu) else { return vec![packet] };
    // A raw socket would replace an ID of zero, differently in each fragment.
    let id = rand::random_range(1..=u16::MAX);
    let part_bytes = (mtu - HEADERS_BYTES) & !7;
    let mut fragments = Vec::new();
    for (index, part) in payload.chunks(part_bytes).enumerate() {
        let offset = (index * part_bytes) as u16;
        let has_more = usize::from(offset) + part.len() < payload.len();
        fragments.push(if header.to.is_ipv4() {
            let mut fragment = Ipv4Packet::new_unchecked(header.packet(part));
            fragment.set_ident(id);
            fragment.set_dont_frag(false);
            fragment.set_more_frags(has_more);
            fragment.set_frag_offset(offset);
            fragment.fill_checksum();
            fragment.into_inner()
        } else {
            let place = offset | u16::from(has_more);
            let fields = [[u8::from(header.protocol), 0], place.to_be_bytes(), [0, 0], id.to_be_bytes()];
            Header { protocol: IpProtocol::Ipv6Frag, ..header }.packet(&[fields.as_flattened(), part].concat())
        });
    }
    fragments
}

/// Reassembles fragments that arrive in order, as they do from this machine's kernel.
#[derive(Default)]
pub struct Reassembly(VecDeque<(Header, u32, Vec<u8>)>);

impl Reassembly {
    /// Returns a packet that is no fragment, or the one that this fragment completes.
    pub fn take<'a>(&mut self, packet: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let (mut header, mut part) = Header::parse(packet)?;
        let (id, offset, has_more) = if header.to.is_ipv4() {
            let fields = Ipv4Packet::new_unchecked(packet);
            if fields.frag_offset() == 0 && !fields.more_frags() {
                return Some(Cow::Borrowed(packet));
            }
            (u32::from(fields.ident()), fields.frag_offset(), fields.more_frags())
        } else if header.protocol == IpProtocol::Ipv6Frag {
            let (&[protocol, _, high, low, id @ ..], rest) = part.split_first_chunk::<8>()?;
            header.protocol = protocol.into();
            part = rest;
            (u32::from_be_bytes(id), u16::from_be_bytes([high, low & !7]), low & 1 == 1)
        } else {
            return Some(Cow::Borrowed(packet));
        };
        let known = self.0.iter().position(|it| (it.0, it.1) == (header, id)).and_then(|at| self.0.remove(at));
        let mut payload = if offset == 0 { Vec::new() } else { known?.2 };
        if payload.len() != usize::from(offset) || payload.len() + part.len() > PAYLOAD_BYTES_MAX {
            return None;
        }
        payload.extend_from_slice(part);
        if !has_more {
            return Some(Cow::Owned(header.packet(&payload)));
        }
        self.0.push_front((header, id, payload));
        self.0.truncate(INCOMPLETE_MAX);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_reassembled_only_from_all_of_its_fragments() {
        let payload: Vec<u8> = (0..PAYLOAD_BYTES_MAX).map(|at| (at % 251) as u8).collect();
        for (from, to) in [("10.0.0.1", "10.0.0.2"), ("fd00::1", "fd00::2")] {
            let header = Header { from: from.parse().unwrap(), to: to.parse().unwrap(), protocol: IpProtocol::Udp };
            let mut fragments = split(header.packet(&payload), MTU_MIN);
            assert!(fragments.iter().all(|fragment| fragment.len() <= MTU_MIN));
            let mut reassembly = Reassembly::default();
            let whole = fragments.iter().find_map(|fragment| reassembly.take(fragment)).map(Cow::into_owned);
            assert_eq!(whole, Some(header.packet(&payload)));
            fragments.remove(3);
            assert!(fragments.iter().all(|fragment| reassembly.take(fragment).is_none()));
        }
    }
}
