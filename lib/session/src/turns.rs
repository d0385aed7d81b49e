//! The requests of a gateway or portal wait for their turn, so that a burst does not run out of tickets.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::overload::Caller;

/// Requests that are made at a time.
const ALL_MAX: usize = 128;
/// The same for one lane: a source address at a gateway, or an application at a portal. Applications may be slow to answer.
const EACH_MAX: usize = 32;
/// The same for one caller and application, so that a silent application leaves a workload turns for its others.
const CALLER_TARGET_MAX: usize = 24;
/// The same for one application over all lanes, so that a silent one leaves turns for the others.
const TARGET_MAX: usize = ALL_MAX - EACH_MAX;
/// Beyond this many lanes, those without a request are forgotten.
const KEPT_MAX: usize = 1_024;

pub(super) struct Turns {
    all: Arc<Semaphore>,
    each: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Default for Turns {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(ALL_MAX)), each: Mutex::default() }
    }
}

impl Turns {
    /// Waits for a turn in a lane, which lasts until the result is dropped. Without a lane, nothing waits.
    pub(super) async fn take(&self, lane: Option<String>) -> Option<[OwnedSemaphorePermit; 2]> {
        let own = self.of(lane?, EACH_MAX).acquire_owned().await.ok()?;
        Some([own, self.all.clone().acquire_owned().await.ok()?])
    }

    /// Keeps a caller's backlog for one target outside the lane, so that other callers and targets never queue behind it.
    /// Then waits for the target's share of all turns.
    pub(super) async fn enter(
        &self,
        lane: Option<&str>,
        caller: Caller,
        target: (&str, u16),
    ) -> Option<[OwnedSemaphorePermit; 2]> {
        let own = self.of(format!("{} {} {} {}", lane?, caller.0, target.0, target.1), CALLER_TARGET_MAX);
        let shared = self.of(format!("to {} {}", target.0, target.1), TARGET_MAX);
        Some([own.acquire_owned().await.ok()?, shared.acquire_owned().await.ok()?])
    }

    fn of(&self, lane: String, turns: usize) -> Arc<Semaphore> {
        let mut each = self.each.lock();
        each.get(&lane).and_then(Weak::upgrade).unwrap_or_else(|| {
            if each.len() >= KEPT_MAX {
                each.retain(|_, own| own.strong_count() > 0);
            }
            let own = Arc::new(Semaphore::new(turns));
            each.insert(lane, Arc::downgrade(&own));
            own
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_backlog_of_one_browser_waits_outside_the_lane() {
        let turns = Turns::default();
        let enter = |caller| turns.enter(Some("wiki:80"), Caller(caller), ("wiki", 80)).now_or_never();
        let held: Vec<_> = (0..ALL_MAX).filter_map(|_| enter(1)).collect();
        assert_eq!(held.len(), CALLER_TARGET_MAX);
        assert!(enter(2).is_some());
    }

    #[test]
    fn a_silent_application_leaves_a_workload_turns_for_its_others() {
        let turns = Turns::default();
        let request = |host| {
            let place = turns.enter(Some("10.0.0.1"), Caller(1), (host, 80)).now_or_never()?;
            Some((place, turns.take(Some("10.0.0.1".to_owned())).now_or_never()?))
        };
        let _held: Vec<_> = (0..ALL_MAX).filter_map(|_| request("silent")).collect();
        assert!(request("wiki").is_some());
    }

    #[test]
    fn a_silent_application_cannot_hold_every_turn() {
        let turns = Turns::default();
        let enter = |caller, host| turns.enter(Some("lane"), Caller(caller), (host, 80)).now_or_never();
        let held: Vec<_> = (0..1_000).filter_map(|caller| enter(caller, "silent")).collect();
        assert_eq!(held.len(), TARGET_MAX);
        assert!(enter(0, "wiki").is_some());
    }

    #[test]
    fn one_workload_cannot_hold_every_turn() {
        let (turns, [one, other]) = (Turns::default(), ["10.0.0.1", "10.0.0.2"].map(|lane| Some(lane.to_owned())));
        let held: Vec<_> = (0..ALL_MAX).filter_map(|_| turns.take(one.clone()).now_or_never()).collect();
        assert_eq!(held.len(), EACH_MAX);
        assert!(turns.take(other).now_or_never().is_some());
    }
}
