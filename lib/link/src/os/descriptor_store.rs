//! Passes state and sockets to the next process of a service, through systemd's descriptor store.
//!
//! The store gets one descriptor: a Unix socket in whose queue the others wait, behind a memory file with the state. So systemd
//! has all of them or none, its limits do not depend on their number, and they can be received only once. If systemd closes
//! that socket, as it does when the service stops, the kernel closes them all.
//!
//! **Source** sd_notify(3), sd_listen_fds(3), unix(7).

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read as _, Seek as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use socket2::{SockRef, Socket};
use tokio::signal::unix::{SignalKind, signal};

use super::systemd;
use crate::service::{Handover, Signals};

/// Descriptors in one message: the kernel's `SCM_MAX_FD`.
const BATCH: usize = 253;
/// Limits the number of batches. The kernel lowers it to `net.core.wmem_max`.
const QUEUE_BYTES: usize = 4 << 20;

/// Makes SIGUSR2, the unit's `RestartKillSignal`, announce a restart. Without systemd, that signal only drains.
pub fn follow_restarts(signals: Signals) -> io::Result<()> {
    let mut restarts = signal(SignalKind::user_defined2())?;
    selvedge_proto::spawn(async move {
        if restarts.recv().await.is_some() {
            if std::env::var_os("NOTIFY_SOCKET").is_some() {
                signals.restart.cancel();
            }
            signals.drain.cancel();
        }
    });
    Ok(())
}

/// Leaves a handover for the next process. Blocks while systemd's queue is full.
pub fn put(handover: &Handover) -> io::Result<()> {
    let systemd = systemd::connect()?.ok_or(io::ErrorKind::NotConnected)?;
    let queue = pack(handover)?;
    send(&systemd, b"FDSTORE=1\nFDNAME=sessions\n", &[queue.as_fd()])
}

/// Takes the previous process's handover, if there is one. After an error, its sockets are closed.
#[allow(unsafe_code)]
pub fn take() -> io::Result<Option<Handover>> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    if IS_TAKEN.swap(true, Ordering::Relaxed) {
        return Ok(None);
    }
    let Some(queue) = sd_notify::listen_fds()?.next() else { return Ok(None) };
    // SAFETY: `listen_fds` has checked that it is open and was passed to this process, and `IS_TAKEN` allows one owner.
    let queue = unsafe { OwnedFd::from_raw_fd(queue) };
    systemd::send("FDSTOREREMOVE=1\nFDNAME=sessions\n")?;
    unpack(queue.as_fd())
}

fn pack(handover: &Handover) -> io::Result<UnixDatagram> {
    let mut state = File::from(memfd_create("selvedge-handover", MemfdFlags::CLOEXEC)?);
    state.write_all(&handover.state)?;
    let (sender, queue) = UnixDatagram::pair()?;
    sender.set_nonblocking(true)?;
    SockRef::from(&sender).set_send_buffer_size(QUEUE_BYTES)?;
    let all: Vec<_> = std::iter::once(state.as_fd()).chain(handover.sockets.iter().map(AsFd::as_fd)).collect();
    for batch in all.chunks(BATCH) {
        send(&sender, &[0], batch)?;
    }
    Ok(queue)
}

fn send(socket: &UnixDatagram, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(Errno::MSGSIZE.into());
    }
    sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::empty())?;
    Ok(())
}

fn unpack(queue: BorrowedFd<'_>) -> io::Result<Option<Handover>> {
    let mut all = Vec::<OwnedFd>::new();
    loop {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
        match recvmsg(queue, &mut [IoSliceMut::new(&mut [0])], &mut control, flags) {
            // After a gap, sessions would get each other's sockets.
            Ok(message) if message.flags.contains(ReturnFlags::CTRUNC) => return Err(Errno::MFILE.into()),
            Ok(message) if message.bytes > 0 => {}
            Ok(_) | Err(Errno::AGAIN) => break,
            Err(error) => return Err(error.into()),
        }
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(batch) = message {
                all.extend(batch);
            }
        }
    }
    let mut all = all.into_iter();
    let Some(mut file) = all.next().map(File::from) else { return Ok(None) };
    // Fails for a socket, which comes first if another process has taken a part of the queue.
    file.rewind()?;
    let mut state = Vec::new();
    file.read_to_end(&mut state)?;
    Ok(Some(Handover { state, sockets: all.map(Socket::from).collect() }))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn state_and_sockets_arrive_in_order_and_only_once() {
        let sockets: Vec<Socket> = (0..BATCH + 2).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap().into()).collect();
        let addresses = |all: &[Socket]| all.iter().map(|it| it.local_addr().unwrap().as_socket()).collect::<Vec<_>>();
        let before = addresses(&sockets);
        let queue = pack(&Handover { state: b"state".to_vec(), sockets }).unwrap();
        let after = unpack(queue.as_fd()).unwrap().unwrap();
        assert_eq!(after.state, b"state");
        assert_eq!(addresses(&after.sockets), before);
        assert!(unpack(queue.as_fd()).unwrap().is_none());
    }
}
