//! How often each end may do something that writes to the log, whatever number of streams it opens for that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_domain::Id;

/// Which ends did something recently.
pub(super) struct Pace<K = Id> {
    interval: Duration,
    last: Mutex<BTreeMap<K, Instant>>,
    /// When old entries were last removed.
    swept: Mutex<Instant>,
}

impl<K: Ord> Pace<K> {
    /// At most once in each `interval`.
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, last: Mutex::default(), swept: Instant::now().into() }
    }

    /// Returns true if the end may do it now.
    pub(super) fn begin(&self, subject: K, now: Instant) -> bool {
        let (mut last, mut swept) = (self.last.lock(), self.swept.lock());
        let is_recent = |at: &Instant| now.duration_since(*at) < self.interval;
        if !is_recent(&swept) {
            last.retain(|_, at| is_recent(at));
            *swept = now;
        }
        let is_due = !last.get(&subject).is_some_and(is_recent);
        if is_due {
            last.insert(subject, now);
        }
        is_due
    }

    /// Lets the end try again at once.
    pub(super) fn failed(&self, subject: K) {
        self.last.lock().remove(&subject);
    }
}
