//! Limits a process's CPU time with a cgroup of its own, under cgroup v1 or v2.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::fs::{Access, access};

const V1: &str = "/sys/fs/cgroup/cpu";
const V2: &str = "/sys/fs/cgroup";
/// Waits until its input is closed, then moves the processes of cgroup `$0` back to `$1`, and removes `$0`.
const JANITOR: &str = r#"read -r _
for _ in $(seq 100); do
  for pid in $(cat "$0/cgroup.procs"); do echo "$pid" >"$1/cgroup.procs"; done
  rmdir "$0" && break; sleep 0.05
done"#;

/// A CPU limit. It is lifted when this is dropped, or when this process ends in any way.
pub struct CpuCap {
    cgroup: PathBuf,
    period: Duration,
    janitor: Child,
}

impl CpuCap {
    /// What a machine must have for [`CpuCap::is_available`].
    pub const NEEDS: &str = "root, and a writable cgroup hierarchy with the `cpu` controller enabled";

    /// Returns true if this process may limit others.
    pub fn is_available() -> bool {
        hierarchy().is_some()
    }

    /// Moves a process to the new cgroup `name`, which may use `cores` times `period` of CPU time in each period.
    ///
    /// **Errors** the kernel refuses less than 1 ms for each period.
    pub fn new(name: &str, pid: u32, cores: f64, period: Duration) -> anyhow::Result<Self> {
        let root = hierarchy().with_context(|| format!("a CPU limit needs {}", Self::NEEDS))?;
        let cgroup = Path::new(root).join(name);
        let mut janitor = Command::new("sh");
        janitor.args(["-c", JANITOR]).arg(&cgroup).arg(cgroup_of(pid, root)?).process_group(0);
        fs::create_dir(&cgroup).with_context(|| format!("cannot create `{}`", cgroup.display()))?;
        let janitor = janitor.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let cap = Self { cgroup, period, janitor };
        let period_us = period.as_micros();
        let quota_us = period.mul_f64(cores).as_micros();
        if root == V1 {
            cap.write("cpu.cfs_period_us", &period_us.to_string())?;
            cap.write("cpu.cfs_quota_us", &quota_us.to_string())?;
        } else {
            cap.write("cpu.max", &format!("{quota_us} {period_us}"))?;
        }
        cap.write("cgroup.procs", &pid.to_string())?;
        Ok(cap)
    }

    /// The total length of the periods in which the process has used up its CPU time.
    pub fn throttled(&self) -> anyhow::Result<Duration> {
        let stat = fs::read_to_string(self.cgroup.join("cpu.stat"))?;
        let periods = stat.lines().find_map(|line| line.strip_prefix("nr_throttled "));
        Ok(self.period * periods.context("`cpu.stat` lacks `nr_throttled`")?.parse::<u32>()?)
    }

    fn write(&self, file: &str, value: &str) -> anyhow::Result<()> {
        let path = self.cgroup.join(file);
        fs::write(&path, value).with_context(|| format!("cannot write `{value}` to `{}`", path.display()))
    }
}

impl Drop for CpuCap {
    fn drop(&mut self) {
        // Waiting closes the janitor's input.
        if self.janitor.wait().is_err() || self.cgroup.exists() {
            eprintln!("cannot remove `{}`", self.cgroup.display());
        }
    }
}

fn hierarchy() -> Option<&'static str> {
    let has_v1 = Path::new(V1).join("cpu.cfs_quota_us").exists();
    let has_v2 = fs::read_to_string(Path::new(V2).join("cgroup.subtree_control"))
        .is_ok_and(|controllers| controllers.split_whitespace().any(|name| name == "cpu"));
    has_v1.then_some(V1).or(has_v2.then_some(V2)).filter(|root| access(*root, Access::WRITE_OK).is_ok())
}

/// **Source** cgroups(7), `/proc/pid/cgroup`.
fn cgroup_of(pid: u32, root: &str) -> anyhow::Result<PathBuf> {
    let controller = if root == V1 { "cpu" } else { "" };
    let cgroup = fs::read_to_string(format!("/proc/{pid}/cgroup"))?.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == controller).then(|| Path::new(root).join(path))
    });
    // A container may have its own cgroup mounted as the root.
    Ok(cgroup.filter(|path| path.exists()).unwrap_or_else(|| root.into()))
}
