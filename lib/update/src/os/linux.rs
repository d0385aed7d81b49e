//! Facts about a Linux host.

use std::path::Path;
use std::{fs, io};

use crate::Unsupported;

/// Identifies the host, whose services restart together. Does not reveal the machine ID.
pub fn host_id() -> Option<String> {
    let id = fs::read("/etc/machine-id").ok().filter(|id| !id.is_empty())?;
    // Clones of an image often share a machine ID.
    let name = fs::read("/proc/sys/kernel/hostname").ok()?;
    Some(hex::encode(&selvedge_types::sha256(&[b"selvedge update".as_slice(), &id, &name])[..16]))
}

pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Checks that this process belongs to the system service `unit`.
pub(crate) fn require_service(unit: &str) -> Result<(), Unsupported> {
    let groups = fs::read_to_string("/proc/self/cgroup").map_err(|_| Unsupported::NoService)?;
    let is_service = groups.lines().any(|line| line.rsplit('/').next() == Some(unit) && !line.contains("/user@"));
    if is_service { Ok(()) } else { Err(Unsupported::NoService) }
}
