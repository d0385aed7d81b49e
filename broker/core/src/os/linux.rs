//! Linux: whether the clock is synchronised, and what sockets know about their peers.

use std::io;
use std::time::Duration;

/// Whether the kernel reports that its clock is synchronised; `None` if it cannot be asked.
///
/// **Source** adjtimex(2).
#[expect(unsafe_code, reason = "there is no other way to ask the kernel")]
pub fn clock_is_synchronised() -> Option<bool> {
    // SAFETY: all zeros is a valid `timex`, which requests no changes.
    let mut time: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `time` outlives the call, which only writes to it.
    let state = unsafe { libc::adjtimex(&raw mut time) };
    (state >= 0).then_some(state != libc::TIME_ERROR && time.status & libc::STA_UNSYNC == 0)
}

/// Bytes that the peer's kernel has not acknowledged yet.
///
/// **Source** tcp(7), `SIOCOUTQ`.
#[expect(unsafe_code, reason = "rustix has no such call")]
pub fn unsent_bytes(fd: i32) -> io::Result<i32> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the caller's connection keeps the descriptor open during this call, and `bytes` outlives it.
    let answer = unsafe { libc::ioctl(fd, libc::TIOCOUTQ, &mut bytes) };
    if answer == 0 { Ok(bytes) } else { Err(io::Error::last_os_error()) }
}

/// How long ago the peer's kernel last acknowledged anything, including probes.
///
/// **Source** tcp(7), `TCP_INFO`.
#[expect(unsafe_code, reason = "rustix has no such call")]
pub fn since_last_ack(fd: i32) -> io::Result<Duration> {
    // SAFETY: `tcp_info` consists of integers, for which all zeros is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the caller's connection keeps the descriptor open during this call, which writes at most `len` bytes.
    let answer = unsafe { libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len) };
    if answer == 0 {
        Ok(Duration::from_millis(info.tcpi_last_ack_recv.into()))
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Gives the calling thread a tenth of the usual share of a busy processor. On failure, it keeps its priority.
///
/// **Source** setpriority(2): on Linux, the nice value belongs to a thread.
#[expect(unsafe_code, reason = "the standard library has no such call")]
pub fn lower_thread_priority() {
    // SAFETY: takes only numbers.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 10) };
}
