//! The two clocks: wall time for certificates and stream numbers, boot time for leases and deadlines.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use selvedge_proto::tls::{self, TimeSource};

pub use selvedge_proto::clock::boot_ms;

/// Milliseconds of Unix time.
pub fn unix_ms() -> u64 {
    (tls::system_time())()
}

/// The time by which certificates are judged: the wall clock, but never earlier than a time signed by an issuer. Clones
/// share their state.
#[derive(Clone, Default)]
pub struct SignedClock(Arc<AtomicU64>);

impl SignedClock {
    /// Records the time of the newest signed list, which is earlier than the last if cluster time was taken back.
    pub fn hear(&self, time_ms: u64) {
        self.0.store(time_ms, Ordering::Release);
    }

    /// Milliseconds of Unix time.
    pub(crate) fn now_ms(&self) -> u64 {
        unix_ms().max(self.0.load(Ordering::Acquire))
    }

    /// Returns true if the signed time is later than the wall clock.
    pub(crate) fn is_ahead(&self) -> bool {
        self.0.load(Ordering::Acquire) > unix_ms()
    }

    /// How far the wall clock is at least behind the signed time, if by more than a minute.
    pub fn behind_ms(&self) -> Option<u64> {
        self.0.load(Ordering::Acquire).checked_sub(unix_ms()).filter(|&by_ms| by_ms > 60_000)
    }

    /// Returns this clock as a [`TimeSource`].
    pub fn source(&self) -> TimeSource {
        let clock = self.clone();
        Arc::new(move || clock.now_ms())
    }
}
