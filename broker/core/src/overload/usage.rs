//! How many requests of each caller were admitted in the last few seconds.

use std::collections::BTreeMap;

/// Further callers count as new ones.
const CALLERS_MAX: usize = 16_384;
/// The part of a count that is left after a second.
const DECAY: f64 = 0.8;
/// Smaller counts are forgotten.
const COUNT_MIN: f64 = 0.3;
/// A heavy caller has at least this part of the typical count.
const HEAVY_SHARE: f64 = 0.9;

#[derive(Default)]
pub(super) struct Usage {
    counts: BTreeMap<u64, f64>,
    sum: f64,
    sum_of_squares: f64,
}

impl Usage {
    pub(super) fn add(&mut self, caller: u64) {
        if self.counts.len() < CALLERS_MAX || self.counts.contains_key(&caller) {
            let count = self.counts.entry(caller).or_default();
            self.sum += 1.0;
            self.sum_of_squares += 2.0 * *count + 1.0;
            *count += 1.0;
        }
    }

    /// Call once a second.
    pub(super) fn decay(&mut self) {
        self.counts.retain(|_, count| {
            *count *= DECAY;
            *count >= COUNT_MIN
        });
        self.sum = self.counts.values().sum();
        self.sum_of_squares = self.counts.values().map(|count| count * count).sum();
    }

    pub(super) fn of(&self, caller: u64) -> f64 {
        self.counts.get(&caller).copied().unwrap_or(0.0)
    }

    /// Compares with the mean over requests, not over callers, so that many idle callers make nobody heavy.
    pub(super) fn is_heavy(&self, caller: u64) -> bool {
        self.of(caller) * self.sum > HEAVY_SHARE * self.sum_of_squares
    }
}
