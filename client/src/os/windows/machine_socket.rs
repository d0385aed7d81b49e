//! The named pipe on which all users of the machine can ask `client up`.

use std::io;
use std::os::windows::fs::OpenOptionsExt as _;
use std::os::windows::io::{AsHandle as _, AsRawHandle as _, FromRawHandle as _, IntoRawHandle as _, OwnedHandle};

use selvedge_proto::os::windows::check;
use selvedge_proto::os::windows::security::{self, Descriptor, PIPE_CALLER, Sid};
use selvedge_session::os::local;
use tokio::net::windows::named_pipe::{NamedPipeClient, NamedPipeServer};
use windows_sys::Win32::System::Pipes::GetNamedPipeServerProcessId;
use windows_sys::Win32::System::Threading::{OpenProcess, PROCESS_TERMINATE, TerminateProcess};

use crate::Profile;

/// Only administrators can create a pipe with this prefix.
const NAME: &str = r"\\.\pipe\ProtectedPrefix\Administrators\Selvedge\client-up";
/// `FILE_FLAG_OVERLAPPED`, which tokio needs.
const OVERLAPPED: u32 = 0x4000_0000;
/// `SECURITY_IDENTIFICATION`: the other end cannot act as the caller.
const IDENTIFICATION: u32 = 0x1_0000;

/// The ID of this process's user, in the form of [`Listener::accept`].
pub(crate) fn own_user() -> io::Result<String> {
    Ok(Sid::own()?.to_string())
}

pub(crate) async fn connect(profile: &Profile) -> io::Result<NamedPipeClient> {
    // Tokio's own options ask for the right to create instances too.
    let open = || {
        std::fs::File::options()
            .access_mode(PIPE_CALLER)
            .custom_flags(OVERLAPPED)
            .security_qos_flags(IDENTIFICATION)
            .open(profile.qualify(NAME))
    };
    let pipe = local::unless_busy(open).await?;
    // SAFETY: the handle is that of a pipe, for overlapped use, and nothing else owns it.
    unsafe { NamedPipeClient::from_raw_handle(pipe.into_raw_handle()) }
}

/// Ends the process at the other end of a connection from [`connect`]. Windows has no SIGTERM, so the caller must
/// restore the DNS settings.
pub(crate) fn terminate_server(pipe: &NamedPipeClient) -> io::Result<()> {
    let mut id = 0;
    // SAFETY: the pipe is open, and `id` is writable.
    check(unsafe { GetNamedPipeServerProcessId(pipe.as_raw_handle(), &mut id) })?;
    // SAFETY: takes no pointers.
    let process = unsafe { OpenProcess(PROCESS_TERMINATE, 0, id) };
    if process.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle is open, and nothing else owns it.
    let process = unsafe { OwnedHandle::from_raw_handle(process) };
    // SAFETY: the handle is open.
    check(unsafe { TerminateProcess(process.as_raw_handle(), 0) })
}

/// Has the instance that the next caller gets.
pub(crate) struct Listener(NamedPipeServer);

impl Listener {
    /// Only the default profile runs `up` on this system.
    pub(crate) fn bind(_profile: &Profile) -> io::Result<Self> {
        local::instance(NAME, &Descriptor::public_pipe()?, true).map(Self)
    }

    /// Waits for a connection, and returns it with the ID of its user: our own for an administrator, and an empty one if
    /// the caller cannot be identified.
    pub(crate) async fn accept(&mut self) -> io::Result<(String, NamedPipeServer)> {
        let connected = self.0.connect().await;
        let pipe = std::mem::replace(&mut self.0, local::instance(NAME, &Descriptor::public_pipe()?, false)?);
        connected?;
        let user = security::caller_token(pipe.as_handle()).and_then(|token| {
            let token = token.as_handle();
            if security::is_elevated(token)? { own_user() } else { Ok(Sid::of_token(token)?.to_string()) }
        });
        Ok((user.unwrap_or_default(), pipe))
    }
}
