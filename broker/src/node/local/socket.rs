//! The local socket: one JSON request and one reply on each connection, or stale reads over HTTP.
//!
//! **Invariant:** only root and the broker's own user are answered, whatever the permissions of the data directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, IntoRawFd as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

const NAME: &str = "admin.sock";
/// The report of an emergency rotation can name every device.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Listens in a data directory, and removes the socket when dropped.
pub(super) struct Listener {
    listener: UnixListener,
    dir: File,
}

impl Listener {
    /// The caller holds the directory's lock, so an existing socket is left over from a crash.
    pub(super) fn bind(data_dir: &Path) -> io::Result<Self> {
        let dir = File::open(data_dir)?;
        let path = short_path(&dir);
        // If a file stays in the way, binding reports it.
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, dir })
    }

    /// Returns a connection and the caller's user ID.
    pub(super) async fn accept(&self) -> io::Result<(UnixStream, u32)> {
        let (stream, _) = self.listener.accept().await?;
        let uid = stream.peer_cred()?.uid();
        if uid != 0 && uid != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other(format!("user {uid} is neither root nor the broker's user")));
        }
        Ok((stream, uid))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Otherwise the next start removes it.
        let _ = fs::remove_file(short_path(&self.dir));
    }
}

pub(super) async fn connect(data_dir: &Path) -> io::Result<UnixStream> {
    let dir = File::open(data_dir)?;
    UnixStream::connect(short_path(&dir)).await
}

/// A path of the socket that is valid for as long as this process runs.
pub(super) fn lasting_path(data_dir: &Path) -> io::Result<PathBuf> {
    let dir = File::open(data_dir)?;
    let path = short_path(&dir);
    let _stays_open = dir.into_raw_fd();
    Ok(path.into())
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    stream.write_all(&bytes).await?;
    stream.shutdown().await
}

pub(super) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    within: Duration,
) -> io::Result<T> {
    let mut bytes = Vec::new();
    let mut limited = stream.take(MESSAGE_BYTES_MAX);
    tokio::time::timeout(within, limited.read_to_end(&mut bytes)).await??;
    Ok(serde_json::from_slice(&bytes)?)
}

/// A socket's path is limited to 107 bytes, which a data directory's may exceed.
fn short_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/{NAME}", dir.as_raw_fd())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_socket_works_under_a_long_path_and_after_a_crash() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("d".repeat(200));
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join(NAME), "").unwrap();
        let listener = Listener::bind(&dir).unwrap();
        let mut caller = connect(&dir).await.unwrap();
        send(&mut caller, &7).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_eq!(receive::<u8>(&mut stream, Duration::from_secs(60)).await.unwrap(), 7);
        drop(listener);
        assert!(!dir.join(NAME).exists());
    }
}
