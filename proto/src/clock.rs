//! The boot clock, by which both ends of a connection count leases. It keeps running while the machine is suspended.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

pub use crate::os::since_boot;

/// Without an ID from the system, each process counts as another boot.
static BOOT_ID: LazyLock<u64> = LazyLock::new(|| {
    let mut own = [0; 16];
    aws_lc_rs::rand::fill(&mut own).expect("the system has randomness");
    let id = crate::os::boot_id();
    crate::identity::sha256(id.as_deref().unwrap_or(&own)).first_chunk().copied().map_or(0, u64::from_be_bytes)
});

/// A reading of this machine's clocks that a later process can compare with its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// Differs after a reboot.
    pub boot_id: u64,
    /// The boot clock.
    pub boot_ms: u64,
    /// Unix time.
    pub wall_ms: u64,
}

impl Moment {
    /// Reads the clocks.
    pub fn now() -> Self {
        let wall_ms = std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        Self { boot_id: *BOOT_ID, boot_ms: boot_ms(), wall_ms }
    }

    /// What is left now of a period that began at `begun`; nothing after a reboot.
    ///
    /// The faster clock counts: the wall clock can be set back, and the boot clock misses a paused virtual machine.
    pub fn left_ms(self, begun: Self, period_ms: u64) -> u64 {
        let by_boot_ms = self.boot_ms.checked_sub(begun.boot_ms).filter(|_| self.boot_id == begun.boot_id);
        by_boot_ms.map_or(0, |ms| period_ms.saturating_sub(ms.max(self.wall_ms.saturating_sub(begun.wall_ms))))
    }
}

/// Milliseconds since the machine started.
pub fn boot_ms() -> u64 {
    since_boot().as_millis() as u64
}

/// The same without the time that the machine has slept.
pub fn awake_ms() -> u64 {
    crate::os::awake().as_millis() as u64
}
