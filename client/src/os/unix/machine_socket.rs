//! The socket on which all users of the machine can ask `client up`.

use std::os::unix::fs::PermissionsExt as _;
use std::{fs, io};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tokio::net::{UnixListener, UnixStream};

use crate::Profile;
use crate::os::system::MACHINE_SOCKET;

/// The ID of this process's user, in the form of [`Listener::accept`].
pub(crate) fn own_user() -> io::Result<String> {
    Ok(geteuid().as_raw().to_string())
}

pub(crate) async fn connect(profile: &Profile) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(profile.qualify(MACHINE_SOCKET)).await?;
    // Any user may be able to listen on this socket while the client does not run.
    if ![0, geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(stream)
}

/// Sends SIGTERM to the process at the other end of a connection from [`connect`].
pub(crate) fn terminate_server(stream: &UnixStream) -> io::Result<()> {
    // The ID is 0 for a process outside this PID namespace.
    let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("it runs outside this container: stop it there"))?;
    // SIGCONT lets a suspended process handle the signal.
    match kill_process(pid, Signal::TERM).and_then(|()| kill_process(pid, Signal::CONT)) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) struct Listener(UnixListener);

impl Listener {
    pub(crate) fn bind(profile: &Profile) -> io::Result<Self> {
        let path = profile.qualify(MACHINE_SOCKET);
        let is_file = path.starts_with('/');
        if is_file && std::os::unix::net::UnixStream::connect(&path).is_err() {
            // That of an earlier process, if there was one.
            let _ = fs::remove_file(&path);
        }
        let listener = UnixListener::bind(&path)?;
        if is_file {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
        }
        Ok(Self(listener))
    }

    /// Waits for a connection, and returns it with the ID of its user.
    pub(crate) async fn accept(&mut self) -> io::Result<(String, UnixStream)> {
        let (stream, _) = self.0.accept().await?;
        Ok((stream.peer_cred()?.uid().to_string(), stream))
    }
}
