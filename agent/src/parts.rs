//! Joins the parts in which brokers send large rules.

use std::sync::{Arc, Weak};

use selvedge_domain::agent::RULES_BYTES_MAX;
use selvedge_link::stream::Link;
use selvedge_proto::control::HostRules;

/// The parts that have arrived so far, for each stream: two brokers send rules at the same time.
#[derive(Default)]
pub(super) struct Parts(Vec<(Weak<Link>, Vec<u8>)>);

impl Parts {
    /// Adds a part, and returns the rules if it was their last. Rules beyond the limit are dropped.
    pub(super) fn add(&mut self, link: &Arc<Link>, part: HostRules) -> Option<Vec<u8>> {
        self.0.retain(|(stream, _)| stream.strong_count() > 0);
        let at = self.0.iter().position(|(stream, _)| stream.as_ptr() == Arc::as_ptr(link));
        let mut bytes = at.map(|at| self.0.swap_remove(at).1).unwrap_or_default();
        if bytes.len() <= RULES_BYTES_MAX {
            bytes.extend(part.rules);
        }
        if part.more {
            self.0.push((Arc::downgrade(link), bytes));
            return None;
        }
        (bytes.len() <= RULES_BYTES_MAX).then_some(bytes)
    }
}
