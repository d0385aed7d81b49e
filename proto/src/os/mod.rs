//! What differs between operating systems: clocks, files that only their owner can read, and the state of TCP connections.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(not(target_os = "linux"))]
mod no_probes;
#[cfg(target_os = "linux")]
pub mod portal_socket;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
pub mod windows;

#[cfg(target_os = "linux")]
use {linux as clocks, linux as probes, unix as files};
#[cfg(target_os = "macos")]
use {macos as clocks, no_probes as probes, unix as files};
#[cfg(windows)]
use {no_probes as probes, windows as clocks, windows as files};

pub use clocks::{awake, since_boot};
pub use files::{
    Exposure, RawSocket, create_private_dir, create_private_file, exposure, open_lock_file, raw_socket, sync_dir,
};
pub(crate) use probes::set_mark;
pub use probes::{congestion_controls, is_unreachable, lossless_round_trip, quiet_for, retransmissions, use_bbr};

/// Bytes that differ after each reboot, if the system has them.
pub(crate) fn boot_id() -> Option<Vec<u8>> {
    let id = cfg!(target_os = "linux").then(|| std::fs::read("/proc/sys/kernel/random/boot_id"))?;
    id.ok().filter(|id| !id.is_empty())
}

/// Returns true if this process may need the user's permission to reach the local network, as on macOS 15 unless it is root.
pub(crate) fn needs_local_network_permission() -> bool {
    #[cfg(target_os = "macos")]
    {
        !rustix::process::geteuid().is_root()
    }
    #[cfg(not(target_os = "macos"))]
    {
        false
    }
}
