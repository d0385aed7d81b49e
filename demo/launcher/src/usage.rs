//! Reads what a running process has used and counted.

use anyhow::Context as _;

/// CPU time of all threads of a process: utime + stime.
pub fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<&str> = stat.rsplit_once(')').context("stat")?.1.split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>()? + fields[12].parse::<u64>()?;
    Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Sums the series on a page of metrics that begin with `prefix`.
pub fn metric_sum(page: &str, prefix: &str) -> anyhow::Result<f64> {
    let values = page.lines().filter(|line| line.starts_with(prefix)).filter_map(|line| line.rsplit(' ').next());
    values.map(str::parse::<f64>).try_fold(0.0, |sum, value| Ok(sum + value?))
}
