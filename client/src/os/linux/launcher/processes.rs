//! The tree of processes.
//!
//! **Source** proc_pid_stat(5).

use std::{fs, io};

use nix::libc;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait, waitpid};

/// Checks that the numbers in `/proc` are those that this process uses.
pub(super) fn check_proc() -> io::Result<()> {
    match fs::read_link("/proc/self") {
        Ok(own) if own.as_os_str() == &*std::process::id().to_string() => Ok(()),
        _ => Err(io::Error::other("`/proc` is not mounted, or belongs to another PID namespace")),
    }
}

/// The children of a process, their children, and so on.
pub(super) fn descendants(root: u32) -> Vec<u32> {
    let mut others = parents();
    let mut found = vec![root];
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        found.extend(others.extract_if(.., |(_, own)| *own == parent).map(|(process, _)| process));
        next += 1;
    }
    found.split_off(1)
}

/// Kills the descendants of this process, which must be their subreaper.
///
/// Only children are killed, generation by generation: until they are reaped, their IDs cannot be reused.
pub(super) fn kill_descendants() {
    loop {
        let children = parents().into_iter().filter(|(_, parent)| *parent == std::process::id());
        let children = children.filter_map(|(child, _)| Pid::from_raw(child.cast_signed()));
        let killed: Vec<Pid> = children.filter(|child| kill_process(*child, Signal::KILL).is_ok()).collect();
        if killed.is_empty() {
            return;
        }
        for child in killed {
            // Fails only if there is no such child.
            let _ = waitpid(Some(child), WaitOptions::empty());
        }
    }
}

/// Reaps what the first process of a container inherits. The kernel gives that to the main thread, so the children that
/// other threads wait for are left alone.
pub(super) fn reap_orphans() {
    let options = WaitOptions::NOHANG | WaitOptions::from_bits_retain(libc::__WNOTHREAD.cast_unsigned());
    while let Ok(Some(_)) = wait(options) {}
}

/// Each process with its parent.
fn parents() -> Vec<(u32, u32)> {
    let with_parent = |entry: fs::DirEntry| {
        let process = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The name before it may contain anything.
        let rest = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        Some((process, rest.split_ascii_whitespace().nth(1)?.parse().ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}
