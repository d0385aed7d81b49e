//! Slow disks: the kernel holds each `fsync` and `fdatasync` of the run's processes until a thread here lets it continue.
//!
//! This needs no privileges, and no support in the build under test. **Source** seccomp_unotify(2).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;

/// The directories whose syncs are slow at the moment.
#[derive(Clone, Default)]
pub(crate) struct Syncs(Arc<Mutex<BTreeMap<PathBuf, Slow>>>);

struct Slow {
    delay: Duration,
    count: u64,
}

impl Syncs {
    /// Intercepts the syncs of this process, and of all that it starts from now on. This cannot be undone.
    pub(crate) fn intercept(&self) -> anyhow::Result<()> {
        let listener = Arc::new(install_filter().context("`slow_disk` needs seccomp notifications (Linux 5.7)")?);
        let syncs = self.clone();
        std::thread::spawn(move || {
            loop {
                // Fails if a signal has interrupted either side.
                let Ok(call) = receive(&listener) else { continue };
                let Some(delay) = syncs.delay_of(&call) else {
                    resume(&listener, call.id);
                    continue;
                };
                let listener = listener.clone();
                // Concurrent syncs do not wait for each other.
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    resume(&listener, call.id);
                });
            }
        });
        Ok(())
    }

    /// Delays each sync in a directory for as long as the fault `lasts`, and checks that with a sync of its own. Returns
    /// the number of other syncs.
    pub(crate) async fn slow_down(&self, dir: &Path, delay: Duration, lasts: Duration) -> anyhow::Result<u64> {
        let dir = dir.canonicalize()?;
        let probed = File::open(&dir)?;
        self.0.lock().insert(dir.clone(), Slow { delay, count: 0 });
        let probe = tokio::task::spawn_blocking(move || {
            let begun = Instant::now();
            probed.sync_all().map(|()| begun.elapsed())
        });
        let (took, ()) = tokio::join!(probe, tokio::time::sleep(lasts));
        let slow = self.0.lock().remove(&dir).context("the disk had two faults at once")?;
        ensure!(took?? >= delay && slow.count > 0, "a sync was not delayed");
        Ok(slow.count - 1)
    }

    fn delay_of(&self, call: &libc::seccomp_notif) -> Option<Duration> {
        // The link is missing if the caller has ended, or has passed a bad descriptor.
        let file = std::fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0] as i32)).ok()?;
        let mut dirs = self.0.lock();
        let (_, slow) = dirs.iter_mut().find(|(dir, _)| file.starts_with(dir))?;
        slow.count += 1;
        Some(slow.delay)
    }
}

/// Returns the descriptor on which the kernel reports syncs.
#[expect(unsafe_code, reason = "there is no library call for this")]
fn install_filter() -> io::Result<OwnedFd> {
    let step = |code: u32, k, skip_if_true| libc::sock_filter { code: code as u16, jt: skip_if_true, jf: 0, k };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, std::mem::offset_of!(libc::seccomp_data, nr) as u32, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, libc::SYS_fsync as u32, 2),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, libc::SYS_fdatasync as u32, 1),
        step(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0),
        step(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // Any thread may start a process, so all of them get the filter.
    let all_threads = libc::SECCOMP_FILTER_FLAG_TSYNC | libc::SECCOMP_FILTER_FLAG_TSYNC_ESRCH;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | all_threads;
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: the call reads the program and its steps, which outlive it.
    let listener =
        unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    if listener < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call has returned a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as i32) })
}

/// Waits for the next sync.
#[expect(unsafe_code, reason = "there is no library call for this")]
fn receive(listener: &OwnedFd) -> io::Result<libc::seccomp_notif> {
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut call = libc::seccomp_notif { id: 0, pid: 0, flags: 0, data };
    // SAFETY: the call fills in this structure, whose size is part of the request's number.
    let status = unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) };
    if status == 0 { Ok(call) } else { Err(io::Error::last_os_error()) }
}

/// Lets the kernel carry a sync out. That fails only if the caller no longer waits for it.
#[expect(unsafe_code, reason = "there is no library call for this")]
fn resume(listener: &OwnedFd, id: u64) {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
    // SAFETY: the call reads this structure, which outlives it.
    unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response) };
}
