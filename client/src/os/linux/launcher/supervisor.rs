//! The process between `selvedge run` and its command.
//!
//! All three stay in one process group, so the terminal and job control treat the command as they would without us.
//!
//! **Invariant:** if `selvedge run` ends before the command, the command and all its descendants are killed.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use socket2::{Domain, Socket, Type};

use super::channel::{Channel, Reply, Request};
use super::covers::Covers;
use super::syscalls::{self, Blocked};
use super::{isolation, processes};
use crate::os::unix::relay::{PASSED_ON, exit_code};

/// Set for a supervisor: the file descriptor of its channel.
pub(super) const VARIABLE: &str = "SELVEDGE_SUPERVISOR_CHANNEL";

/// How often to check that the namespace's own files are in place.
const COVER_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };
/// How long `selvedge run` may take to report a signal that its whole process group has received.
const ECHO_WITHIN: Duration = Duration::from_secs(2);
const BACKLOG: i32 = 1_024;

struct Supervisor {
    channel: Channel,
    signals: Blocked,
    /// Signals that this process has received itself, which means that they went to the whole process group.
    seen: Vec<(u8, Instant)>,
    covers: Option<Covers>,
    /// The command while it runs, and the pipe for its exit code.
    running: Option<(Pid, File)>,
}

/// If this process was started as a supervisor, does that job and returns its exit code. Call before any thread starts.
pub(crate) fn supervise_if_asked() -> Option<ExitCode> {
    let socket = syscalls::handed_down(VARIABLE)?;
    // `selvedge run` notices a failure by the closed channel.
    Some(if supervise(Channel::new(socket)).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn supervise(channel: Channel) -> io::Result<()> {
    let signals = Blocked::new(PASSED_ON.into_iter().chain([Signal::CHILD]))?;
    // Processes that detach from the command stay our descendants.
    set_child_subreaper(Some(getpid()))?;
    let mut supervisor = Supervisor { channel, signals, seen: Vec::new(), covers: None, running: None };
    let outcome = supervisor.serve();
    if supervisor.running.is_some() {
        processes::kill_descendants();
    }
    outcome
}

impl Supervisor {
    /// Returns when the channel is closed.
    fn serve(&mut self) -> io::Result<()> {
        loop {
            let mut files = [PollFd::new(&self.channel, PollFlags::IN), PollFd::new(&self.signals, PollFlags::IN)];
            retry_on_intr(|| poll(&mut files, self.covers.is_some().then_some(&COVER_INTERVAL)))?;
            let has_request = !files[0].revents().is_empty();
            self.note_signals();
            self.reap();
            if let Some(covers) = &mut self.covers {
                // Tried again in a moment: the machine may be replacing the file.
                let _ = covers.apply();
            }
            if has_request {
                let Ok((request, file)) = self.channel.receive() else { return Ok(()) };
                let (reply, file) =
                    self.answer(request, file).unwrap_or_else(|error| (Reply::Failed(error.into()), None));
                self.channel.send(&reply, file.as_ref().map(|file| file.as_fd()))?;
            }
        }
    }

    fn note_signals(&mut self) {
        self.seen.retain(|(_, at)| at.elapsed() < ECHO_WITHIN);
        while let Some(signal) = self.signals.next() {
            if self.running.is_some() && i32::from(signal) != Signal::CHILD.as_raw() {
                self.seen.push((signal, Instant::now()));
            }
        }
    }

    fn reap(&mut self) {
        while let Ok(Some((ended, status))) = wait(WaitOptions::NOHANG) {
            if let Some((_, mut pipe)) = self.running.take_if(|(command, _)| *command == ended) {
                // Fails only if `selvedge run` is gone.
                let _ = pipe.write_all(&[exit_code(ExitStatus::from_raw(status.as_raw()))]);
            }
        }
    }

    fn answer(&mut self, request: Request, file: Option<OwnedFd>) -> io::Result<(Reply, Option<OwnedFd>)> {
        let explained = |error: anyhow::Error| io::Error::other(format!("{error:#}"));
        match request {
            Request::Unshare { with_user } => isolation::unshare(with_user).map_err(explained)?,
            Request::SetUp(layout) => {
                let (device, has_ipv6) = isolation::set_up_network(layout).map_err(explained)?;
                self.covers = Some(Covers::new(layout.name_server).map_err(explained)?);
                return Ok((Reply::Device { has_ipv6 }, Some(device)));
            }
            Request::Listen(address) => return Ok((Reply::Done, Some(listen(address)?))),
            Request::Start { variables, open_files } => {
                let pipe = file.ok_or(io::ErrorKind::InvalidInput)?;
                match self.start(variables, open_files) {
                    Ok(command) => self.running = Some((command, pipe.into())),
                    Err(error) => return Ok((Reply::CannotRun(error.into()), None)),
                }
            }
            Request::Signal(signal) => self.pass_on(signal)?,
        }
        Ok((Reply::Done, None))
    }

    fn start(&self, variables: Vec<(String, String)>, open_files: Option<u64>) -> io::Result<Pid> {
        let mut words = std::env::args_os().skip(1);
        let mut command = Command::new(words.next().ok_or(io::ErrorKind::InvalidInput)?);
        command.args(words).env_remove(VARIABLE).envs(variables);
        syscalls::prepare_command(&mut command, &self.signals, open_files);
        Ok(Pid::from_child(&command.spawn()?))
    }

    fn pass_on(&mut self, number: u8) -> io::Result<()> {
        self.note_signals();
        let (Some((command, _)), Some(signal)) = (&self.running, Signal::from_named_raw(number.into())) else {
            return Ok(());
        };
        let to_group = self.seen.iter().position(|(seen, _)| *seen == number).map(|at| self.seen.remove(at));
        if to_group.is_none() || !syscalls::is_in_our_group(*command) {
            kill_process(*command, signal)?;
        }
        Ok(())
    }
}

fn listen(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
