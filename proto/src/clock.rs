//! The boot clock, by which both ends of a connection count leases. It keeps running while the machine is suspended.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Time since the machine started.
pub fn since_boot() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}

/// Milliseconds since the machine started.
pub fn boot_ms() -> u64 {
    since_boot().as_millis() as u64
}
