//! Evaluates policy, and caches its indexes until the policy set changes.
//!
//! **Invariant:** a verdict uses indexes of exactly the revision of the state that it is requested for.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_domain::State;
use selvedge_domain::policy::{self, Context, Explanation, PolicyIndex, Principal, Request, Verdict};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::site::SiteIndex;
use selvedge_domain::state::Table;

use crate::verdicts::Verdicts;

/// Earlier revisions whose indexes are kept. A loop over sessions holds one state while newer ones arrive.
const EARLIER_MAX: usize = 3;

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
        if !self.segments.has_locations_of(state) {
            return false;
        }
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
    /// The one that was used last comes first.
    earlier: Mutex<VecDeque<Arc<Indexes>>>,
    verdicts: Verdicts,
}

impl Decider {
    /// Creates a decider with empty indexes.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Returns the indexes of a state, which are built unless they were used lately.
    pub fn indexes(&self, state: &State) -> Arc<Indexes> {
        let before = self.newest.lock().clone();
        if before.are_of(state) {
            return before;
        }
        let found = self.earlier.lock().iter().find(|earlier| earlier.are_of(state)).cloned();
        if let Some(found) = found {
            self.keep(found.clone());
            return found;
        }
        // Built outside the lock: two threads may do so at once, and both results are correct.
        let built = Arc::new(Indexes {
            epoch: state.position().epoch,
            cluster: state.stored(Table::Cluster, &[]).cloned(),
            segments: before.segments.rebuild(state),
            sites: SiteIndex::build(state),
            policies: before.policies.rebuild(state),
        });
        let mut newest = self.newest.lock();
        let order = |indexes: &Indexes| (indexes.epoch, indexes.segments.revision());
        let earlier = if order(&newest) <= order(&built) {
            std::mem::replace(&mut *newest, built.clone())
        } else {
            built.clone()
        };
        drop(newest);
        self.keep(earlier);
        built
    }

    fn keep(&self, used: Arc<Indexes>) {
        let mut earlier = self.earlier.lock();
        earlier.retain(|other| !Arc::ptr_eq(other, &used));
        earlier.push_front(used);
        let outdated = (earlier.len() > EARLIER_MAX).then(|| earlier.pop_back());
        // Freeing them takes a while.
        drop(earlier);
        drop(outdated);
    }

    /// Decides a request against a state. The default is deny.
    pub fn decide(&self, state: &State, principal: Principal, endpoint: &Endpoint, context: &Context) -> Verdict {
        let indexes = self.indexes(state);
        let decide = || {
            let request = Request { principal, endpoint: endpoint.clone(), context: context.clone() };
            policy::decide(state, &indexes.segments, &indexes.policies, &request)
        };
        // Verdicts about the past must not reach the cache that sessions use.
        if state.past_ms().is_some() {
            return decide();
        }
        self.verdicts.get(state, &indexes, (principal, endpoint, context), decide)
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
