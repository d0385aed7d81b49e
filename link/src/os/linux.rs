//! Linux: a clock that keeps running during suspend, and the machine's name servers.

use std::net::SocketAddr;
use std::path::Path;

use rustix::time::{ClockId, clock_gettime};

use super::resolv_conf::{self, PATH};

/// Milliseconds since boot, including time spent suspended.
pub fn boot_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds * 1_000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
}

/// The name servers that programs on this machine ask.
pub fn name_servers() -> Vec<SocketAddr> {
    resolv_conf::servers(&resolv_conf::read(Path::new(PATH)))
}
