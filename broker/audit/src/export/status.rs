//! What this broker knows about its deliveries, for administrators.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use selvedge_domain::Id;

/// The state of the delivery to one receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivered {
    /// Since when the broker has been connected: cluster time in milliseconds.
    pub connected_ms: Option<u64>,
    /// The last error and when it occurred; none once a later connection has delivered something.
    pub error: Option<(String, u64)>,
    /// Records that the receiver rejected for good, since this broker started.
    pub rejected: u64,
    /// The last rejection and its time, while the receiver accepts test records but no real ones.
    pub rejecting: Option<(String, u64)>,
}

/// The states of all deliveries.
#[derive(Default)]
pub struct Deliveries(Mutex<BTreeMap<Id, Delivered>>);

impl Deliveries {
    /// The delivery to a receiver.
    pub fn of(&self, receiver: Id) -> Delivered {
        self.0.lock().get(&receiver).cloned().unwrap_or_default()
    }

    pub(super) fn update(&self, receiver: Id, change: impl FnOnce(&mut Delivered)) {
        change(self.0.lock().entry(receiver).or_default());
    }

    pub(super) fn keep(&self, is_there: impl Fn(&Id) -> bool) {
        self.0.lock().retain(|id, _| is_there(id));
    }
}
