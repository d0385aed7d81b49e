//! The running client's socket, in its state directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use selvedge_link::state::lock_path;
use tokio::net::{UnixListener, UnixStream};

const FILE: &str = "client.sock";

/// A connection to the running client.
pub type Stream = UnixStream;
/// The running client's end of it.
pub type Accepted = UnixStream;

/// Connects to the client that runs on a state directory.
pub async fn connect(dir: &Path) -> io::Result<Stream> {
    UnixStream::connect(dir.join(FILE)).await
}

/// Accepts connections from other processes of the same user.
pub struct Listener {
    path: PathBuf,
    socket: UnixListener,
    inode: u64,
}

impl Listener {
    /// Replaces the socket of an earlier client.
    pub fn bind(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let socket = UnixListener::bind(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(Self { inode: fs::metadata(&path)?.ino(), path, socket })
    }

    /// Waits for a connection; `None` if it was from another user.
    pub async fn accept(&mut self) -> io::Result<Option<Accepted>> {
        let (stream, _) = self.socket.accept().await?;
        let is_same_user = stream.peer_cred().is_ok_and(|peer| peer.uid() == rustix::process::geteuid().as_raw());
        Ok(is_same_user.then_some(stream))
    }

    /// Returns false if another client has taken over.
    pub(crate) fn is_current(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|metadata| metadata.ino() == self.inode)
    }

    /// Stops listening, and removes the file from the state directory.
    pub fn close(self) {
        // If this fails, the next client replaces the file.
        if self.is_current() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Tells the lock file of a state directory from a later one: its inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockId(Option<u64>);

impl LockId {
    pub(crate) fn of(dir: &Path) -> Self {
        Self(fs::metadata(lock_path(dir)).ok().map(|metadata| metadata.ino()))
    }

    /// Removes the lock file, unless it has been replaced.
    pub(crate) fn remove(self, dir: &Path) -> io::Result<()> {
        // Only one process at a time compares and removes.
        let one = File::open(dir)?;
        one.lock()?;
        if self.0.is_some() && Self::of(dir) == self {
            fs::remove_file(lock_path(dir))?;
        }
        Ok(())
    }
}
