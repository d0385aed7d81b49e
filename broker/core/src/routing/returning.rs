//! Connectors that have only just left. They may be restarting, so their applications are not reported as unavailable yet.

use std::time::{Duration, Instant};

use selvedge_domain::{Id, State};

use super::{Routing, Soft};

/// Shorter than the time for which clients retry a request that is refused as `busy`.
const RETURN_WITHIN: Duration = Duration::from_secs(3);

impl Routing {
    /// Returns true if a connector has just left a broker, and is not attached to this one.
    pub fn is_returning(&self, connector: Id) -> bool {
        let soft = self.soft.lock();
        !soft.connectors.contains_key(&connector)
            && soft.left.get(&connector).is_some_and(|at| at.elapsed() < RETURN_WITHIN)
    }

    /// The same for any connector of these groups.
    pub fn any_returning(&self, state: &State, groups: &[Id]) -> bool {
        groups
            .iter()
            .flat_map(|group| state.connectors_of(*group))
            .any(|row| !row.revoked && self.is_returning(row.id()))
    }

    /// Waits while all connectors that these groups have are returning. Other brokers may still list them.
    pub async fn await_return(&self, state: &State, groups: &[Id]) {
        loop {
            let reported = self.reported.notified();
            let now = Instant::now();
            if !self.any_returning(state, groups)
                || self.healthy(state, groups, usize::MAX).into_iter().any(|id| !self.is_returning(id))
            {
                return;
            }
            let expiry = self.soft.lock().left.values().map(|at| *at + RETURN_WITHIN).filter(|at| *at > now).min();
            tokio::select! {
                () = reported => {}
                () = tokio::time::sleep(expiry.unwrap_or(now) - now) => {}
            }
        }
    }
}

impl Soft {
    pub(super) fn note_left(&mut self, connectors: impl IntoIterator<Item = Id>) {
        let now = Instant::now();
        self.left.retain(|_, at| now - *at < RETURN_WITHIN);
        for connector in connectors {
            self.left.insert(connector, now);
        }
    }
}
