//! How often each end may do something that writes to the log, whatever number of streams it opens for that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_domain::Id;

/// Which ends did something recently.
pub(super) struct Pace {
    interval: Duration,
    last: Mutex<BTreeMap<Id, Instant>>,
}

impl Pace {
    /// At most once in each `interval`.
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, last: Mutex::default() }
    }

    /// Returns true if the end may do it now.
    pub(super) fn begin(&self, subject: Id, now: Instant) -> bool {
        let mut last = self.last.lock();
        last.retain(|_, at| now.duration_since(*at) < self.interval);
        let is_due = !last.contains_key(&subject);
        last.entry(subject).or_insert(now);
        is_due
    }

    /// Lets the end try again at once.
    pub(super) fn failed(&self, subject: Id) {
        self.last.lock().remove(&subject);
    }
}
