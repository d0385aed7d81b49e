//! The head of a frame.
//!
//! **Shape:** kind u8, flag u8, round u8, offset u64, length u32; big-endian. Only `Data` has a payload.

use super::{CHUNK_BYTES_MAX, Violation};
use crate::frame::SessionCode;

/// Size of a head.
pub const HEAD_BYTES: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Head {
    Data(Data),
    /// The direction ends here. To be acknowledged, the end counts as one byte.
    End {
        offset: u64,
    },
    Ack(Ack),
    Reset(SessionCode),
    /// The stream is complete, and nothing more of it follows on this hop.
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Data {
    pub(super) offset: u64,
    pub(super) length: u32,
    /// The sender can take no more until this is acknowledged.
    pub(super) is_last: bool,
    /// Changes each time that the sender goes back to the smallest window.
    pub(super) round: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    /// How far the program has read.
    pub(super) offset: u64,
    pub(super) window: u32,
    pub(super) wants_answer: bool,
    /// The sender's round that `window` is for.
    pub(super) round: u8,
}

impl Head {
    pub(super) fn encode(self) -> [u8; HEAD_BYTES] {
        let (kind, flag, round, offset, length) = match self {
            Self::Data(Data { offset, length, is_last, round }) => (1, is_last, round, offset, length),
            Self::End { offset } => (2, false, 0, offset, 0),
            Self::Ack(Ack { offset, window, wants_answer, round }) => (3, wants_answer, round, offset, window),
            Self::Reset(code) => (4, false, 0, 0, code as u32),
            Self::Release => (5, false, 0, 0, 0),
        };
        let mut bytes = [0; HEAD_BYTES];
        bytes[..3].copy_from_slice(&[kind, flag.into(), round]);
        bytes[3..11].copy_from_slice(&offset.to_be_bytes());
        bytes[11..].copy_from_slice(&length.to_be_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; HEAD_BYTES]) -> Result<Self, Violation> {
        let [kind, flag, round, offset @ .., l0, l1, l2, l3] = *bytes;
        let (flag, offset, length) = (flag != 0, u64::from_be_bytes(offset), u32::from_be_bytes([l0, l1, l2, l3]));
        match kind {
            1 if length as usize <= CHUNK_BYTES_MAX => Ok(Self::Data(Data { offset, length, is_last: flag, round })),
            2 => Ok(Self::End { offset }),
            3 => Ok(Self::Ack(Ack { offset, window: length, wants_answer: flag, round })),
            4 => Ok(Self::Reset(SessionCode::from_wire(length as i32))),
            5 => Ok(Self::Release),
            _ => Err(Violation("a frame that is unknown or too long")),
        }
    }
}
