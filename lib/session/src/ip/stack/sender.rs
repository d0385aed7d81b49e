//! Paces smoltcp's segments, and repairs losses from selective acknowledgements (SACK). Pure: time is an argument.
//!
//! smoltcp does neither: it takes reordering for loss, and repairs one hole in each round trip. Its retransmission timer
//! remains the last resort.
//!
//! **Invariant:** every byte from smoltcp is kept until it is acknowledged, and sent again whenever smoltcp repeats it.
//!
//! **Source** RFC 8985 (RACK), section 6.2.

use std::collections::VecDeque;
use std::time::Duration;

use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{TcpPacket, TcpRepr, TcpSeqNumber};

use super::congestion::Congestion;
use crate::ip::Header;

/// How much later than its successor a segment may arrive, even on the shortest paths.
const REORDERING_MIN: Duration = Duration::from_millis(2);
/// Bounds the work for each acknowledgement if an application writes a few bytes at a time.
const SEGMENTS_MAX: usize = 1_024;

pub(super) struct Sender {
    segment_bytes: usize,
    congestion: Congestion,
    /// Those that the peer's cumulative acknowledgement does not cover, in order.
    segments: VecDeque<Segment>,
    /// The latest that the peer has sent.
    theirs: Option<Ack>,
    /// The latest that smoltcp has sent, for segments that leave later.
    ours: Option<Ack>,
    /// Transmissions so far, which gives each its number.
    transmissions: u64,
    /// The window was reduced after this many. Losses up to there belong to the same event.
    reduced_at: u64,
    /// The number and round-trip time of the latest transmission that has arrived.
    latest_delivered: (u64, Duration),
    rtt_min: Duration,
}

struct Segment {
    start: TcpSeqNumber,
    end: TcpSeqNumber,
    packet: Vec<u8>,
    state: State,
    is_repeated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// New, or lost.
    Waiting,
    Sent {
        number: u64,
        at: Duration,
    },
    Delivered,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Ack {
    number: TcpSeqNumber,
    window: u16,
}

impl Sender {
    pub(super) fn new(segment_bytes: usize) -> Self {
        Self {
            segment_bytes,
            congestion: Congestion::new(segment_bytes),
            segments: VecDeque::new(),
            theirs: None,
            ours: None,
            transmissions: 0,
            reduced_at: 0,
            latest_delivered: (0, Duration::ZERO),
            rtt_min: Duration::MAX,
        }
    }

    /// Takes a packet from smoltcp. Returns it if it has no data, and so leaves at once.
    pub(super) fn take(&mut self, packet: Vec<u8>) -> Option<Vec<u8>> {
        let Some(tcp) = tcp_of(&packet).filter(|tcp| !tcp.syn() && !tcp.rst()) else { return Some(packet) };
        self.ours = Some(Ack { number: tcp.ack_number(), window: tcp.window_len() });
        let (start, end) = (tcp.seq_number(), tcp.seq_number() + tcp.segment_len());
        let is_keep_alive = self.theirs.is_some_and(|ack| end <= ack.number);
        if start == end || is_keep_alive {
            return Some(packet);
        }
        let first = self.segments.partition_point(|old| old.end <= start);
        let after = self.segments.partition_point(|old| old.start < end);
        for index in first..after {
            let old = &mut self.segments[index];
            old.is_repeated = true;
            // A repeated probe of a closed window has one byte, and is no sign of congestion.
            if let (State::Sent { number, .. }, 2..) = (std::mem::replace(&mut old.state, State::Waiting), old.bytes())
            {
                self.note_loss(number);
                self.congestion.restart();
            }
        }
        // Of a last segment that is partly acknowledged, a peer may take the rest, such as its FIN, only by itself.
        let is_rest = self.theirs.is_some_and(|ack| ack.number == start) && self.segments.len() == 1;
        if self.segments.back().is_none_or(|last| last.end < end || (is_rest && last.end == end)) {
            while self.segments.pop_back_if(|old| is_rest || old.start >= start).is_some() {}
            self.segments.push_back(Segment { start, end, packet, state: State::Waiting, is_repeated: first < after });
        }
        None
    }

    /// Reads a packet from the peer. Returns false for a duplicate ACK, which would make smoltcp retransmit too.
    pub(super) fn receive(&mut self, packet: &[u8], now: Duration) -> bool {
        let Some((Header { from, to, .. }, segment)) = Header::parse(packet) else { return true };
        let Ok(tcp) = TcpPacket::new_checked(segment) else { return true };
        let Ok(repr) = TcpRepr::parse(&tcp, &from.into(), &to.into(), &ChecksumCapabilities::ignored()) else {
            return true;
        };
        let Some(ack) = repr.ack_number.map(|number| Ack { number, window: repr.window_len }) else { return true };
        let is_possible = self.segments.back().is_none_or(|last| ack.number <= last.end);
        if !is_possible || self.theirs.is_some_and(|old| ack.number < old.number) {
            return true;
        }
        let is_duplicate = self.theirs.replace(ack) == Some(ack) && tcp.segment_len() == 0 && !tcp.rst();
        let flight = self.bytes_in(|state| matches!(state, State::Sent { .. }));
        let is_window_used = 2 * flight >= self.congestion.window();
        while let Some(segment) = self.segments.pop_front_if(|segment| segment.end <= ack.number) {
            self.note_delivery(segment.state, segment.is_repeated, is_window_used.then_some(segment.bytes()), now);
        }
        for (left, right) in repr.sack_ranges.into_iter().flatten() {
            let first = self.segments.partition_point(|segment| segment.start < TcpSeqNumber(left as i32));
            let after = self.segments.partition_point(|segment| segment.end <= TcpSeqNumber(right as i32));
            for index in first..after {
                let segment = &mut self.segments[index];
                let (is_repeated, bytes) = (segment.is_repeated, segment.bytes());
                let state = std::mem::replace(&mut segment.state, State::Delivered);
                self.note_delivery(state, is_repeated, is_window_used.then_some(bytes), now);
            }
        }
        !is_duplicate || repr.sack_ranges[0].is_none()
    }

    /// Adds the segments that may leave now to `out`. Returns when to call this again.
    pub(super) fn send(&mut self, now: Duration, out: &mut VecDeque<Vec<u8>>) -> Option<Duration> {
        let next_loss = self.detect_losses(now);
        let mut flight = self.bytes_in(|state| matches!(state, State::Sent { .. }));
        for (index, segment) in self.segments.iter_mut().enumerate().filter(|(_, it)| it.state == State::Waiting) {
            // Everything waits for the first, and without SACK nothing leaves the flight before it has arrived.
            if index > 0 && flight >= self.congestion.window() {
                break;
            }
            let due = self.congestion.next_send();
            if due > now {
                return Some(next_loss.map_or(due, |at| at.min(due)));
            }
            self.transmissions += 1;
            segment.state = State::Sent { number: self.transmissions, at: now };
            flight += segment.bytes();
            self.congestion.note_sent(segment.bytes(), now);
            out.push_back(with_ack(segment.packet.clone(), self.ours));
        }
        next_loss
    }

    /// How many more bytes smoltcp should get, in whole segments, because only packets of one size leave as a batch.
    pub(super) fn room(&self, free: usize) -> usize {
        let wanted = self.congestion.window() * 5 / 4 + self.segment_bytes;
        let room = wanted.saturating_sub(self.bytes_in(|state| state != State::Delivered)).min(free);
        if self.segments.len() < SEGMENTS_MAX { room - room % self.segment_bytes } else { 0 }
    }

    /// `counted` is the segment's size, if it may increase the window.
    fn note_delivery(&mut self, state: State, is_repeated: bool, counted: Option<usize>, now: Duration) {
        let State::Sent { number, at } = state else { return };
        let rtt = now.saturating_sub(at);
        if !is_repeated {
            self.rtt_min = self.rtt_min.min(rtt);
            self.congestion.note_rtt(rtt);
        }
        // An answer that comes sooner is to an earlier transmission.
        if rtt >= self.rtt_min {
            self.latest_delivered = self.latest_delivered.max((number, rtt));
        }
        if let Some(bytes) = counted.filter(|_| number > self.reduced_at) {
            self.congestion.grow(bytes);
        }
    }

    /// A segment is lost if a later one has arrived long enough ago. Returns when the next one would be.
    fn detect_losses(&mut self, now: Duration) -> Option<Duration> {
        let (delivered, rtt) = self.latest_delivered;
        let patience = rtt.saturating_add((self.rtt_min / 4).max(REORDERING_MIN));
        let mut next: Option<Duration> = None;
        let mut latest_lost = 0;
        for segment in &mut self.segments {
            let State::Sent { number, at } = segment.state else { continue };
            let due = at.saturating_add(patience);
            if number < delivered && due > now {
                next = Some(next.map_or(due, |next| next.min(due)));
            } else if number < delivered {
                segment.state = State::Waiting;
                segment.is_repeated = true;
                latest_lost = latest_lost.max(number);
            }
        }
        self.note_loss(latest_lost);
        next
    }

    fn note_loss(&mut self, number: u64) {
        if number > self.reduced_at {
            self.reduced_at = self.transmissions;
            self.congestion.shrink();
        }
    }

    fn bytes_in(&self, is_counted: impl Fn(State) -> bool) -> usize {
        self.segments.iter().filter(|segment| is_counted(segment.state)).map(Segment::bytes).sum()
    }
}

impl Segment {
    fn bytes(&self) -> usize {
        self.end - self.start
    }
}

fn tcp_of(packet: &[u8]) -> Option<TcpPacket<&[u8]>> {
    TcpPacket::new_checked(Header::parse(packet)?.1).ok()
}

/// Brings a packet's acknowledgement up to date, because a peer may drop data that comes with an old one.
fn with_ack(mut packet: Vec<u8>, ack: Option<Ack>) -> Vec<u8> {
    let Some((ack, (Header { from, to, .. }, segment))) = ack.zip(Header::parse(&packet)) else { return packet };
    let offset = packet.len() - segment.len();
    let mut tcp = TcpPacket::new_unchecked(&mut packet[offset..]);
    if (tcp.ack_number(), tcp.window_len()) != (ack.number, ack.window) {
        tcp.set_ack_number(ack.number);
        tcp.set_window_len(ack.window);
        tcp.fill_checksum(&from.into(), &to.into());
    }
    packet
}
