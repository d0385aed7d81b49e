//! Sorts datagrams by their cleartext header, before any memory or cryptography is spent on them.
//!
//! **Source:** the WireGuard paper, section 5.4.

use gotatun::packet::{WgCookieReply, WgData, WgHandshakeInit, WgHandshakeResp};

pub(super) enum Message {
    Initiation,
    /// For the tunnel that chose this receiver index.
    For(u32),
}

impl Message {
    pub(super) fn parse(datagram: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_le_bytes(*datagram.get(at..)?.first_chunk::<4>()?));
        match (word(0)?, datagram.len()) {
            (1, WgHandshakeInit::LEN) => Some(Self::Initiation),
            (2, WgHandshakeResp::LEN) => word(8).map(Self::For),
            (3, WgCookieReply::LEN) | (4, WgData::OVERHEAD..) => word(4).map(Self::For),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use gotatun::packet::{Packet, WgKind};

    use super::*;

    #[test]
    fn fuzz_wireguard_headers_are_read_as_gotatun_reads_them() {
        let seed = |kind: u8, length: u8| [kind, 0, 0, 0].into_iter().chain(4..length).collect::<Vec<u8>>();
        selvedge_fuzz::run(&[seed(1, 148), seed(2, 92), seed(3, 64), seed(4, 32), seed(4, 31)], |input| {
            let ours = match Message::parse(input) {
                None => return,
                Some(Message::Initiation) => None,
                Some(Message::For(index)) => Some(index),
            };
            let theirs = match Packet::from_bytes(input.into()).try_into_wg().unwrap() {
                WgKind::HandshakeInit(_) => None,
                WgKind::HandshakeResp(response) => Some(response.receiver_idx.get()),
                WgKind::CookieReply(reply) => Some(reply.receiver_idx.get()),
                WgKind::Data(data) => Some(data.header.receiver_idx.get()),
            };
            assert_eq!(ours, theirs);
        });
    }
}
