//! What the benchmarks need to know of the machine: the time, the resources that a process has used, and a description.

use std::time::Duration;

use anyhow::Context as _;
pub use selvedge_e2e::cpu_seconds;

/// A moment on a clock that keeps running while the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(Duration);

impl Moment {
    /// Reads the clock.
    pub fn now() -> Self {
        Self(selvedge_proto::clock::since_boot())
    }

    /// Returns the time since this moment.
    pub fn elapsed(self) -> Duration {
        Self::now().since(self)
    }

    /// Returns zero if `earlier` is later than this moment.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The CPU seconds per GiB that each of some processes spends while `flow` moves so many bytes.
pub fn cpu_per_gib(pids: &[u32], bytes: u64, flow: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Vec<f64>> {
    let before = pids.iter().map(|pid| cpu_seconds(*pid)).collect::<anyhow::Result<Vec<_>>>()?;
    flow()?;
    let gib = bytes as f64 / f64::from(1 << 30);
    pids.iter().zip(before).map(|(pid, before)| Ok((cpu_seconds(*pid)? - before) / gib)).collect()
}

/// Resident memory of a process.
pub fn rss_bytes(pid: u32) -> anyhow::Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// The same without mapped files, whose pages the kernel drops at will.
pub fn anonymous_bytes(pid: u32) -> anyhow::Result<u64> {
    status_bytes(pid, "RssAnon:")
}

/// The most resident memory that a process has had since the last call.
pub fn take_peak_rss_bytes(pid: u32) -> anyhow::Result<u64> {
    let bytes = status_bytes(pid, "VmHWM:")?;
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    Ok(bytes)
}

fn status_bytes(pid: u32, key: &'static str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(key)).context(key)?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib << 10)
}

/// The median; of an even number of samples, the upper of the two in the middle.
pub fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The 99th percentile.
pub fn p99(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() * 99 / 100).copied().unwrap_or(f64::NAN)
}

/// Processor, cores, memory and kernel.
pub fn description() -> String {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or("unknown");
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = memory.lines().find_map(|line| line.strip_prefix("MemTotal:")).unwrap_or_default();
    let kib: u64 = kib.trim().trim_end_matches("kB").trim().parse().unwrap_or_default();
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    format!(
        "{}, {cores} cores, {} GiB, Linux {}",
        model.trim_start_matches(['\t', ' ', ':']),
        (kib + (1 << 19)) >> 20,
        kernel.trim()
    )
}
