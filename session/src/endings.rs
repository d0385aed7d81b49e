//! What brokers have said about why sessions ended, kept until the session's front end asks.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Reasons kept; the oldest is dropped first.
const KEPT_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Endings {
    kept: Mutex<VecDeque<(u128, String)>>,
    came: Notify,
}

impl Endings {
    pub(super) fn put(&self, session: u128, reason: String) {
        let mut kept = self.kept.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((session, reason));
        drop(kept);
        self.came.notify_waiters();
    }

    /// Waits until a broker says why this session ended, which may never happen.
    pub(super) async fn of(&self, session: u128) -> String {
        loop {
            // Created before looking, so that no reason is missed.
            let came = self.came.notified();
            let found = self.kept.lock().iter().find(|(of, _)| *of == session).map(|(_, reason)| reason.clone());
            if let Some(reason) = found {
                return reason;
            }
            came.await;
        }
    }
}
