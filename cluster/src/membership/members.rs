//! Current and recent members, according to the entries applied on this broker.
//!
//! **Invariant:** a broker that has applied a change knows every broker that may hold a freshness lease without it:
//! only members get leases, and what made them members was committed before the change.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Members {
    /// Voters and learners.
    now: BTreeSet<u64>,
    /// When each node left, boot clock in milliseconds.
    left: BTreeMap<u64, u64>,
    /// Every departure since then is known, boot clock in milliseconds.
    since_ms: u64,
}

impl Members {
    /// Takes the membership from a loaded or installed state; earlier members are unknown.
    pub(crate) fn replace(&mut self, members: BTreeSet<u64>, now_ms: u64) {
        *self = Self { now: members, left: BTreeMap::new(), since_ms: now_ms };
    }

    /// Records the membership of an applied entry.
    pub(crate) fn change(&mut self, members: BTreeSet<u64>, now_ms: u64) {
        self.left.extend(self.now.difference(&members).map(|node| (*node, now_ms)));
        self.now = members;
    }

    pub(crate) fn is_member(&self, node: u64) -> bool {
        self.now.contains(&node)
    }

    /// Members, and nodes whose last lease may not have expired yet; it has after `over_ms`. `known`: all nodes that
    /// may ever have been members.
    pub(crate) fn counted(&mut self, now_ms: u64, over_ms: u64, known: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        self.left.retain(|_, left_ms| now_ms < *left_ms + over_ms);
        let mut counted: BTreeSet<u64> = self.now.iter().chain(self.left.keys()).copied().collect();
        if now_ms < self.since_ms + over_ms {
            counted.extend(known);
        }
        counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u64]) -> BTreeSet<u64> {
        nodes.iter().copied().collect()
    }

    #[test]
    fn a_node_that_left_counts_until_its_last_lease_has_expired_however_briefly_it_was_a_member() {
        let mut members = Members::default();
        members.replace(set(&[1, 2]), 0);
        members.change(set(&[1, 2, 3]), 900);
        members.change(set(&[1, 2]), 900);
        members.change(set(&[1]), 950);
        assert!(members.is_member(1) && !members.is_member(2));
        let mut counted = |now_ms| members.counted(now_ms, 100, std::iter::empty());
        assert_eq!(counted(999), set(&[1, 2, 3]));
        assert_eq!(counted(1_000), set(&[1, 2]));
        assert_eq!(counted(1_050), set(&[1]));
    }

    #[test]
    fn nodes_that_may_have_left_before_the_state_was_loaded_count_until_a_lease_has_expired() {
        let mut members = Members::default();
        members.replace(set(&[1]), 1_000);
        assert_eq!(members.counted(1_099, 100, [1, 7].into_iter()), set(&[1, 7]));
        assert_eq!(members.counted(1_100, 100, [1, 7].into_iter()), set(&[1]));
    }
}
