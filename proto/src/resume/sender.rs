//! The direction that this side writes.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes, BytesMut};

use super::budget::{Budget, Window};
use super::head::{Ack, Data, Head};
use super::snapshot::Sent;
use super::{BATCH_BYTES, CHUNK_BYTES_MAX, Violation, WINDOW_BYTES_MIN};

/// Writes that are kept. Each costs memory, however short it is.
const CHUNKS_MAX: usize = 2_048;
/// Bytes that may wait for the hop. More would only fill the window.
const UNSENT_BYTES_MAX: u64 = BATCH_BYTES as u64;

struct Chunk {
    offset: u64,
    bytes: Bytes,
    is_last: bool,
}

pub(super) struct Sender {
    /// What is not acknowledged.
    chunks: VecDeque<Chunk>,
    /// How many of them this hop has got.
    sent: usize,
    written: u64,
    acknowledged: u64,
    /// Never larger than the receiver's.
    window: Window,
    /// The largest window that the receiver has offered in this round.
    offered: u32,
    round: u8,
    is_round_due: bool,
    is_closed: bool,
    is_end_sent: bool,
    written_at_tick: u64,
}

impl Sender {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            chunks: VecDeque::new(),
            sent: 0,
            written: 0,
            acknowledged: 0,
            window: Window::new(budget),
            offered: WINDOW_BYTES_MIN,
            round: 0,
            is_round_due: false,
            is_closed: false,
            is_end_sent: false,
            written_at_tick: 0,
        }
    }

    pub(super) fn restore(sent: Sent, budget: &Budget) -> Option<Self> {
        let Sent { written, acknowledged, offered, is_closed, .. } = sent;
        let mut chunks = VecDeque::new();
        let mut offset = written;
        for bytes in sent.chunks.into_iter().rev() {
            offset = offset.checked_sub(bytes.len() as u64).filter(|_| bytes.len() <= CHUNK_BYTES_MAX)?;
            // The window may be full, so the newest chunk asks for an acknowledgement.
            let is_last = chunks.is_empty();
            chunks.push_front(Chunk { offset, bytes, is_last });
        }
        let end = written.checked_add(is_closed.into())?;
        if !(offset..=end).contains(&acknowledged) || acknowledged.checked_add(sent.window)? < written {
            return None;
        }
        let window = Window::restore(budget, sent.window)?;
        let round = sent.round.try_into().ok()?;
        Some(Self { chunks, written, acknowledged, window, offered, round, is_closed, ..Self::new(budget) })
    }

    pub(super) fn snapshot(&self) -> Sent {
        Sent {
            chunks: self.chunks.iter().map(|chunk| chunk.bytes.clone()).collect(),
            written: self.written,
            acknowledged: self.acknowledged,
            window: self.window.bytes(),
            offered: self.offered,
            round: self.round.into(),
            is_closed: self.is_closed,
        }
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.bytes.len()).sum()
    }

    pub(super) fn window_left(&self) -> u64 {
        if self.chunks.len() < CHUNKS_MAX { self.acknowledged + self.window.bytes() - self.written } else { 0 }
    }

    pub(super) fn room(&self) -> usize {
        let unsent = self.chunks.get(self.sent).map_or(0, |next| self.written - next.offset);
        if self.is_closed || unsent >= UNSENT_BYTES_MAX { 0 } else { CHUNK_BYTES_MAX.min(self.window_left() as usize) }
    }

    pub(super) fn write(&mut self, from: &mut BytesMut) -> usize {
        let count = self.room().min(from.len());
        if count == 0 {
            return 0;
        }
        // A small part must not keep a large buffer alive.
        let bytes = if 2 * count >= CHUNK_BYTES_MAX && 2 * from.len() >= from.capacity() {
            from.split_to(count).freeze()
        } else {
            let bytes = Bytes::copy_from_slice(&from[..count]);
            from.advance(count);
            bytes
        };
        let is_last = count as u64 == self.window_left() || self.chunks.len() + 1 == CHUNKS_MAX;
        self.chunks.push_back(Chunk { offset: self.written, bytes, is_last });
        self.written += count as u64;
        count
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_delivered(&self) -> bool {
        self.acknowledged > self.written
    }

    pub(super) fn awaits_ack(&self) -> bool {
        self.acknowledged < self.written + u64::from(self.is_closed)
    }

    pub(super) fn rewind(&mut self) {
        (self.sent, self.is_end_sent) = (0, false);
        self.is_round_due = self.round != 0 && self.chunks.is_empty();
    }

    pub(super) fn tick(&mut self) -> bool {
        let is_quiet = std::mem::replace(&mut self.written_at_tick, self.written) == self.written;
        if is_quiet && self.chunks.is_empty() && self.offered > WINDOW_BYTES_MIN {
            self.window.shrink();
            (self.offered, self.round, self.is_round_due) = (WINDOW_BYTES_MIN, self.round.wrapping_add(1), true);
        }
        self.offered > WINDOW_BYTES_MIN
    }

    pub(super) fn wants_transmit(&self) -> bool {
        self.sent < self.chunks.len() || self.is_round_due || self.is_closed && !self.is_end_sent
    }

    pub(super) fn transmit(&mut self) -> Option<(Head, Bytes)> {
        let (is_round_due, round) = (std::mem::take(&mut self.is_round_due), self.round);
        if let Some(&Chunk { offset, ref bytes, is_last }) = self.chunks.get(self.sent) {
            self.sent += 1;
            return Some((Head::Data(Data { offset, length: bytes.len() as u32, is_last, round }), bytes.clone()));
        }
        let offset = self.written;
        if is_round_due {
            return Some((Head::Data(Data { offset, length: 0, is_last: false, round }), Bytes::new()));
        }
        (self.is_closed && !std::mem::replace(&mut self.is_end_sent, true))
            .then(|| (Head::End { offset }, Bytes::new()))
    }

    pub(super) fn acknowledged(&mut self, ack: Ack) -> Result<(), Violation> {
        if ack.offset > self.written + u64::from(self.is_closed) {
            return Err(Violation("an acknowledgement of bytes that were never sent"));
        }
        self.acknowledged = self.acknowledged.max(ack.offset);
        while self.chunks.pop_front_if(|first| first.offset + first.bytes.len() as u64 <= ack.offset).is_some() {
            self.sent = self.sent.saturating_sub(1);
        }
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
        if ack.round == self.round {
            self.offered = self.offered.max(ack.window);
            self.window.grow_to(ack.window.into());
        }
        Ok(())
    }
}
