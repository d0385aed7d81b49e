//! A gateway's requests wait for their turn, so that a burst does not run out of tickets.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Requests that a gateway makes at a time.
const ALL_MAX: usize = 128;
/// The same for one source address, whose application may be slow to answer.
const EACH_MAX: usize = 32;
/// Beyond this many addresses, those without a request are forgotten.
const KEPT_MAX: usize = 1_024;

pub(super) struct Turns {
    all: Semaphore,
    each: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for Turns {
    fn default() -> Self {
        Self { all: Semaphore::new(ALL_MAX), each: Mutex::default() }
    }
}

impl Turns {
    /// Waits for a workload's turn, which lasts until the result is dropped. A client without a workload never waits.
    pub(super) async fn take(&self, workload: Option<IpAddr>) -> Option<(OwnedSemaphorePermit, SemaphorePermit<'_>)> {
        let own = self.of(workload?).acquire_owned().await.ok()?;
        Some((own, self.all.acquire().await.ok()?))
    }

    fn of(&self, workload: IpAddr) -> Arc<Semaphore> {
        let mut each = self.each.lock();
        each.get(&workload).and_then(Weak::upgrade).unwrap_or_else(|| {
            if each.len() >= KEPT_MAX {
                each.retain(|_, own| own.strong_count() > 0);
            }
            let own = Arc::new(Semaphore::new(EACH_MAX));
            each.insert(workload, Arc::downgrade(&own));
            own
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn one_workload_cannot_hold_every_turn() {
        let (turns, [one, other]) = (Turns::default(), [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last]))));
        let held: Vec<_> = (0..ALL_MAX).filter_map(|_| turns.take(one).now_or_never()).collect();
        assert_eq!(held.len(), EACH_MAX);
        assert!(turns.take(other).now_or_never().is_some());
    }
}
