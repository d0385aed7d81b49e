//! The leader's account of who may hold a lease.

use std::collections::BTreeMap;

use crate::core::Core;
use crate::lease::surely_over_ms;

/// Which brokers asked this one for a read index for their lease, and since when it leads.
#[derive(Default)]
pub(crate) struct Holders {
    /// The newest term in which this broker was seen to lead, and when that was first seen.
    led: Option<(u64, u64)>,
    asked: BTreeMap<u64, u64>,
}

impl Holders {
    /// Records that this broker leads a term.
    fn lead(&mut self, term: u64, now_ms: u64) {
        if self.led.is_none_or(|(led, _)| led != term) {
            self.led = Some((term, now_ms));
        }
    }

    /// Returns true if a node may hold a lease. Before this broker led, another leader may have granted one.
    fn may_hold(&self, node: u64, now_ms: u64, over_ms: u64) -> bool {
        let since_ms = self.led.map_or(now_ms, |(_, since_ms)| since_ms);
        let last_ms = self.asked.get(&node).copied().unwrap_or_default().max(since_ms);
        now_ms < last_ms + over_ms
    }
}

impl Core {
    /// Records that a node asks for a read index for its lease. Called before the quorum is asked.
    pub(crate) fn note_holder(&self, node: u64) {
        let (metrics, now_ms) = (self.metrics(), self.clock.boottime_ms());
        let mut holders = self.holders.lock();
        if metrics.state.is_leader() {
            holders.lead(metrics.current_term, now_ms);
        }
        holders.asked.insert(node, now_ms);
    }

    /// Returns who may hold a lease now. The caller has checked that this broker leads and has applied everything
    /// committed.
    pub(crate) fn known_holders(&self) -> Vec<(u64, bool)> {
        let (metrics, now_ms) = (self.metrics(), self.clock.boottime_ms());
        let over_ms = surely_over_ms(self.longest_lease_ms());
        let mut counted = self.counted();
        let mut holders = self.holders.lock();
        if metrics.state.is_leader() {
            holders.lead(metrics.current_term, now_ms);
        } else {
            // This broker no longer leads.
            holders.led = None;
        }
        holders.asked.retain(|_, at_ms| now_ms < *at_ms + over_ms);
        counted.extend(holders.asked.keys());
        counted.into_iter().map(|node| (node, holders.may_hold(node, now_ms, over_ms))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_may_hold_a_lease_from_an_earlier_leader() {
        let mut holders = Holders::default();
        assert!(holders.may_hold(2, 5_000, 100), "a broker that does not lead cannot tell");
        holders.asked.insert(2, 1_000);
        holders.lead(7, 1_900);
        assert!(holders.may_hold(2, 1_999, 100), "it may have asked another leader again");
        assert!(!holders.may_hold(2, 2_000, 100) && !holders.may_hold(3, 2_000, 100));
        holders.asked.insert(2, 2_500);
        holders.lead(7, 2_590);
        assert!(holders.may_hold(2, 2_599, 100) && !holders.may_hold(3, 2_599, 100), "the term began only once");
        holders.lead(9, 2_590);
        assert!(holders.may_hold(3, 2_599, 100), "another broker led in between");
    }
}
