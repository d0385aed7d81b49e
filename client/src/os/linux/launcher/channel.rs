//! Requests to the supervisor, and its replies. Both ends are the same program.
//!
//! **Shape**: one JSON value per packet, with at most one file descriptor. All functions block.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use parking_lot::Mutex;
use rustix::io::retry_on_intr;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, Shutdown, SocketFlags, SocketType, recvmsg, sendmsg, shutdown, socketpair,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::up::namespace::Layout;

/// More than a socket's default buffer takes.
const PACKET_BYTES_MAX: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Enter new network and mount namespaces.
    Unshare { with_user: bool },
    /// Set them up. Answered with [`Reply::Device`].
    SetUp(Layout),
    /// Answered with a listening socket.
    Listen(SocketAddr),
    /// Start the command, with this limit on open files. Comes with the pipe for its exit code.
    Start { variables: Vec<(String, String)>, open_files: Option<u64> },
    /// `selvedge run` has received this signal.
    Signal(u8),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    Done,
    /// Comes with the device.
    Device {
        has_ipv6: bool,
    },
    CannotRun(Failure),
    Failed(Failure),
}

/// An error on its way between the processes.
#[derive(Serialize, Deserialize)]
pub(super) enum Failure {
    System(i32),
    Other(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        error.raw_os_error().map_or_else(|| Self::Other(error.to_string()), Self::System)
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::System(code) => Self::from_raw_os_error(code),
            Failure::Other(text) => Self::other(text),
        }
    }
}

/// One end.
pub(super) struct Channel {
    socket: OwnedFd,
    /// Held from a request to its reply.
    turn: Mutex<()>,
}

impl Channel {
    /// Returns this end, and the socket for the other.
    pub(super) fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self::new(ours), theirs))
    }

    pub(super) fn new(socket: OwnedFd) -> Self {
        Self { socket, turn: Mutex::default() }
    }

    pub(super) fn ask(&self, request: &Request, file: Option<BorrowedFd>) -> io::Result<(Reply, Option<OwnedFd>)> {
        let _turn = self.turn.lock();
        self.send(request, file)?;
        match self.receive()? {
            (Reply::Failed(failure), _) => Err(failure.into()),
            reply => Ok(reply),
        }
    }

    pub(super) fn send(&self, message: &impl Serialize, file: Option<BorrowedFd>) -> io::Result<()> {
        let bytes = serde_json::to_vec(message)?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            control.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }
        retry_on_intr(|| sendmsg(&self.socket, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    pub(super) fn receive<T: DeserializeOwned>(&self) -> io::Result<(T, Option<OwnedFd>)> {
        let mut bytes = vec![0; PACKET_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        let length =
            retry_on_intr(|| recvmsg(&self.socket, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags))?.bytes;
        if length == 0 {
            return Err(gone());
        }
        let file = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        Ok((serde_json::from_slice(&bytes[..length])?, file))
    }

    pub(super) fn close(&self) {
        // Fails only if the other end is gone already.
        let _ = shutdown(&self.socket, Shutdown::Both);
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

pub(super) fn gone() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the supervisor process was killed")
}
