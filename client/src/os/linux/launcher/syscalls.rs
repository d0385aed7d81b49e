//! The system calls of the launcher that have no safe wrapper in our libraries.
#![expect(unsafe_code, reason = "system calls")]

use std::ffi::{CString, c_int, c_short, c_ulong};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, IntoRawFd as _, OwnedFd, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::{io, mem, ptr};

use nix::libc;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpid, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use rustix::thread::UnshareFlags;
use tun_rs::AsyncDevice;

/// Signals that are read from a file instead of being delivered.
pub(super) struct Blocked {
    file: OwnedFd,
    /// The signals that were blocked before.
    before: libc::sigset_t,
}

impl Blocked {
    /// Blocks signals in this thread.
    pub(super) fn new(signals: impl Iterator<Item = Signal>) -> io::Result<Self> {
        // SAFETY: zeroes are a valid set, the pointers are to local values, and the new descriptor has no other owner.
        unsafe {
            let mut set = mem::zeroed();
            let mut before = mem::zeroed();
            check(libc::sigemptyset(&raw mut set))?;
            for signal in signals {
                check(libc::sigaddset(&raw mut set, signal.as_raw()))?;
            }
            check(libc::sigprocmask(libc::SIG_BLOCK, &raw const set, &raw mut before))?;
            // If it were ignored, children would be reaped without their exit codes.
            libc::signal(libc::SIGCHLD, libc::SIG_DFL);
            let file = check(libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))?;
            Ok(Self { file: OwnedFd::from_raw_fd(file), before })
        }
    }

    /// The number of the next pending signal, without waiting.
    pub(super) fn next(&self) -> Option<u8> {
        let mut info = [0; size_of::<libc::signalfd_siginfo>()];
        rustix::io::read(&self.file, &mut info).ok()?;
        u32::from_ne_bytes(*info.first_chunk()?).try_into().ok()
    }
}

impl AsFd for Blocked {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Returns true if this process ignores a signal, as under `nohup`.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    // SAFETY: zeroes are a valid action, and the call only writes the current one there.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal.as_raw(), ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Returns true if a process is in our process group. That has the ID 0 if its leader is outside the PID namespace,
/// which rustix cannot represent.
pub(super) fn is_in_our_group(process: Pid) -> bool {
    // SAFETY: the calls take no pointers.
    unsafe { libc::getpgid(process.as_raw_pid()) == libc::getpgrp() }
}

/// Makes a command inherit a file, whose number it finds in `variable`.
pub(super) fn hand_down(command: &mut Command, file: OwnedFd, variable: &str) {
    command.env(variable, file.as_raw_fd().to_string());
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(move || Ok(fcntl_setfd(&file, FdFlags::empty())?)) };
}

/// Takes the file of [`hand_down`]. Call once, before this process opens any file.
pub(super) fn handed_down(variable: &str) -> Option<OwnedFd> {
    let number: RawFd = std::env::var(variable).ok()?.parse().ok().filter(|number| *number > libc::STDERR_FILENO)?;
    // SAFETY: the first call fails unless the descriptor is open, and nothing in this process owns it yet.
    unsafe { (libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) == 0).then(|| OwnedFd::from_raw_fd(number)) }
}

/// Makes a command start with the signal mask and the limit that the user had, and end with this process.
pub(super) fn prepare_command(command: &mut Command, signals: &Blocked, open_files: Option<u64>) {
    let (mask, parent) = (signals.before, getpid());
    let prepare = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() != Some(parent) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if open_files.is_some() {
            setrlimit(Resource::Nofile, Rlimit { current: open_files, ..getrlimit(Resource::Nofile) })?;
        }
        // SAFETY: the pointer is to a valid set.
        check(unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const mask, ptr::null_mut()) }).map(drop)
    };
    // SAFETY: the closure makes only system calls, and allocates nothing.
    unsafe { command.pre_exec(prepare) };
}

/// Enters new namespaces.
pub(super) fn unshare(flags: UnshareFlags) -> io::Result<()> {
    assert!(!flags.contains(UnshareFlags::FILES));
    // SAFETY: the table of file descriptors stays shared.
    Ok(unsafe { rustix::thread::unshare_unsafe(flags) }?)
}

/// Takes a device that the supervisor has created.
pub(super) fn adopt_device(device: OwnedFd) -> io::Result<AsyncDevice> {
    // SAFETY: the descriptor is owned, and its device has neither packet information nor offloading.
    unsafe { AsyncDevice::from_fd(device.into_raw_fd()) }
}

pub(super) fn enable_loopback() -> io::Result<()> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None)?;
    // SAFETY: zeroes are a valid request, and the call only reads it.
    unsafe {
        let mut request: libc::ifreq = mem::zeroed();
        request.ifr_name[..2].copy_from_slice(&b"lo".map(|byte| byte as _));
        request.ifr_ifru.ifru_flags = libc::IFF_UP as c_short;
        check(libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &raw const request)).map(drop)
    }
}

/// Keeps new mounts from reaching the machine, while the machine's still arrive here.
pub(super) fn keep_mounts_inside() -> io::Result<()> {
    mount("none", "/", "none", libc::MS_REC | libc::MS_SLAVE)
}

pub(super) fn mount_memory(target: &str) -> io::Result<()> {
    mount("selvedge", target, "tmpfs", libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC)
}

pub(super) fn bind(source: &str, target: &str) -> io::Result<()> {
    mount(source, target, "none", libc::MS_BIND)
}

pub(super) fn unmount(target: &str) -> io::Result<()> {
    let target = CString::new(target)?;
    // SAFETY: the string outlives the call.
    check(unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) }).map(drop)
}

fn mount(source: &str, target: &str, kind: &str, flags: c_ulong) -> io::Result<()> {
    let (source, target, kind) = (CString::new(source)?, CString::new(target)?, CString::new(kind)?);
    // SAFETY: the strings outlive the call, and the options may be null.
    check(unsafe { libc::mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, ptr::null()) }).map(drop)
}

fn check(result: c_int) -> io::Result<c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
