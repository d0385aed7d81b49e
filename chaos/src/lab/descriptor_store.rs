//! Stands in for systemd's file descriptor store, through which a connector passes its sessions to its successor.
//!
//! **Source** sd_notify(3), with `FileDescriptorStoreMax=1`.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tokio::io::Interest;
use tokio::net::UnixDatagram;

const MESSAGE_BYTES_MAX: usize = 4_096;

pub(crate) struct DescriptorStore {
    socket: UnixDatagram,
    stored: Mutex<Option<OwnedFd>>,
}

impl DescriptorStore {
    /// Serves a `NOTIFY_SOCKET` until the run ends.
    pub(super) fn start(path: &str) -> io::Result<Arc<Self>> {
        let store = Arc::new(Self { socket: UnixDatagram::bind(path)?, stored: Mutex::default() });
        let reader = store.clone();
        // A full queue would block the service. `take` reports a socket that has failed.
        selvedge_proto::spawn(async move {
            while reader.socket.async_io(Interest::READABLE, || reader.receive()).await.is_ok() {}
        });
        Ok(store)
    }

    /// Removes the descriptor that the service has sent, if any.
    pub(super) fn take(&self) -> io::Result<Option<OwnedFd>> {
        loop {
            match self.receive() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(self.stored.lock().take()),
                received => received?,
            }
        }
    }

    fn receive(&self) -> io::Result<()> {
        // Locked before reading, so that `take` cannot miss a descriptor between the queue and the store.
        let mut stored = self.stored.lock();
        let mut text = [0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let length =
            recvmsg(&self.socket, &mut [IoSliceMut::new(&mut text)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?.bytes;
        if text[..length].split(|byte| *byte == b'\n').any(|line| line == b"FDSTORE=1")
            && let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = ancillary.drain().next()
        {
            *stored = descriptors.next();
        }
        Ok(())
    }
}
