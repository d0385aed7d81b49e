//! Detects lost segments from selective acknowledgements (SACK), which smoltcp ignores.
//!
//! smoltcp retransmits early only after three identical ACKs, and otherwise waits at least a second. Receivers that merge
//! packets send fewer, and so does a second loss in one window.
//!
//! **Source** RFC 6675, section 4, `IsLost`.

use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{TcpControl, TcpPacket, TcpRepr, TcpSeqNumber};

use crate::ip::Header;

/// Duplicates of an ACK that make smoltcp retransmit.
pub(super) const DUPLICATE_ACKS: usize = 3;
/// Each repair takes a round trip, so the retransmission timer is quicker for a longer burst of losses.
const REPAIRS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct LossDetector {
    last_lost: Option<TcpSeqNumber>,
    repairs: usize,
}

impl LossDetector {
    /// Returns true, once for each segment, if this packet shows that the first unacknowledged segment was lost.
    pub(super) fn shows_loss(&mut self, packet: &[u8], mtu: usize) -> bool {
        let Some(Ack { number, bytes_beyond }) = Ack::parse(packet) else { return false };
        if bytes_beyond == 0 {
            *self = Self::default();
        }
        let is_lost = bytes_beyond > (DUPLICATE_ACKS - 1) * mtu;
        if !is_lost || self.last_lost == Some(number) || self.repairs == REPAIRS_MAX {
            return false;
        }
        self.last_lost = Some(number);
        self.repairs += 1;
        true
    }
}

/// An acknowledgement without data.
struct Ack {
    number: TcpSeqNumber,
    /// Bytes that have arrived out of order.
    bytes_beyond: usize,
}

impl Ack {
    fn parse(packet: &[u8]) -> Option<Self> {
        let (Header { from, to, .. }, segment) = Header::parse(packet)?;
        let segment = TcpPacket::new_checked(segment).ok().filter(|segment| segment.payload().is_empty())?;
        let segment = TcpRepr::parse(&segment, &from.into(), &to.into(), &ChecksumCapabilities::ignored()).ok()?;
        let number = segment.ack_number.filter(|_| segment.control == TcpControl::None)?;
        let ranges = segment.sack_ranges.into_iter().flatten().filter(|(left, _)| TcpSeqNumber(*left as i32) > number);
        let bytes_beyond = ranges.map(|(left, right)| right.wrapping_sub(left) as usize).fold(0, usize::saturating_add);
        Some(Self { number, bytes_beyond })
    }
}
