//! Linux: who is at the other end of a local connection.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use parking_lot::Mutex;
use rustix::net::netlink::SOCK_DIAG;
use selvedge_link::os::netlink::{Netlink, bytes};
use selvedge_link::os::sock_diag::{self, BY_FAMILY, INODE_AT, IPV4, IPV6, REMOTE_PORT_AT, TCP, UID_AT};

use super::descriptors::{self, Hints, socket_inode};

/// How many descriptors are tried, from that of a program's last connection on. It gets the lowest that is free.
const DESCRIPTORS_GUESSED: usize = 4;

/// A socket on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Socket {
    /// The user who opened it.
    uid: u32,
    inode: u64,
}

impl Socket {
    /// The kernel lists a socket that has been closed as root's, whoever opened it.
    fn belongs_to(self, uid: u32) -> bool {
        self.uid == uid && (uid != 0 || self.inode != 0)
    }

    /// Returns false for other users' processes too, which cannot be read.
    pub(super) fn is_held_by(self, process: u32) -> bool {
        self.descriptor_in(process).is_some()
    }

    fn descriptor_in(self, process: u32) -> Option<u32> {
        self.find_among(process, descriptors::all(process))
    }

    fn find_among(self, process: u32, mut descriptors: impl Iterator<Item = u32>) -> Option<u32> {
        descriptors.find(|descriptor| socket_inode(process, *descriptor) == Some(self.inode))
    }
}

/// Returns true if the other end of a loopback connection belongs to this user.
pub(crate) async fn is_same_user(peer: SocketAddr, own: SocketAddr) -> io::Result<bool> {
    Ok(socket_of(None, peer, own)?.is_some_and(|socket| socket.belongs_to(rustix::process::geteuid().as_raw())))
}

/// The socket from `peer` to `own` in the network of this process or another, unless it has been closed.
pub(super) fn open_socket(network_of: Option<u32>, peer: SocketAddr, own: SocketAddr) -> Option<Socket> {
    socket_of(network_of, peer, own).ok()?.filter(|socket| socket.inode != 0)
}

/// The other end of a loopback connection, in the network of this process or another.
fn socket_of(network_of: Option<u32>, peer: SocketAddr, own: SocketAddr) -> io::Result<Option<Socket>> {
    if network_of.is_none()
        && let Some(socket) = look_up(peer, own)
    {
        return Ok(Some(socket));
    }
    // Sandboxes and small kernels have no `sock_diag`.
    search_tables(network_of, peer, own)
}

fn look_up(peer: SocketAddr, own: SocketAddr) -> Option<Socket> {
    let family = if peer.is_ipv4() { IPV4 } else { IPV6 };
    let request = sock_diag::request(family, TCP, u32::MAX, &sock_diag::id(peer, own));
    let parse = |body: &[u8]| {
        let number = |at| bytes(body, at).map(u32::from_ne_bytes);
        // If there is no such connection, the kernel answers with a listener on the same port.
        let is_connected = bytes(body, REMOTE_PORT_AT)? == own.port().to_be_bytes();
        is_connected.then_some(Socket { uid: number(UID_AT)?, inode: number(INODE_AT)?.into() })
    };
    let mut found = None;
    Netlink::open(SOCK_DIAG).ok()?.request(BY_FAMILY, 0, &request, |body| found = parse(body)).ok()?;
    found
}

/// Takes milliseconds, even with few sockets.
///
/// **Source** proc_pid_net(5): `/proc/net/tcp` and `tcp6`.
fn search_tables(network_of: Option<u32>, peer: SocketAddr, own: SocketAddr) -> io::Result<Option<Socket>> {
    let process = network_of.map_or_else(|| "self".to_owned(), |process| process.to_string());
    for table in ["tcp", "tcp6"] {
        let text = match std::fs::read_to_string(format!("/proc/{process}/net/{table}")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text?,
        };
        if let Some(socket) = find(&text, peer, own) {
            return Ok(Some(socket));
        }
    }
    Ok(None)
}

/// Finds the programs at the other end of local connections.
#[derive(Default)]
pub(crate) struct Programs {
    /// The process and descriptor found last: many connections come from the same program.
    last: Mutex<(u32, u32)>,
    /// For that process. Locked during a scan, so that concurrent searches share it.
    hints: Mutex<Hints>,
    /// A process in the network namespace that connections come from, if that is not ours.
    network_of: OnceLock<u32>,
}

impl Programs {
    /// From now on, connections come from the network namespace of this process.
    pub(super) fn look_in_network_of(&self, process: u32) {
        self.network_of.get_or_init(|| process);
    }

    /// Name of the program at the other end of a loopback connection. Blocks.
    pub(crate) fn at(&self, peer: SocketAddr, own: SocketAddr) -> Option<String> {
        self.holding(socket_of(self.network_of.get().copied(), peer, own).ok()??)
    }

    /// The same without a search, which only works for the program that made the last connection.
    pub(crate) fn again(&self, peer: SocketAddr, own: SocketAddr) -> Option<String> {
        self.network_of.get().is_none().then_some(())?;
        let socket = look_up(peer, own)?;
        let (process, last) = *self.last.lock();
        let descriptor = socket.find_among(process, (last..).take(DESCRIPTORS_GUESSED))?;
        *self.last.lock() = (process, descriptor);
        program(process)
    }

    /// Name of the program that sends UDP from an address; `None` if several could. Blocks.
    pub(crate) fn sending_from(&self, peer: SocketAddr) -> Option<String> {
        let process = self.network_of.get().map_or_else(|| "self".to_owned(), u32::to_string);
        let any = |address: IpAddr| written(SocketAddr::new(address, peer.port()), false);
        let bound = [written(peer, false), written(peer, true), any([0_u8; 4].into()), any([0_u8; 16].into())];
        let socket_in = |line: &str| {
            let mut columns = line.split_ascii_whitespace();
            columns.nth(1).filter(|local| bound.iter().any(|it| it.eq_ignore_ascii_case(local)))?;
            Some(Socket { uid: columns.nth(5)?.parse().ok()?, inode: columns.nth(1)?.parse().ok()? })
        };
        // Without IPv6, the second table is missing.
        let tables = ["udp", "udp6"].map(|table| std::fs::read_to_string(format!("/proc/{process}/net/{table}")));
        let sockets = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(socket_in);
        let mut programs = sockets.map(|socket| self.holding(socket));
        let first = programs.next()??;
        programs.all(|other| other.as_ref() == Some(&first)).then_some(first)
    }

    /// Name of the program that holds a socket; `None` if it belongs to another user or has been closed.
    fn holding(&self, socket: Socket) -> Option<String> {
        if socket.inode == 0 {
            // Its program has closed it, so a search would read every descriptor on the machine in vain.
            return None;
        }
        let holds = |process| Some((process, socket.descriptor_in(process)?));
        let (last, _) = *self.last.lock();
        let in_last = self.hints.lock().find(last, socket.inode);
        let (process, descriptor) = in_last.map(|descriptor| (last, descriptor)).or_else(|| {
            let names = std::fs::read_dir("/proc").into_iter().flatten().flatten();
            let mut processes: Vec<u32> = names.filter_map(|name| name.file_name().to_str()?.parse().ok()).collect();
            // Most programs connect soon after they start.
            processes.sort_unstable_by(|a, b| b.cmp(a));
            processes.into_iter().find_map(holds)
        })?;
        *self.last.lock() = (process, descriptor);
        program(process)
    }
}

/// Name of the program that started this one.
pub(crate) fn parent_program() -> Option<String> {
    program(std::os::unix::process::parent_id())
}

fn program(process: u32) -> Option<String> {
    let path = std::fs::read_link(format!("/proc/{process}/exe")).ok()?;
    let name = path.file_name()?.to_string_lossy();
    // The kernel marks programs that were replaced while they run.
    Some(name.trim_end_matches(" (deleted)").to_owned())
}

fn find(table: &str, peer: SocketAddr, own: SocketAddr) -> Option<Socket> {
    // A connection between an IPv4-mapped and a plain address is listed in the table of its socket's family.
    let ends = [(written(peer, false), written(own, false)), (written(peer, true), written(own, true))];
    table.lines().skip(1).find_map(|line| {
        let mut columns = line.split_ascii_whitespace().skip(1);
        let (local, remote) = (columns.next()?, columns.next()?);
        let is_it = ends.iter().any(|(peer, own)| peer.eq_ignore_ascii_case(local) && own.eq_ignore_ascii_case(remote));
        if !is_it {
            return None;
        }
        let uid = columns.nth(4)?.parse().ok()?;
        Some(Socket { uid, inode: columns.nth(1)?.parse().ok()? })
    })
}

/// Formats an address as these tables do: 32-bit words in native byte order.
pub(super) fn written(address: SocketAddr, mapped: bool) -> String {
    let word = |bytes: &[u8]| bytes.first_chunk().map_or(0, |word| u32::from_ne_bytes(*word));
    let words = match address.ip() {
        IpAddr::V4(v4) if !mapped => format!("{:08X}", word(&v4.octets())),
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets().chunks(4).map(|bytes| format!("{:08X}", word(bytes))).collect(),
        IpAddr::V6(v6) => v6.octets().chunks(4).map(|bytes| format!("{:08X}", word(bytes))).collect(),
    };
    format!("{words}:{:04X}", address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_connection_from_this_process_belongs_to_this_user_and_program() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (far, peer) = listener.accept().unwrap();
        let socket = socket_of(None, peer, far.local_addr().unwrap()).unwrap().unwrap();
        assert_eq!(socket.uid, rustix::process::geteuid().as_raw());
        let own = std::env::current_exe().unwrap();
        assert_eq!(Programs::default().holding(socket).as_deref(), own.file_name().and_then(|name| name.to_str()));
        drop(near);
    }

    #[test]
    fn the_last_program_is_found_without_a_search_but_only_for_its_own_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        let [theirs, ours] = [(); 2].map(|()| TcpStream::connect(own).unwrap());
        let (our_end, their_end) = (ours.local_addr().unwrap(), theirs.local_addr().unwrap());
        let mut cat = Command::new("cat").stdin(Stdio::piped()).stdout(OwnedFd::from(theirs)).spawn().unwrap();
        // Until it runs, it may still have our descriptors.
        io::Write::write_all(cat.stdin.as_mut().unwrap(), b"x").unwrap();
        let (mut far, _) = listener.accept().unwrap();
        io::Read::read_exact(&mut far, &mut [0]).unwrap();
        let programs = Programs::default();
        *programs.last.lock() = (cat.id(), 100);
        assert_eq!(programs.again(their_end, own), None);
        assert!(programs.at(their_end, own).is_some());
        assert!(programs.again(their_end, own).is_some());
        assert_eq!(programs.again(our_end, own), None);
        cat.wait().unwrap();
    }

    #[test]
    fn the_kernel_names_the_same_socket_as_its_tables_and_never_a_listener() {
        for (bound, dialled) in [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")] {
            if dialled.contains(':') && TcpListener::bind("[::1]:0").is_err() {
                continue;
            }
            let listener = TcpListener::bind((bound, 0)).unwrap();
            let own = listener.local_addr().unwrap();
            let _near = TcpStream::connect((dialled, own.port())).unwrap();
            let (_far, peer) = listener.accept().unwrap();
            assert_eq!(look_up(peer, own).unwrap(), search_tables(None, peer, own).unwrap().unwrap(), "{dialled}");
            assert_eq!(look_up(own, SocketAddr::new(own.ip(), 1)), None);
        }
    }

    #[test]
    fn a_connection_that_its_program_has_closed_does_not_count_as_roots() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        drop(TcpStream::connect(own).unwrap());
        let (mut far, peer) = listener.accept().unwrap();
        assert_eq!(io::Read::read(&mut far, &mut [0]).unwrap(), 0);
        assert!(!socket_of(None, peer, own).unwrap().unwrap().belongs_to(0));
    }

    #[test]
    fn a_connection_that_does_not_exist_has_no_owner() {
        let nobody = "127.0.0.1:1".parse().unwrap();
        assert_eq!(find("header\n  0: garbage\n  1:\n", nobody, nobody), None);
        assert_eq!(socket_of(None, nobody, nobody).unwrap(), None);
    }
}
