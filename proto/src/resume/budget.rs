//! The memory that the streams of one process share for large windows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::{WINDOW_BYTES_MAX, WINDOW_BYTES_MIN};

/// A window takes at most this part of what is left, so that later ones can grow too.
const PART: u32 = 8;

/// Bytes by which all windows together may exceed [`WINDOW_BYTES_MIN`]. Clones share them.
#[derive(Clone, Debug)]
pub struct Budget(Arc<AtomicU32>);

impl Budget {
    /// Creates a budget of this size.
    pub fn new(bytes: u32) -> Self {
        Self(Arc::new(bytes.into()))
    }

    /// What no window has taken.
    pub fn left_bytes(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A window that the budget covers.
pub(super) struct Window {
    budget: Budget,
    bytes: u32,
}

impl Window {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), bytes: WINDOW_BYTES_MIN }
    }

    /// A window of exactly this size, which the peer already relies on.
    pub(super) fn restore(budget: &Budget, bytes: u64) -> Option<Self> {
        let bytes = u32::try_from(bytes).ok().filter(|bytes| *bytes <= WINDOW_BYTES_MAX)?;
        let taken = bytes.checked_sub(WINDOW_BYTES_MIN)?;
        budget.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(taken)).ok()?;
        Some(Self { budget: budget.clone(), bytes })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.into()
    }

    /// Grows as far as the budget allows.
    pub(super) fn grow_to(&mut self, bytes: u64) {
        let wanted = (bytes.min(WINDOW_BYTES_MAX.into()) as u32).saturating_sub(self.bytes);
        let had = self.bytes - WINDOW_BYTES_MIN;
        let more = |left: u32| wanted.min((left / PART).saturating_sub(had));
        let take = |left: u32| (more(left) > 0).then(|| left - more(left));
        self.bytes += self.budget.0.try_update(Ordering::Relaxed, Ordering::Relaxed, take).map_or(0, more);
    }

    pub(super) fn shrink(&mut self) {
        let taken = std::mem::replace(&mut self.bytes, WINDOW_BYTES_MIN) - WINDOW_BYTES_MIN;
        self.budget.0.fetch_add(taken, Ordering::Relaxed);
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.shrink();
    }
}
