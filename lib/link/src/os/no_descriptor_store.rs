//! Windows and macOS: the service manager keeps no sockets across a restart.

use std::io;

use crate::service::{Handover, Signals};

/// Does nothing: a restart looks like a stop.
pub fn follow_restarts(_signals: Signals) -> io::Result<()> {
    Ok(())
}

/// Always fails.
pub fn put(_handover: &Handover) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Never finds a handover.
pub fn take() -> io::Result<Option<Handover>> {
    Ok(None)
}
