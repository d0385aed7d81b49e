//! The running client's named pipe.
//!
//! All users share the names of pipes. So the name is random, and is kept in a file in the state directory.
//!
//! **Invariant:** each end checks that the other belongs to the same user, before it reads or writes.

use std::os::windows::io::AsHandle as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use selvedge_proto::os::windows::security::{self, Descriptor, Sid};
use selvedge_proto::private_file;
use tokio::net::windows::named_pipe::{ClientOptions, NamedPipeClient, NamedPipeServer, ServerOptions};
use tokio::time::{Instant, sleep};
use windows_sys::Win32::Foundation::ERROR_PIPE_BUSY;

const FILE: &str = "client.pipe";
const PREFIX: &str = r"\\.\pipe\selvedge-";
/// A pipe takes one caller at a time. Others retry for this long.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// A connection to the running client.
pub type Stream = NamedPipeClient;
/// The running client's end of it.
pub type Accepted = NamedPipeServer;

/// Connects to the client that runs on a state directory.
pub async fn connect(dir: &Path) -> io::Result<Stream> {
    let name = format!("{PREFIX}{}", fs::read_to_string(dir.join(FILE))?);
    let pipe = unless_busy(|| ClientOptions::new().open(&name)).await?;
    // After a client was killed, anybody can create a pipe with its name, but not in another user's name.
    if security::access(pipe.as_handle())?.owner != Sid::own()? {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "its pipe belongs to another user"));
    }
    Ok(pipe)
}

/// Opens a pipe, and again while it is busy.
pub async fn unless_busy<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    let is_busy = |error: &io::Error| error.raw_os_error() == Some(ERROR_PIPE_BUSY.cast_signed());
    loop {
        match open() {
            Err(error) if is_busy(&error) && Instant::now() < deadline => {}
            opened => return opened,
        }
        sleep(BUSY_PAUSE).await;
    }
}

/// Accepts connections from other processes of the same user.
pub struct Listener {
    path: PathBuf,
    /// The random part of the pipe's name.
    id: String,
    user: Sid,
    /// The instance that the next caller gets.
    next: NamedPipeServer,
}

impl Listener {
    /// Replaces the pipe of an earlier client.
    pub fn bind(dir: &Path) -> io::Result<Self> {
        let (path, user) = (dir.join(FILE), Sid::own()?);
        let id = format!("{:032x}", rand::random::<u128>());
        let next = instance(&format!("{PREFIX}{id}"), &Descriptor::private(&user)?, true)?;
        private_file::replace(&path, id.as_bytes())?;
        Ok(Self { path, id, user, next })
    }

    /// Waits for a connection; `None` if it was from another user.
    pub async fn accept(&mut self) -> io::Result<Option<Accepted>> {
        let connected = self.next.connect().await;
        let next = instance(&format!("{PREFIX}{}", self.id), &Descriptor::private(&self.user)?, false)?;
        let pipe = std::mem::replace(&mut self.next, next);
        connected?;
        let caller = security::caller_token(pipe.as_handle()).and_then(|token| Sid::of_token(token.as_handle()));
        Ok(caller.is_ok_and(|user| user == self.user).then_some(pipe))
    }

    /// Returns false if another client has taken over: never, see [`LockId::remove`].
    pub(crate) fn is_current(&self) -> bool {
        true
    }

    /// Stops listening, and removes the file from the state directory.
    pub fn close(self) {
        // If this fails, the next client replaces the file.
        let _ = fs::remove_file(&self.path);
    }
}

/// Creates the instance of a pipe that its next caller gets.
pub fn instance(name: &str, descriptor: &Descriptor, is_first: bool) -> io::Result<NamedPipeServer> {
    let mut attributes = descriptor.attributes();
    let mut options = ServerOptions::new();
    options.first_pipe_instance(is_first).reject_remote_clients(true);
    // SAFETY: the attributes and their descriptor outlive the call.
    unsafe { options.create_with_security_attributes_raw(name, (&raw mut attributes).cast()) }
}

/// The lock file of a state directory.
pub(crate) struct LockId;

impl LockId {
    pub(crate) fn of(_dir: &Path) -> Self {
        Self
    }

    /// Fails: only a debugger suspends a process here, so no client takes over from another.
    pub(crate) fn remove(self, _dir: &Path) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "holds the lock: stop it, or try again"))
    }
}
