//! What brokers have said about why sessions ended, kept until the session's front end asks.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Reasons kept; the oldest is dropped first.
const KEPT_MAX: usize = 256;
/// The same for replaced sessions.
const REPLACED_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Endings {
    kept: Mutex<VecDeque<(u128, String)>>,
    came: Notify,
    /// Sessions that never started, each with its replacement.
    replaced: Mutex<VecDeque<(u128, u128)>>,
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

    /// Notes that a session goes on under another ID, which its front end does not know.
    pub(super) fn replace(&self, session: u128, replacement: u128) {
        let mut replaced = self.replaced.lock();
        if replaced.len() >= REPLACED_MAX {
            replaced.pop_front();
        }
        replaced.push_back((session, replacement));
    }

    /// The ID under which brokers know a session now.
    pub(super) fn current_id(&self, session: u128) -> u128 {
        self.replaced.lock().iter().find(|(first, _)| *first == session).map_or(session, |(_, next)| *next)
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
