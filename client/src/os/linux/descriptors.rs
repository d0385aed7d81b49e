//! Finds a socket among the descriptors of a process, which may have thousands. Each costs a system call to read.
//!
//! **Invariant:** what is remembered is only a hint. A descriptor is returned only if it has just been read.

use std::collections::{HashMap, VecDeque};

/// How many of the descriptors found last are tried before a scan.
const RECENT_MAX: usize = 16;

/// Where earlier searches have found sockets.
#[derive(Default)]
pub(super) struct Hints {
    /// The inode that each descriptor had when a scan last passed it.
    scanned: HashMap<u32, u64>,
    /// Where the last scan stopped. The next continues there, so one lap serves a whole backlog of connections.
    cursor: u32,
    /// Latest first. A program whose connections are short, or refused, reuses their descriptors.
    recent: VecDeque<u32>,
}

impl Hints {
    /// The descriptor under which a process holds a socket. Blocks.
    pub(super) fn find(&mut self, process: u32, inode: u64) -> Option<u32> {
        let passed = self.scanned.iter().find_map(|(descriptor, seen)| (*seen == inode).then_some(*descriptor));
        let likely = passed.iter().chain(&self.recent).copied().find(|it| socket_inode(process, *it) == Some(inode));
        let found = likely.or_else(|| self.scan(process, inode))?;
        self.recent.retain(|earlier| *earlier != found);
        self.recent.push_front(found);
        self.recent.truncate(RECENT_MAX);
        Some(found)
    }

    fn scan(&mut self, process: u32, inode: u64) -> Option<u32> {
        let (before, after): (Vec<u32>, Vec<u32>) = all(process).partition(|descriptor| *descriptor <= self.cursor);
        for descriptor in after.into_iter().chain(before) {
            let Some(seen) = socket_inode(process, descriptor) else { continue };
            self.scanned.insert(descriptor, seen);
            if seen == inode {
                self.cursor = descriptor;
                return Some(descriptor);
            }
        }
        None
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
        let mut sockets = [open(), open()];
        sockets.sort_by_key(descriptor);
        let [first, second] = sockets;
        assert_eq!(hints.find(process, inode(&second)), Some(descriptor(&second)));
        assert_eq!(hints.find(process, inode(&first)), Some(descriptor(&first)));
        assert_eq!(hints.cursor, descriptor(&second), "scanned again");
        let closed = inode(&second);
        drop(second);
        assert_eq!(hints.find(process, closed), None);
    }
}
