//! The signals that `selvedge run` passes on to its command.

use std::future::poll_fn;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::os::system::is_ignored;
use crate::run::{FAILED, SIGNALLED};

pub(in crate::os) const PASSED_ON: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Receives those signals, which then no longer end the process.
pub(crate) struct Relay(Vec<(u8, unix::Signal)>);

impl Relay {
    /// Signals that are ignored stay so, and the command inherits that.
    pub(crate) fn new() -> io::Result<Self> {
        let numbers = PASSED_ON.into_iter().filter(|signal| !is_ignored(*signal)).map(Signal::as_raw);
        let streams = numbers.map(|number| Ok((number as u8, unix::signal(SignalKind::from_raw(number))?)));
        streams.collect::<io::Result<_>>().map(Self)
    }

    /// Returns the number of the next signal.
    ///
    /// **Cancel safety**: no signal is lost.
    pub(crate) async fn next(&mut self) -> u8 {
        poll_fn(|cx| {
            let ready =
                self.0.iter_mut().find_map(|(number, stream)| stream.poll_recv(cx).is_ready().then_some(*number));
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// The exit code that a shell would report.
pub(in crate::os) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(i32::from(SIGNALLED) + status.signal()?));
    code.and_then(|code| code.try_into().ok()).unwrap_or(FAILED)
}
