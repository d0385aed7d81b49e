//! The direction that this side reads.

use std::collections::VecDeque;

use bytes::BytesMut;

use super::budget::{Budget, Window};
use super::head::{Ack, Data, Head};
use super::snapshot::Received;
use super::{BATCH_BYTES, CHUNK_BYTES_MAX, Read, Violation};

pub(super) struct Receiver {
    /// What the program has not read. All but the first and the last are full.
    chunks: VecDeque<BytesMut>,
    received: u64,
    read: u64,
    has_end: bool,
    is_at_end: bool,
    /// The offsets of what is missing of the current frame's payload.
    payload: std::ops::Range<u64>,
    window: Window,
    round: u8,
    /// The offset in the last acknowledgement.
    told: u64,
    /// The sender waits for an acknowledgement of this offset.
    awaited: Option<u64>,
    is_answer_due: bool,
    /// Data has arrived since the last acknowledgement.
    has_news: bool,
    /// The program has had to wait since the sender last filled the window.
    has_starved: bool,
}

impl Receiver {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            chunks: VecDeque::new(),
            received: 0,
            read: 0,
            has_end: false,
            is_at_end: false,
            payload: 0..0,
            window: Window::new(budget),
            round: 0,
            told: 0,
            awaited: None,
            is_answer_due: false,
            has_news: false,
            has_starved: false,
        }
    }

    pub(super) fn restore(received: &Received, budget: &Budget) -> Option<Self> {
        let &Received { read, is_at_end, window, round } = received;
        let window = Window::restore(budget, window)?;
        let round = round.try_into().ok()?;
        Some(Self {
            received: read,
            read,
            told: read,
            has_end: is_at_end,
            is_at_end,
            window,
            round,
            ..Self::new(budget)
        })
    }

    pub(super) fn snapshot(&self) -> Received {
        Received { read: self.read, is_at_end: self.is_at_end, window: self.window.bytes(), round: self.round.into() }
    }

    pub(super) fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        (self.received - self.read) as usize
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    pub(super) fn read(&mut self, bytes_max: usize) -> Read {
        let Some(first) = self.chunks.front_mut() else {
            self.has_starved = true;
            self.is_answer_due |= self.has_end && !self.is_at_end;
            self.is_at_end = self.has_end;
            return if self.has_end { Read::End } else { Read::Nothing };
        };
        let bytes = if first.len() > bytes_max {
            first.split_to(bytes_max)
        } else {
            self.chunks.pop_front().unwrap_or_default()
        };
        self.read += bytes.len() as u64;
        Read::Bytes(bytes)
    }

    pub(super) fn rewind(&mut self) {
        self.payload = 0..0;
        // The last acknowledgement may have been lost.
        self.is_answer_due = self.read > 0 || self.is_at_end;
    }

    pub(super) fn answer(&mut self) {
        self.is_answer_due = true;
    }

    /// Also acknowledges what the program has not read yet: that tells the sender that its path is alive.
    pub(super) fn tick(&mut self) -> bool {
        self.is_answer_due |= self.has_news || self.read > self.told;
        !self.chunks.is_empty()
    }

    pub(super) fn unacknowledged_bytes(&self) -> u64 {
        self.read - self.told
    }

    pub(super) fn is_ack_due(&self) -> bool {
        self.is_answer_due
            || self.unacknowledged_bytes() >= self.window.bytes() / 4
            || self.awaited.is_some_and(|offset| offset <= self.read)
    }

    pub(super) fn ack(&mut self, wants_answer: bool) -> Head {
        (self.told, self.is_answer_due, self.has_news) = (self.read, false, false);
        self.awaited.take_if(|offset| *offset <= self.read);
        let (offset, window) = (self.read + u64::from(self.is_at_end), self.window.bytes() as u32);
        Head::Ack(Ack { offset, window, wants_answer, round: self.round })
    }

    pub(super) fn data(&mut self, Data { offset, length, is_last, round }: Data) -> Result<(), Violation> {
        if std::mem::replace(&mut self.round, round) != round {
            if !self.chunks.is_empty() {
                return Err(Violation("a new round before the old one was read"));
            }
            self.window.shrink();
        }
        let end = offset.saturating_add(length.into());
        if offset > self.received || end > self.read + self.window.bytes() || self.has_end && end > self.received {
            return Err(Violation("data after a gap, beyond the window, or after the end"));
        }
        self.payload = offset..end;
        if is_last {
            self.awaited = Some(end);
            if std::mem::take(&mut self.has_starved) {
                self.window.grow_to(2 * self.window.bytes());
            }
        }
        Ok(())
    }

    pub(super) fn end(&mut self, offset: u64) -> Result<(), Violation> {
        self.has_end = offset == self.received;
        if self.has_end { Ok(()) } else { Err(Violation("an end that is not after the last byte")) }
    }

    /// Takes what belongs to the current frame, and returns the rest.
    pub(super) fn payload<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (own, rest) = bytes.split_at(bytes.len().min((self.payload.end - self.payload.start) as usize));
        let repeated = own.len().min(self.received.saturating_sub(self.payload.start) as usize);
        self.payload.start += own.len() as u64;
        self.has_news |= !own.is_empty();
        let mut new = &own[repeated..];
        while !new.is_empty() {
            let room = |chunk: &BytesMut| chunk.capacity().clamp(CHUNK_BYTES_MAX, BATCH_BYTES) - chunk.len();
            if self.chunks.back().is_none_or(|last| room(last) == 0) {
                let is_busy = self.window.bytes() >= 4 * BATCH_BYTES as u64;
                let capacity = if is_busy { BATCH_BYTES } else { (self.payload.end - self.received) as usize };
                self.chunks.push_back(BytesMut::with_capacity(capacity));
            }
            let Some(last) = self.chunks.back_mut() else { break };
            let part;
            (part, new) = new.split_at(new.len().min(room(last)));
            last.extend_from_slice(part);
            self.received += part.len() as u64;
        }
        rest
    }
}
