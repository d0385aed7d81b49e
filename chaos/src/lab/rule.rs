//! What a fault of links does to each packet. It knows no devices, and no clock but the times that it is given.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::plan::Degradation;

/// A bottleneck drops the packets that would wait in its queue for longer than this.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(200);

/// One direction of a link: the sender and the recipient.
type Way = (usize, usize);

/// Something that happens to the traffic from some machines to others.
pub(crate) struct Rule {
    pub(crate) ways: BTreeSet<Way>,
    /// Only connections that the sender has opened.
    pub(crate) is_of_dialler: bool,
    /// Packets, or connections through proxies, that it has affected.
    pub(crate) hits: AtomicU64,
    degradation: Degradation,
    bottlenecks: Mutex<BTreeMap<Way, Bottleneck>>,
}

/// A drop-tail queue that all connections in one direction share.
struct Bottleneck {
    /// When the last packet in the queue will have been sent.
    idle_at: Instant,
    sent_bytes: u64,
}

impl Rule {
    pub(crate) fn new(ways: BTreeSet<Way>, is_of_dialler: bool, degradation: Degradation) -> Self {
        Self { ways, is_of_dialler, hits: 0.into(), degradation, bottlenecks: Mutex::default() }
    }

    /// How much longer than `usual` a packet takes; `None` if it is dropped.
    pub(super) fn apply(&self, way: Way, bytes: usize, usual: Duration, now: Instant) -> Option<Duration> {
        let Degradation { loss_percent, delay, round_trip, mtu, .. } = self.degradation;
        let is_lost = mtu.is_some_and(|mtu| bytes > mtu.into()) || rand::random_ratio(loss_percent.into(), 100);
        let queued = if is_lost { None } else { self.enqueue(way, bytes as u64, now) };
        let added = queued.map(|queued| queued + delay + (round_trip / 2).saturating_sub(usual));
        self.hits.fetch_add((added != Some(Duration::ZERO)).into(), Ordering::Relaxed);
        added
    }

    /// The most bytes that one bottleneck has sent, if the rule limits bandwidth.
    pub(crate) fn busiest_bytes(&self) -> Option<u64> {
        self.bottlenecks.lock().values().map(|bottleneck| bottleneck.sent_bytes).max()
    }

    /// The time until a packet has passed the bottleneck; `None` if the queue is full.
    fn enqueue(&self, way: Way, bytes: u64, now: Instant) -> Option<Duration> {
        let Some(bits_per_s) = self.degradation.bits_per_s else { return Some(Duration::ZERO) };
        let mut bottlenecks = self.bottlenecks.lock();
        let bottleneck = bottlenecks.entry(way).or_insert(Bottleneck { idle_at: now, sent_bytes: 0 });
        let wait = bottleneck.idle_at.saturating_duration_since(now);
        if wait > QUEUE_WAIT_MAX {
            return None;
        }
        let takes = wait + Duration::from_nanos(bytes * 8 * 1_000_000_000 / bits_per_s);
        bottleneck.idle_at = now + takes;
        bottleneck.sent_bytes += bytes;
        Some(takes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(degradation: Degradation) -> Rule {
        Rule::new([(0, 1), (1, 0)].into(), false, degradation)
    }

    #[test]
    fn each_direction_of_a_thin_link_has_one_bounded_queue() {
        let rule = rule(Degradation { bits_per_s: Some(1_000_000), ..Degradation::default() });
        let start = Instant::now();
        let takes_ms = |way, at_ms| {
            let takes = rule.apply(way, 1_250, Duration::ZERO, start + Duration::from_millis(at_ms));
            takes.map(|takes| takes.as_millis())
        };
        let burst: Vec<u128> = (0..100).filter_map(|_| takes_ms((0, 1), 0)).collect();
        assert_eq!(burst, Vec::from_iter((10..=210).step_by(10)));
        assert_eq!(takes_ms((1, 0), 0), Some(10));
        assert_eq!(takes_ms((0, 1), 100), Some(120), "dropped packets use no bandwidth");
        assert_eq!(takes_ms((0, 1), 5_000), Some(10), "an idle link saves no bandwidth up");
        assert_eq!(rule.busiest_bytes(), Some(23 * 1_250));
    }

    #[test]
    fn only_packets_over_the_mtu_are_dropped_and_counted() {
        let rule = rule(Degradation { mtu: Some(1_200), ..Degradation::default() });
        let fates = [1_200, 1_201].map(|bytes| rule.apply((0, 1), bytes, Duration::ZERO, Instant::now()));
        assert_eq!(fates, [Some(Duration::ZERO), None]);
        assert_eq!(rule.hits.into_inner(), 1);
    }

    #[test]
    fn a_round_trip_lengthens_only_shorter_links() {
        let rule = rule(Degradation { round_trip: Duration::from_millis(300), ..Degradation::default() });
        let added = [45, 200].map(|usual_ms| rule.apply((0, 1), 100, Duration::from_millis(usual_ms), Instant::now()));
        assert_eq!(added, [Some(Duration::from_millis(105)), Some(Duration::ZERO)]);
    }
}
