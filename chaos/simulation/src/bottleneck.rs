//! Links with little bandwidth, and links that lose large packets. turmoil has neither, so the receiver holds data back.

use std::collections::BTreeMap;

/// What is wrong with a link, in both directions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    BytesPerSecond(u64),
    /// A larger packet is retransmitted until the limit ends, and everything on its connection waits for it.
    PacketBytes(usize),
}

/// The limits on all links. **Units**: virtual microseconds.
#[derive(Default)]
pub(super) struct Bottlenecks {
    /// By direction: the limit, and when it ends.
    limits: BTreeMap<(u64, u64), (Limit, u64)>,
    /// When each direction has sent what all its connections have queued.
    free_us: BTreeMap<(u64, u64), u64>,
}

impl Bottlenecks {
    pub(super) fn limit(&mut self, a: u64, b: u64, limit: Limit, until_us: u64) {
        self.limits.extend([((a, b), (limit, until_us)), ((b, a), (limit, until_us))]);
    }

    pub(super) fn clear(&mut self) {
        self.limits.clear();
    }

    pub(super) fn is_any(&self, now_us: u64) -> bool {
        self.limits.values().any(|(_, until_us)| now_us < *until_us)
    }

    /// How long bytes that are sent now are delayed.
    pub(super) fn delay_us(&mut self, direction: (u64, u64), bytes: usize, now_us: u64) -> u64 {
        let Some(&(limit, until_us)) = self.limits.get(&direction) else { return 0 };
        let arrives_us = match limit {
            Limit::BytesPerSecond(rate) => {
                let free_us = self.free_us.entry(direction).or_default();
                *free_us = (now_us.max(*free_us) + bytes as u64 * 1_000_000 / rate).min(until_us);
                *free_us
            }
            Limit::PacketBytes(max) if bytes > max => until_us,
            Limit::PacketBytes(_) => now_us,
        };
        arrives_us.saturating_sub(now_us)
    }
}
