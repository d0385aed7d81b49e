//! Evaluates policy, and caches its indexes until the policy set changes.
//!
//! **Invariant:** a verdict uses indexes of exactly the revision of the state that it is requested for.

use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_domain::State;
use selvedge_domain::policy::{self, Context, Explanation, PolicyIndex, Principal, Request, Verdict};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::site::SiteIndex;
use selvedge_domain::state::Table;

use crate::verdicts::Verdicts;

/// Lookup indexes over the segments and policies of one revision.
#[derive(Debug, Default)]
pub struct Indexes {
    epoch: u32,
    /// The cluster's row, which has the revision.
    cluster: Option<Arc<[u8]>>,
    /// Segments and zones.
    pub segments: SegmentIndex,
    /// Workloads at sites.
    pub sites: SiteIndex,
    /// Policies.
    pub policies: PolicyIndex,
}

impl Indexes {
    fn are_of(&self, state: &State) -> bool {
        if let (Some(before), Some(now)) = (&self.cluster, state.stored(Table::Cluster, &[]))
            && Arc::ptr_eq(before, now)
        {
            return self.epoch == state.position().epoch;
        }
        let revision = policy::revision(state);
        (self.epoch, self.segments.revision(), self.policies.revision()) == (state.position().epoch, revision, revision)
    }
}

/// Decides requests and explains decisions. Shared by sessions, relayed dials and the admin API.
#[derive(Debug, Default)]
pub struct Decider {
    newest: Mutex<Arc<Indexes>>,
    verdicts: Verdicts,
}

impl Decider {
    /// Creates a decider with empty indexes.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Returns the indexes of a state, rebuilt if the policy set has changed since the last call.
    pub fn indexes(&self, state: &State) -> Arc<Indexes> {
        let before = self.newest.lock().clone();
        if before.are_of(state) {
            return before;
        }
        // Built outside the lock: two threads may do so at once, and both results are correct.
        let built = Arc::new(Indexes {
            epoch: state.position().epoch,
            cluster: state.stored(Table::Cluster, &[]).cloned(),
            segments: SegmentIndex::build(state),
            sites: SiteIndex::build(state),
            policies: before.policies.rebuild(state),
        });
        let mut newest = self.newest.lock();
        let order = |indexes: &Indexes| (indexes.epoch, indexes.segments.revision());
        if order(&newest) <= order(&built) {
            *newest = built.clone();
        }
        built
    }

    /// Decides a request against a state. The default is deny.
    pub fn decide(&self, state: &State, principal: Principal, endpoint: &Endpoint, context: &Context) -> Verdict {
        let indexes = self.indexes(state);
        self.verdicts.get(state, &indexes, (principal, endpoint, context), || {
            let request = Request { principal, endpoint: endpoint.clone(), context: context.clone() };
            policy::decide(state, &indexes.segments, &indexes.policies, &request)
        })
    }

    /// Explains why [`Decider::decide`] decides as it does.
    pub fn explain(&self, state: &State, principal: Principal, endpoint: &Endpoint, context: &Context) -> Explanation {
        let indexes = self.indexes(state);
        let request = Request { principal, endpoint: endpoint.clone(), context: context.clone() };
        policy::explain(state, &indexes.segments, &indexes.policies, &request)
    }
}

#[cfg(test)]
mod tests;
