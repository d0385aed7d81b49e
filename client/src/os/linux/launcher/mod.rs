//! Starts the command of `selvedge run`, through a supervisor: this program again, as a process with one thread.
//!
//! Only such a process can enter a user namespace. It also outlives a killed `selvedge run` for long enough to end the
//! command's processes.

mod channel;
mod covers;
mod isolation;
mod processes;
mod supervisor;
mod syscalls;

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use anyhow::Context as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::net::unix::pipe;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tun_rs::AsyncDevice;

pub(crate) use supervisor::supervise_if_asked;
pub(crate) use syscalls::is_ignored;

use super::programs::{self, Programs};
use crate::up::namespace::Layout;
use channel::{Channel, Reply, Request};

/// Commands can have a network of their own.
pub(crate) const HAS_NAMESPACES: bool = true;

/// A supervisor.
pub(crate) struct Launcher {
    channel: Arc<Channel>,
    process: tokio::sync::Mutex<tokio::process::Child>,
    id: u32,
}

/// A running command.
pub(crate) struct Child {
    channel: Arc<Channel>,
    /// The supervisor writes the exit code here.
    exit: pipe::Receiver,
    /// SIGCHLD, if this is the first process of a container.
    orphans: Option<Signal>,
}

impl Launcher {
    /// Prepares to run a command in this machine's network.
    pub(crate) fn plain(command: &[OsString]) -> io::Result<Self> {
        processes::check_proc()?;
        let (channel, theirs) = Channel::pair()?;
        let mut supervisor = std::process::Command::new("/proc/self/exe");
        std::os::unix::process::CommandExt::arg0(&mut supervisor, "supervisor").args(command);
        syscalls::hand_down(&mut supervisor, theirs, supervisor::VARIABLE);
        let process = tokio::process::Command::from(supervisor).spawn()?;
        let id = process.id().ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { channel: Arc::new(channel), process: process.into(), id })
    }

    /// Prepares to run a command in a network of its own, in which `programs` then looks. Also returns the device that
    /// leads out of it, and whether that has IPv6.
    pub(crate) async fn isolated(
        command: &[OsString],
        layout: Layout,
        programs: &Programs,
    ) -> anyhow::Result<(Self, AsyncDevice, bool)> {
        isolation::check_device()?;
        let launcher = Self::plain(command)?;
        let with_user = !isolation::is_privileged();
        ask(&launcher.channel, Request::Unshare { with_user }, None).await?;
        if with_user {
            isolation::map_ids(launcher.id).context("cannot set up the user namespace")?;
        }
        let (Reply::Device { has_ipv6 }, Some(device)) = ask(&launcher.channel, Request::SetUp(layout), None).await?
        else {
            return Err(unexpected().into());
        };
        let device = syscalls::adopt_device(device)?;
        programs.look_in_network_of(launcher.id);
        Ok((launcher, device, has_ipv6))
    }

    /// Listens in the command's network.
    pub(crate) async fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        let (_, socket) = ask(&self.channel, Request::Listen(address), None).await?;
        TcpListener::from_std(socket.ok_or_else(unexpected)?.into())
    }

    /// Starts the command with additional variables. The inner error says why its program cannot be run.
    pub(crate) async fn start(&self, variables: &[(String, String)]) -> io::Result<io::Result<Child>> {
        let orphans = (std::process::id() == 1).then(|| signal(SignalKind::child())).transpose()?;
        let (reader, writer) = io::pipe()?;
        let exit = pipe::Receiver::from_owned_fd(reader.into())?;
        let request = Request::Start {
            variables: variables.to_vec(),
            open_files: super::OPEN_FILES_AT_START.get().copied().flatten(),
        };
        Ok(match ask(&self.channel, request, Some(writer.into())).await?.0 {
            Reply::CannotRun(error) => Err(error.into()),
            _ => Ok(Child { channel: self.channel.clone(), exit, orphans }),
        })
    }

    /// Returns true if a process still holds its end of a connection in the command's network.
    pub(crate) async fn is_open(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let id = self.id;
        spawn_blocking(move || programs::open_socket(Some(id), from, to).is_some()).await.unwrap_or(false)
    }

    /// Returns true if the command or one of its descendants holds the other end of a connection in our own network.
    pub(crate) async fn is_from_command(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let id = self.id;
        let find = move || {
            let socket = programs::open_socket(None, from, to);
            socket.is_some_and(|socket| processes::descendants(id).into_iter().any(|one| socket.is_held_by(one)))
        };
        spawn_blocking(find).await.unwrap_or(false)
    }

    /// Ends the supervisor, and the command if that still runs.
    pub(crate) async fn close(&self) {
        self.channel.close();
        // Fails if it was reaped together with the orphans.
        let _ = self.process.lock().await.wait().await;
    }
}

impl Child {
    /// Waits for the exit code.
    ///
    /// **Cancel safety**: nothing is lost.
    pub(crate) async fn wait(&mut self) -> io::Result<u8> {
        loop {
            tokio::select! {
                code = self.exit.read_u8() => return code.map_err(|_| channel::gone()),
                Some(()) = async { self.orphans.as_mut()?.recv().await } => processes::reap_orphans(),
            }
        }
    }

    /// Passes a signal on, unless the command has received it too.
    pub(crate) async fn signal(&self, signal: u8) {
        // If the supervisor is gone, `wait` says so.
        let _ = ask(&self.channel, Request::Signal(signal), None).await;
    }
}

/// **Cancel safety**: the reply is always read, so the next request cannot get it.
async fn ask(channel: &Arc<Channel>, request: Request, file: Option<OwnedFd>) -> io::Result<(Reply, Option<OwnedFd>)> {
    let channel = channel.clone();
    spawn_blocking(move || channel.ask(&request, file.as_ref().map(|file| file.as_fd()))).await?
}

fn unexpected() -> io::Error {
    io::Error::other("unexpected response from the supervisor")
}
