//! Stops the standard library's monotonic clock on the thread of a run.
//!
//! h2 forgets a reset stream after one second by that clock. That reorders its table of streams, and with it the requests that a
//! broken connection fails, so a seed would run differently on a slower machine.
#![expect(unsafe_code, reason = "the standard library's clock can only be replaced where it is linked")]

use std::cell::Cell;

thread_local! {
    static STOPPED_AT: Cell<Option<libc::timespec>> = const { Cell::new(None) };
}

/// The clock stands still on this thread until this is dropped.
pub(super) struct Stopped;

impl Stopped {
    pub(super) fn now() -> Self {
        let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `now` outlives the call.
        unsafe { clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
        STOPPED_AT.set(Some(now));
        Self
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        STOPPED_AT.set(None);
    }
}

/// Takes the place of the C library's function in programs that link this crate.
///
/// # Safety
///
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let Some(stopped) = STOPPED_AT.get().filter(|_| clock == libc::CLOCK_MONOTONIC) else {
        // SAFETY: the caller guarantees `time`.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int };
    };
    // SAFETY: as above.
    unsafe { time.write(stopped) };
    0
}
