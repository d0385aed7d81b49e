//! What this broker observes on its connections with each other broker.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The round trip is the shortest of this many measurements, so that queues do not count as distance.
const ROUND_TRIPS: usize = 8;
const RATE_WINDOW: Duration = Duration::from_secs(3);
/// A stall is forgotten after this long without another one.
pub(crate) const STALLS_KEPT: Duration = Duration::from_secs(300);
/// A direct link is interrupted if nothing arrives for this long. Brokers ping every second.
const INTERRUPTION_MIN: Duration = Duration::from_secs(2);

/// The links to all other brokers.
#[derive(Default)]
pub(crate) struct Links {
    peers: Mutex<BTreeMap<u64, Arc<PeerLink>>>,
    is_cut_off: AtomicBool,
}

impl Links {
    pub(crate) fn to(&self, node: u64) -> Arc<PeerLink> {
        self.peers.lock().entry(node).or_default().clone()
    }

    /// Returns true if this broker leads, but its log cannot reach a majority. It then sends no appends: they
    /// would keep the followers that it still reaches from electing another leader.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::Relaxed);
    }
}

/// The way that a connection takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Direct,
    Detour,
}

/// The link to one broker: all connections with it.
pub(crate) struct PeerLink(Mutex<Observed>);

impl Default for PeerLink {
    fn default() -> Self {
        Self(Mutex::new(Observed { known_since: Some(Instant::now()), ..Observed::default() }))
    }
}

#[derive(Default)]
struct Observed {
    known_since: Option<Instant>,
    /// When bytes last arrived on a connection that this broker dialled, by [`Way`].
    answered: [Option<Instant>; 2],
    /// When the direct link last began to answer after an interruption.
    answering_since: Option<Instant>,
    /// When the log last stalled although heartbeats passed all the time.
    packets_lost_at: Option<Instant>,
    received_bytes: u64,
    /// The broker's count of bytes from this one at the start of a window, and when it told it.
    delivered: Option<(u64, Instant)>,
    bits_per_second: u64,
    slow_message_at: Option<Instant>,
    round_trips: VecDeque<Duration>,
    /// When a transfer was last aborted although the broker answered on other connections, and after what silence.
    aborted: Option<(Instant, Duration)>,
    /// Stalls since the connection for the log last answered.
    stalls_in_a_row: u32,
}

impl PeerLink {
    /// Notes bytes from the broker; `dialled` is the way of a connection that this broker opened.
    pub(crate) fn note_received(&self, bytes: usize, dialled: Option<Way>, now: Instant) {
        let mut observed = self.0.lock();
        observed.received_bytes += bytes as u64;
        let was_interrupted = |last: Instant| now >= last + INTERRUPTION_MIN;
        if dialled == Some(Way::Direct) && observed.answered[Way::Direct as usize].is_none_or(was_interrupted) {
            observed.answering_since = Some(now);
        }
        if let Some(way) = dialled {
            observed.answered[way as usize] = Some(now);
        }
    }

    /// Notes that a message from the broker has been arriving for a while.
    pub(crate) fn note_slow_message(&self) {
        self.0.lock().slow_message_at = Some(Instant::now());
    }

    /// Notes how many bytes the broker has received from this one. Bytes written here may only have filled a buffer.
    pub(crate) fn note_delivered(&self, bytes: u64) {
        let mut observed = self.0.lock();
        let (before, since) = *observed.delivered.get_or_insert_with(|| (bytes, Instant::now()));
        if since.elapsed() >= RATE_WINDOW {
            observed.bits_per_second =
                bytes.saturating_sub(before).saturating_mul(8_000) / since.elapsed().as_millis() as u64;
            observed.delivered = Some((bytes, Instant::now()));
        }
    }

    pub(crate) fn note_round_trip(&self, time: Duration) {
        let round_trips = &mut self.0.lock().round_trips;
        round_trips.truncate(ROUND_TRIPS - 1);
        round_trips.push_front(time);
    }

    /// Notes that the connection for the log has failed while others work, after a wait that began at this time.
    pub(crate) fn note_stall(&self, begun: Instant) {
        let mut observed = self.0.lock();
        // If heartbeats were interrupted too, the broker's machine may just have been off.
        if observed.answering_since.is_some_and(|at| at <= begun) {
            observed.packets_lost_at = Some(Instant::now());
        }
        observed.stalls_in_a_row += 1;
    }

    pub(crate) fn note_log_answered(&self) {
        self.0.lock().stalls_in_a_row = 0;
    }

    /// Returns false if the connection for the log has stalled, and so has the one that replaced it.
    pub(crate) fn carries_log(&self) -> bool {
        self.0.lock().stalls_in_a_row < 2
    }

    /// Returns true if the broker has answered this recently on a connection that takes this way.
    pub(crate) fn answered_on(&self, way: Way, within: Duration) -> bool {
        is_recent(self.0.lock().answered[way as usize], within)
    }

    /// Returns true if the broker has answered this recently.
    pub(crate) fn answered(&self, within: Duration) -> bool {
        self.answered_on(Way::Direct, within) || self.answered_on(Way::Detour, within)
    }

    /// Time since the broker last answered or, if it never has, since this process learnt of it.
    pub(crate) fn silence(&self) -> Duration {
        let Observed { answered: [direct, detour], known_since, .. } = *self.0.lock();
        direct.max(detour).or(known_since).map(|at| at.elapsed()).unwrap_or_default()
    }

    /// All bytes that this process has received from the broker.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.0.lock().received_bytes
    }

    /// How fast the broker has recently received from this one; 0 if that is unknown.
    pub(crate) fn bits_per_second(&self) -> u64 {
        let observed = self.0.lock();
        if is_recent(observed.delivered.map(|(_, at)| at), 3 * RATE_WINDOW) { observed.bits_per_second } else { 0 }
    }

    pub(crate) fn had_slow_message(&self, within: Duration) -> bool {
        is_recent(self.0.lock().slow_message_at, within)
    }

    /// The latest round trip, with the time spent in queues.
    pub(crate) fn last_round_trip(&self) -> Duration {
        self.0.lock().round_trips.front().copied().unwrap_or_default()
    }

    /// The round trip without queues, once it has been measured often enough.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let round_trips = &self.0.lock().round_trips;
        if round_trips.len() < ROUND_TRIPS { None } else { round_trips.iter().min().copied() }
    }

    pub(crate) fn note_aborted(&self, patience: Duration) {
        self.0.lock().aborted = Some((Instant::now(), patience));
    }

    /// The silence after which a transfer was recently aborted.
    pub(crate) fn aborted_after(&self) -> Option<Duration> {
        self.0.lock().aborted.filter(|(at, _)| at.elapsed() < STALLS_KEPT).map(|(_, patience)| patience)
    }

    pub(crate) fn lost_large_packets(&self, within: Duration) -> bool {
        is_recent(self.0.lock().packets_lost_at, within)
    }
}

fn is_recent(at: Option<Instant>, within: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_during_a_power_cut_counts_but_is_not_blamed_on_large_packets() {
        let link = PeerLink::default();
        let answer_after = async |seconds| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            link.note_received(1, Some(Way::Direct), Instant::now());
            Instant::now()
        };
        let before = answer_after(0).await;
        let after = answer_after(3).await;
        link.note_stall(before);
        link.note_stall(before);
        assert!(!link.carries_log() && !link.lost_large_packets(STALLS_KEPT));
        assert_eq!(link.aborted_after(), None, "failed attempts to connect earn a transfer no time");
        answer_after(1).await;
        link.note_stall(after);
        assert!(link.lost_large_packets(STALLS_KEPT));
    }
}
