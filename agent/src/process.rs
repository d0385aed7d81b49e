//! Processes, as `/proc` describes them.
//!
//! **Source** `proc(5)`.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags};

/// The unit of times in `/proc`, on every architecture that is supported.
pub(super) const TICK_NS: u64 = 10_000_000;

/// A process between two calls of `exec`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) parent: u32,
    /// Ticks since the host started.
    pub(super) started: u64,
    /// Both change with `exec`.
    stack: u64,
    executable: (u64, u64),
}

/// What one `exec` has loaded. Processes that are forked afterwards have the same; the address of the stack is random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Image {
    stack: u64,
    pub(super) executable: (u64, u64),
}

impl Process {
    /// Returns `None` if it has ended, or is a thread of the kernel.
    pub(super) fn read(pid: u32) -> Option<Self> {
        Opened::of(pid)?.read()
    }

    /// Returns true if it has not called `exec` since it was `earlier`.
    pub(super) fn runs_the_same(self, earlier: Self) -> bool {
        Self { parent: earlier.parent, ..self } == earlier
    }

    pub(super) fn image(self) -> Image {
        Image { stack: self.stack, executable: self.executable }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }

    /// Returns true if it has the same as this process: `root`, or a namespace such as `ns/user`.
    pub(super) fn shares(&self, name: &str) -> bool {
        file_id(self.path(name)) == file_id(format!("/proc/self/{name}"))
    }

    /// Its systemd service and its container; empty if it has none.
    pub(super) fn unit_and_container(&self) -> (String, String) {
        unit_and_container(&fs::read_to_string(self.path("cgroup")).unwrap_or_default())
    }
}

/// The files of one process. Reading them again is cheaper than finding them, and fails once it has ended.
pub(super) struct Opened {
    pid: u32,
    dir: File,
    stat: File,
}

impl Opened {
    pub(super) fn of(pid: u32) -> Option<Self> {
        let dir = File::open(format!("/proc/{pid}")).ok()?;
        let stat = rustix::fs::openat(&dir, "stat", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?.into();
        Some(Self { pid, dir, stat })
    }

    pub(super) fn read(&self) -> Option<Process> {
        let mut stat = [0; 2_048];
        let length = self.stat.read_at(&mut stat, 0).ok()?;
        let [parent, started, stack] = numbers_in(&stat[..length], [4, 22, 28])?;
        let file = rustix::fs::statat(&self.dir, "exe", AtFlags::empty()).ok()?;
        Some(Process { pid: self.pid, parent: parent as u32, started, stack, executable: (file.st_dev, file.st_ino) })
    }
}

/// Fields of a process's `stat`, counted from 1.
pub(super) fn numbers<const N: usize>(pid: u32, places: [usize; N]) -> Option<[u64; N]> {
    numbers_in(&fs::read(format!("/proc/{pid}/stat")).ok()?, places)
}

fn numbers_in<const N: usize>(stat: &[u8], places: [usize; N]) -> Option<[u64; N]> {
    // The name comes second, and may contain anything.
    let rest = str::from_utf8(&stat[memchr::memrchr(b')', stat)? + 1..]).ok()?;
    let mut numbers = [0; N];
    for (number, place) in numbers.iter_mut().zip(places) {
        *number = rest.split_ascii_whitespace().nth(place - 3)?.parse().ok()?;
    }
    Some(numbers)
}

/// Device and inode.
pub(super) fn file_id(path: impl AsRef<Path>) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// The IDs of all processes, or of those in a cgroup and below, in ascending order.
pub(super) fn all(cgroup: Option<&Path>) -> Vec<u32> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let mut pids: Vec<u32> = match cgroup {
        None => entries("/proc".as_ref()).filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect(),
        Some(cgroup) => {
            let own = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
            let below = entries(cgroup).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let below = below.flat_map(|entry| all(Some(&entry.path())));
            own.lines().filter_map(|line| line.parse().ok()).chain(below).collect()
        }
    };
    pids.sort_unstable();
    pids
}

fn unit_and_container(cgroups: &str) -> (String, String) {
    let path = |start: &str| cgroups.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(start));
    let path = [":", "name=systemd:"].into_iter().filter_map(path).find(|path| *path != "/").unwrap_or_default();
    let parts: Vec<&str> = path.split('/').collect();
    // The outermost counts: whoever owns a cgroup chooses the names below it.
    let unit = parts.iter().find(|part| part.ends_with(".service")).copied().unwrap_or_default();
    let container = parts.windows(2).find_map(|pair| {
        let scope = pair[1].strip_suffix(".scope").unwrap_or(pair[1]);
        let after = |starts: &[&str]| starts.iter().find_map(|start| scope.strip_prefix(start));
        let id = after(&["docker-", "libpod-", "cri-containerd-", "crio-", "nerdctl-"]).unwrap_or(scope);
        let is_id = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let machine = after(&["machine-"]).filter(|_| pair[0] == "machine.slice");
        is_id.then(|| &id[..12]).or(after(&["lxc.payload."])).or(machine)
    });
    (unit.to_owned(), container.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_and_containers_are_read_from_the_outermost_cgroup() {
        let id = "0123456789ab".repeat(6)[..64].to_owned();
        for (cgroups, unit, container) in [
            ("0::/system.slice/nginx.service\n".to_owned(), "nginx.service", ""),
            ("1:name=systemd:/system.slice/a.service\n0::/\n".to_owned(), "a.service", ""),
            ("0::/user.slice/user-7.slice/user@7.service/app.slice/nginx.service".to_owned(), "user@7.service", ""),
            (format!("0::/system.slice/docker-{id}.scope"), "", "0123456789ab"),
            (format!("0::/docker/{id}"), "", "0123456789ab"),
            ("0::/lxc.payload.web/system.slice/a.service".to_owned(), "a.service", "web"),
            ("0::/user.slice/user-7.slice/session-2.scope".to_owned(), "", ""),
        ] {
            assert_eq!(unit_and_container(&cgroups), (unit.to_owned(), container.to_owned()), "{cgroups}");
        }
    }
}
