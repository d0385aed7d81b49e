//! A byte stream that outlives the connections that carry it. Pure: no socket and no clock.
//!
//! Each side keeps what the other has not acknowledged, and sends it again on the next hop. A byte is acknowledged once its
//! program has read it, and a side may send only a window beyond that. So a receiver can always read its hop, and
//! acknowledgements never wait behind data.
//!
//! **Invariant:** whatever breaks, the bytes that are read are a prefix of those that were written, and all of them if the
//! reader sees the end.

mod budget;
mod head;
mod receiver;
mod sender;
mod snapshot;
#[cfg(test)]
mod tests;

use bytes::{Bytes, BytesMut};

use crate::frame::SessionCode;
pub use budget::Budget;
pub use head::HEAD_BYTES;
use head::{Data, Head};
use receiver::Receiver;
use sender::Sender;
pub use snapshot::Snapshot;

/// The window that every direction has, whatever is left of the [`Budget`].
pub const WINDOW_BYTES_MIN: u32 = 128 << 10;
/// The window grows to this while it limits a transfer.
pub const WINDOW_BYTES_MAX: u32 = 8 << 20;
/// What a busy stream moves with one system call.
pub const BATCH_BYTES: usize = 256 << 10;
/// Longest payload of a frame.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// This much is acknowledged along with outgoing data, which saves a packet later and frees the peer's copy.
const PIGGYBACK_BYTES_MIN: u64 = 4 << 10;

/// The peer has broken the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer sent {0}")]
pub struct Violation(&'static str);

/// What [`Machine::read`] has found.
#[derive(Debug, PartialEq, Eq)]
pub enum Read {
    /// The next bytes.
    Bytes(BytesMut),
    /// Nothing yet.
    Nothing,
    /// The peer has closed its direction.
    End,
    /// The peer has given up the stream.
    Reset(SessionCode),
}

/// The frame that frees a hop for another stream.
pub fn release_frame() -> [u8; HEAD_BYTES] {
    Head::Release.encode()
}

/// A frame with the first bytes of a stream, at most 64 KiB. They must also be written to its [`Machine`].
pub fn first_frame(payload: &[u8]) -> Vec<u8> {
    let head = Head::Data(Data { offset: 0, length: payload.len() as u32, is_last: false, round: 0 });
    [&head.encode(), payload].concat()
}

/// One side of a stream.
pub struct Machine {
    sender: Sender,
    receiver: Receiver,
    /// What has arrived of the next head.
    head: ([u8; HEAD_BYTES], usize),
    is_ping_due: bool,
    /// Why this side gives up, and whether it has said so on this hop.
    own_reset: Option<(SessionCode, bool)>,
    peer_reset: Option<SessionCode>,
    is_released: bool,
}

impl Machine {
    /// Creates a stream whose windows draw on `budget`.
    pub fn new(budget: &Budget) -> Self {
        Self {
            sender: Sender::new(budget),
            receiver: Receiver::new(budget),
            head: ([0; HEAD_BYTES], 0),
            is_ping_due: false,
            own_reset: None,
            peer_reset: None,
            is_released: false,
        }
    }

    /// Continues a stream; [`Machine::attach`] comes next. `None` if the snapshot is inconsistent or exceeds the budget.
    pub fn restore(snapshot: Snapshot, budget: &Budget) -> Option<Self> {
        let sender = Sender::restore(snapshot.sent, budget)?;
        let receiver = Receiver::restore(&snapshot.received, budget)?;
        Some(Self { sender, receiver, ..Self::new(budget) })
    }

    /// The state for [`Machine::restore`]; `None` if either side has given up.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let is_alive = self.own_reset.is_none() && self.peer_reset.is_none();
        is_alive.then(|| Snapshot { sent: self.sender.snapshot(), received: self.receiver.snapshot() })
    }

    /// How many bytes [`Machine::write`] takes now.
    pub fn room(&self) -> usize {
        self.sender.room()
    }

    /// How many more bytes fit into the window.
    pub fn window_left(&self) -> usize {
        self.sender.window_left() as usize
    }

    /// Takes bytes from the front of `bytes`, and returns how many.
    pub fn write(&mut self, bytes: &mut BytesMut) -> usize {
        self.sender.write(bytes)
    }

    /// Ends this side's direction.
    pub fn close(&mut self) {
        self.sender.close();
    }

    /// Gives up the stream, after what was written.
    pub fn reset(&mut self, code: SessionCode) {
        self.own_reset.get_or_insert((code, false));
    }

    /// Returns at most `bytes_max` of the next bytes.
    pub fn read(&mut self, bytes_max: usize) -> Read {
        match (self.receiver.read(bytes_max), self.peer_reset) {
            (Read::Nothing, Some(code)) => Read::Reset(code),
            (read, _) => read,
        }
    }

    /// Returns true once the peer has read all of this side's direction, and its end.
    pub fn is_delivered(&self) -> bool {
        self.sender.is_delivered()
    }

    /// Returns true if both directions were read to their ends.
    pub fn is_complete(&self) -> bool {
        self.sender.is_delivered() && self.receiver.is_at_end()
    }

    /// Returns true once the peer has sent its [`release_frame`].
    pub fn is_released(&self) -> bool {
        self.is_released
    }

    /// Why the peer has given up.
    pub fn peer_reset(&self) -> Option<SessionCode> {
        self.peer_reset
    }

    /// Returns true if the hop can be closed once [`Machine::transmit`] returns nothing.
    pub fn is_over(&self) -> bool {
        self.is_complete() || self.own_reset.is_some() || self.peer_reset.is_some()
    }

    /// Returns true if this side waits for an acknowledgement.
    pub fn awaits_ack(&self) -> bool {
        self.sender.awaits_ack()
    }

    /// Bytes that are kept for sending again, or wait to be read.
    pub fn buffered_bytes(&self) -> usize {
        self.sender.buffered_bytes() + self.receiver.buffered_bytes()
    }

    /// The offsets that both directions have reached, added up.
    pub fn progress(&self) -> u64 {
        self.sender.written() + self.receiver.received()
    }

    /// Begins a hop. Frames of an earlier one that were sent or received in part count for nothing.
    pub fn attach(&mut self) {
        self.sender.rewind();
        self.receiver.rewind();
        self.head.1 = 0;
        self.own_reset = self.own_reset.map(|(code, _)| (code, false));
    }

    /// Asks the peer for a sign of life.
    pub fn ping(&mut self) {
        self.is_ping_due = true;
    }

    /// Call this regularly until it returns false, and again after any activity. Acknowledges what has arrived, and gives up the
    /// window of a direction that has been quiet since the last call.
    pub fn tick(&mut self) -> bool {
        self.receiver.tick() | self.sender.tick()
    }

    /// Returns true if [`Machine::transmit`] has a frame.
    pub fn wants_transmit(&self) -> bool {
        let has_reset = matches!(self.own_reset, Some((_, false)));
        self.is_ping_due || self.receiver.is_ack_due() || self.sender.wants_transmit() || has_reset
    }

    /// The head and the payload of the next frame for the hop.
    pub fn transmit(&mut self) -> Option<([u8; HEAD_BYTES], Bytes)> {
        let wants_answer = std::mem::take(&mut self.is_ping_due);
        let can_piggyback = self.sender.wants_transmit() && self.receiver.unacknowledged_bytes() >= PIGGYBACK_BYTES_MIN;
        if wants_answer || can_piggyback || self.receiver.is_ack_due() {
            return Some((self.receiver.ack(wants_answer).encode(), Bytes::new()));
        }
        if let Some((head, payload)) = self.sender.transmit() {
            return Some((head.encode(), payload));
        }
        let (code, is_sent) = self.own_reset.as_mut()?;
        (!std::mem::replace(is_sent, true)).then(|| (Head::Reset(*code).encode(), Bytes::new()))
    }

    /// Takes the next bytes from the hop.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        loop {
            bytes = self.receiver.payload(bytes);
            let (head, have) = &mut self.head;
            let count = bytes.len().min(HEAD_BYTES - *have);
            head[*have..*have + count].copy_from_slice(&bytes[..count]);
            (*have, bytes) = (*have + count, &bytes[count..]);
            if *have < HEAD_BYTES {
                return Ok(());
            }
            *have = 0;
            match Head::decode(head)? {
                Head::Data(data) => self.receiver.data(data)?,
                Head::End { offset } => self.receiver.end(offset)?,
                Head::Ack(ack) => {
                    self.sender.acknowledged(ack)?;
                    if ack.wants_answer {
                        self.receiver.answer();
                    }
                }
                Head::Reset(code) => self.peer_reset = Some(code),
                Head::Release => self.is_released = true,
            }
        }
    }
}
