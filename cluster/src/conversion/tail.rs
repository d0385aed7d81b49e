//! Reads and replays the commands that releases before 0.6.0 left in a log or a backup.

use std::io;

use selvedge_domain::migrate::{Tail, stored_command};
use selvedge_domain::{Command, Rejected};

use crate::raft::convert::invalid;
use crate::raft::types::Content;
use crate::writes::rules::catching;

/// Why a command cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("deciding it panics: {0}")]
    Panicked(String),
    #[error(transparent)]
    Mismatch(#[from] selvedge_domain::migrate::Mismatch),
}

pub(crate) fn commands(content: Content) -> io::Result<Vec<Command>> {
    let Content::Commands(commands) = content else {
        return Err(invalid("results follow commands without a conversion"));
    };
    commands.iter().map(|bytes| stored_command(bytes).map_err(io::Error::other)).collect()
}

/// See [`Tail::replay`].
pub(crate) fn replay(tail: &mut Tail, time_ms: u64, command: &Command) -> Result<Option<Rejected>, Error> {
    let replay = || {
        crate::planted::panic_in(command);
        tail.replay(time_ms, command)
    };
    Ok(catching(replay).map_err(Error::Panicked)??)
}
