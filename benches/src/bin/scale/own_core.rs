//! Reserves a core for one process.

use anyhow::{Context as _, ensure};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// While this exists, one process runs on a core that the others do not use.
pub struct OwnCore {
    all_cores: CpuSet,
    pids: Vec<u32>,
}

impl OwnCore {
    pub fn give(pid: u32, others: Vec<u32>) -> anyhow::Result<Self> {
        let all_cores = sched_getaffinity(None)?;
        ensure!(all_cores.count() > 1, "this benchmark needs two cores");
        let core = (0..CpuSet::MAX_CPU).rfind(|core| all_cores.is_set(*core)).context("no core")?;
        let mut own = CpuSet::new();
        own.set(core);
        let mut rest = all_cores;
        rest.unset(core);
        confine(pid, &own)?;
        others.iter().try_for_each(|other| confine(*other, &rest))?;
        Ok(Self { all_cores, pids: others.into_iter().chain([pid]).collect() })
    }
}

impl Drop for OwnCore {
    fn drop(&mut self) {
        for pid in &self.pids {
            // If a process has ended, the next measurement fails.
            let _ = confine(*pid, &self.all_cores);
        }
    }
}

/// Sets the cores of every thread. New threads inherit them.
fn confine(pid: u32, cores: &CpuSet) -> anyhow::Result<()> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = Pid::from_raw(thread?.file_name().to_string_lossy().parse()?).context("no thread ID")?;
        match sched_setaffinity(Some(thread), cores) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
