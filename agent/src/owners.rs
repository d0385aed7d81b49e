//! Finds the process that a socket belongs to.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::bpf::Callers;
use super::process::{self, Opened, Process, TICK_NS};
use super::sockets::Socket;

/// Sockets whose owners are remembered; with more, all are forgotten.
const KNOWN_MAX: usize = 65_536;
/// The same for processes whose files are kept open.
const OPENED_MAX: usize = 64;
/// When to search again for a socket that no process had, or only `init`, which hands its sockets to services.
const SEARCH_AGAIN: Duration = Duration::from_secs(30);

pub(super) struct Owners {
    /// Without it, every connection needs a search.
    callers: Option<Callers>,
    cgroup: Option<PathBuf>,
    /// By inode, with the time of the search.
    known: Mutex<HashMap<u32, (Option<Process>, Instant)>>,
    opened: Mutex<HashMap<u32, Arc<Opened>>>,
}

impl Owners {
    pub(super) fn new(cgroup: Option<PathBuf>) -> Self {
        let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(PathBuf::from);
        let watched = cgroup.iter().chain(&roots).find(|path| path.join("cgroup.controllers").exists());
        let callers = watched.ok_or_else(|| std::io::Error::other("no cgroup2 file system"));
        let callers = callers.and_then(|path| Callers::attach(path)).inspect_err(|error| {
            tracing::warn!(%error, "cannot use eBPF; searching /proc for each connection instead, which is slower");
        });
        Self { callers: callers.ok(), cgroup, known: Mutex::default(), opened: Mutex::default() }
    }

    /// The process that connected a socket or sent on it, or else one that has it open.
    pub(super) fn of(&self, socket: &Socket) -> Option<Process> {
        self.caller(socket).or_else(|| self.holder(socket))
    }

    /// A process that has a socket open.
    pub(super) fn holder(&self, socket: &Socket) -> Option<Process> {
        self.remembered(socket.inode).unwrap_or_else(|| self.search([socket.inode].into()).into_values().next())
    }

    /// Searches for the holders of many sockets at once, so that asking for each is quick.
    pub(super) fn prepare<'a>(&self, sockets: impl IntoIterator<Item = &'a Socket>) {
        let is_unknown = |socket: &&Socket| self.remembered(socket.inode).is_none();
        self.search(sockets.into_iter().filter(is_unknown).map(|socket| socket.inode).collect());
    }

    /// The process that eBPF has seen using a socket, if it still runs.
    pub(super) fn caller(&self, socket: &Socket) -> Option<Process> {
        let (pid, at_ns) = self.callers.as_ref()?.of(socket.cookie)?;
        // Its ID may have gone to a later process.
        self.process(pid).filter(|process| process.started * TICK_NS <= at_ns)
    }

    /// Like [`Process::read`], for a process that is likely to be asked about again.
    fn process(&self, pid: u32) -> Option<Process> {
        let known = self.opened.lock().get(&pid).cloned();
        known.and_then(|files| files.read()).or_else(|| {
            let files = Opened::of(pid)?;
            let process = files.read()?;
            let mut opened = self.opened.lock();
            if opened.len() >= OPENED_MAX {
                opened.clear();
            }
            opened.insert(pid, Arc::new(files));
            Some(process)
        })
    }

    fn remembered(&self, inode: u32) -> Option<Option<Process>> {
        if inode == 0 {
            return Some(None);
        }
        let (holder, searched) = *self.known.lock().get(&inode)?;
        if holder.is_none_or(|holder| holder.pid == 1) && searched.elapsed() > SEARCH_AGAIN {
            return None;
        }
        let Some(holder) = holder else { return Some(None) };
        self.process(holder.pid).filter(|now| now.started == holder.started).map(Some)
    }

    fn search(&self, wanted: BTreeSet<u32>) -> BTreeMap<u32, Process> {
        let mut found = BTreeMap::new();
        let mut pids = if wanted.is_empty() { Vec::new() } else { process::all(self.cgroup.as_deref()) };
        pids.sort_by_key(|pid| *pid == 1);
        for pid in pids {
            if found.len() == wanted.len() {
                break;
            }
            let inode = |entry: fs::DirEntry| {
                fs::read_link(entry.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
            };
            let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().filter_map(inode);
            for inode in open.filter(|inode: &u32| wanted.contains(inode)) {
                if let Some(process) = Process::read(pid) {
                    found.entry(inode).or_insert(process);
                }
            }
        }
        let mut known = self.known.lock();
        if known.len() > KNOWN_MAX {
            known.clear();
        }
        known.extend(wanted.iter().map(|inode| (*inode, (found.get(inode).copied(), Instant::now()))));
        found
    }
}
