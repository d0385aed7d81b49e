//! Finds a socket among the descriptors of a process, which may have thousands. Each costs a system call to read.
//!
//! **Invariant:** what is remembered is only a hint. A descriptor is returned only if it has just been read.

use std::collections::{HashMap, VecDeque};

/// How many of the descriptors found last are tried before a scan.
const RECENT_MAX: usize = 16;

/// Where earlier searches have found sockets.
#[derive(Default)]
pub(super) struct Hints {
    /// The last scan, by inode. It serves all connections that were waiting at the time.
    scanned: HashMap<u64, u32>,
    /// Latest first. A program whose connections are short, or refused, reuses their descriptors.
    recent: VecDeque<u32>,
}

impl Hints {
    /// The descriptor under which a process holds a socket. Blocks.
    pub(super) fn find(&mut self, process: u32, inode: u64) -> Option<u32> {
        let mut likely = self.scanned.get(&inode).into_iter().chain(&self.recent).copied();
        let found = match likely.find(|descriptor| socket_inode(process, *descriptor) == Some(inode)) {
            Some(found) => found,
            None => {
                self.scanned = all(process).filter_map(|it| Some((socket_inode(process, it)?, it))).collect();
                *self.scanned.get(&inode)?
            }
        };
        self.recent.retain(|earlier| *earlier != found);
        self.recent.push_front(found);
        self.recent.truncate(RECENT_MAX);
        Some(found)
    }
}

/// The descriptors of a process; none if it has exited or belongs to another user.
pub(super) fn all(process: u32) -> impl Iterator<Item = u32> {
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok())
}

/// `None` unless the descriptor is an open socket.
pub(super) fn socket_inode(process: u32, descriptor: u32) -> Option<u64> {
    let target = std::fs::read_link(format!("/proc/{process}/fd/{descriptor}")).ok()?;
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn one_scan_serves_a_backlog_but_never_a_socket_that_was_closed_since() {
        let process = std::process::id();
        let open = || UnixDatagram::unbound().unwrap();
        let descriptor = |socket: &UnixDatagram| u32::try_from(socket.as_raw_fd()).unwrap();
        let inode = |socket: &UnixDatagram| socket_inode(process, descriptor(socket)).unwrap();
        let mut hints = Hints::default();
        let [first, second] = [open(), open()];
        assert_eq!(hints.find(process, inode(&first)), Some(descriptor(&first)));
        let later = open();
        assert_eq!(hints.find(process, inode(&second)), Some(descriptor(&second)));
        assert!(!hints.scanned.contains_key(&inode(&later)), "scanned again");
        let closed = inode(&second);
        drop(second);
        assert_eq!(hints.find(process, closed), None);
    }
}
