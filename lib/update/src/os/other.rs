//! Windows and macOS, where Selvedge does not update itself.

use std::io;
use std::path::Path;

use crate::Unsupported;

/// Always `None`: there are no restarts to coordinate.
pub fn host_id() -> Option<String> {
    None
}

pub(crate) fn free_bytes(_dir: &Path) -> io::Result<u64> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn require_service(_unit: &str) -> Result<(), Unsupported> {
    Err(Unsupported::System)
}
