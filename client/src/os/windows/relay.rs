//! Console events during `selvedge run`. Windows sends them to the command itself, so this process only has to survive them.

use std::io;
use std::process::ExitStatus;

use super::signals::Signals;

/// Receives console events, which then no longer end the process.
pub(crate) struct Relay(Signals);

impl Relay {
    pub(crate) fn new() -> io::Result<Self> {
        Signals::all().map(Self)
    }

    /// Returns the number that SIGINT has elsewhere.
    pub(crate) async fn next(&mut self) -> u8 {
        self.0.next().await;
        2
    }
}

/// The exit code; 255 for those that do not fit.
pub(in crate::os) fn exit_code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX)
}
