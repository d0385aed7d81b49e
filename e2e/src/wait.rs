//! Waiting for a condition, with a deadline.

use std::time::{Duration, Instant};

/// Time limit for every wait.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until a condition holds. `what` completes "waiting for".
#[track_caller]
pub fn wait(what: &str, mut is: impl FnMut() -> bool) {
    wait_for(what, || is().then_some(()));
}

/// Waits until `find` returns a value, and returns it. `what` completes "waiting for".
#[track_caller]
pub fn wait_for<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        let asked = Instant::now();
        if let Some(found) = find() {
            return found;
        }
        assert!(begun.elapsed() < DEADLINE, "timed out after {DEADLINE:?} waiting for {what}");
        // A check that starts a program is expensive, and must not starve what it waits for.
        std::thread::sleep((2 * asked.elapsed()).clamp(Duration::from_millis(50), Duration::from_millis(500)));
    }
}
