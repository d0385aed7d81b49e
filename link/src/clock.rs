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
    /// Records a time signed by an issuer.
    pub fn hear(&self, time_ms: u64) {
        self.0.fetch_max(time_ms, Ordering::AcqRel);
    }

    /// Milliseconds of Unix time.
    pub(crate) fn now_ms(&self) -> u64 {
        unix_ms().max(self.0.load(Ordering::Acquire))
    }

    /// Returns this clock as a [`TimeSource`].
    pub fn source(&self) -> TimeSource {
        let clock = self.clone();
        Arc::new(move || clock.now_ms())
    }
}
