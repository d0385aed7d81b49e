//! Gives each run a process and namespaces of its own, and removes them however the caller ends.
//!
//! The run reads its [`Job`] from standard input, and ends when that is closed. A shell waits for it as the first process of
//! the namespaces, so its end takes every other process, mount and network along.

use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::report::Outcome;

/// Runs its arguments, with `$0` as a private file system. Processes cannot end while their disk is frozen.
/// The janitors of CPU limits must remove their cgroups before the namespaces end.
const IN_NAMESPACES: &str = r#"mount -t tmpfs -o mode=700 chaos "$0" && "$@"; status=$?
for cgroup in /sys/fs/cgroup/"${0##*/}"-* /sys/fs/cgroup/cpu/"${0##*/}"-*; do
  for _ in $(seq 100); do [ -d "$cgroup" ] && sleep 0.05; done
done
if mountpoint -q "$0"; then
  for disk in "$0"/*/disk; do mountpoint -q "$disk" && fsfreeze --unfreeze "$disk"; done 2>/dev/null
  umount --lazy "$0"
fi
rmdir "$0"; exit $status"#;
/// The second attempt is for files that a dying process has just made.
const PLAIN: &str = r#""$@"; status=$?; rm -rf "$0" 2>/dev/null || { sleep 1; rm -rf "$0"; }; exit $status"#;
const UNSHARE: [&str; 7] = ["--net", "--mount", "--pid", "--fork", "--mount-proc", "--propagation", "private"];

/// How the machines of a run are kept apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    /// Network namespaces with real packets, and a disk for each broker. Needs root.
    Namespaces,
    /// Loopback addresses, with a TCP proxy for each link.
    Proxies,
}

impl Isolation {
    /// The best that this machine allows.
    pub async fn best() -> Self {
        let mut probe = Command::new("unshare");
        probe.args(UNSHARE).args(["ip", "tuntap", "add", "probe", "mode", "tun"]).stderr(Stdio::null());
        if probe.status().await.is_ok_and(|status| status.success()) { Self::Namespaces } else { Self::Proxies }
    }
}

/// Everything that one run needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    /// The scenario's name.
    pub name: String,
    /// Its text.
    pub scenario: String,
    /// The text of `chaos.yaml`.
    pub deployment: String,
    /// Objects for `selvedge apply`, without receivers and directories.
    pub policy: String,
    /// Chooses random faults and followers.
    pub seed: u64,
    /// How machines are kept apart.
    pub isolation: Isolation,
    /// The binary of an earlier build.
    pub released: Option<PathBuf>,
    /// An existing directory for the logs of all processes.
    pub logs: PathBuf,
}

/// Runs a job in a new process: this program with `arguments` and a directory, which must call [`serve`]. Passes its progress to
/// `say`. After `stop`, returns an error as soon as everything is cleaned up.
pub async fn run(
    job: &Job,
    arguments: &[&str],
    say: impl Fn(&str),
    stop: &CancellationToken,
) -> anyhow::Result<Outcome> {
    let dir =
        tempfile::Builder::new().prefix("selvedge-chaos-").tempdir().context("cannot create a temporary directory")?;
    let words: Vec<&str> = match job.isolation {
        Isolation::Namespaces => ["unshare"].into_iter().chain(UNSHARE).chain(["sh", "-c", IN_NAMESPACES]).collect(),
        Isolation::Proxies => vec!["sh", "-c", PLAIN],
    };
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(dir.path()).arg(std::env::current_exe()?).args(arguments).arg(dir.path());
    // The user's proxy and trace collector would get the run's traffic.
    for name in
        ["https_proxy", "HTTPS_PROXY", "http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY", "SELVEDGE_OTLP_ENDPOINT"]
    {
        command.env_remove(name);
    }
    // Signals from the terminal must not end the shell before it has cleaned up.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot run `{}`", words[0]))?;
    let (mut input, progress) = child.stdin.take().zip(child.stderr.take()).context("the pipes were requested")?;
    let feed = async {
        // If the run cannot read this, it has ended and says why.
        let _ = input.write_all(format!("{}\n", serde_json::json!(job)).as_bytes()).await;
        stop.cancelled().await;
        drop(input);
        std::future::pending().await
    };
    let listen = async {
        let (mut lines, mut last) = (BufReader::new(progress).lines(), String::new());
        while let Ok(Some(line)) = lines.next_line().await {
            say(&line);
            last = line;
        }
        last
    };
    let (output, last) = tokio::select! {
        ended = async { tokio::join!(child.wait_with_output(), listen) } => ended,
        never = feed => never,
    };
    if stop.is_cancelled() {
        bail!("interrupted");
    }
    serde_json::from_slice(&output?.stdout).with_context(|| format!("the run ended without a result: {last}"))
}

/// Carries out the job on standard input in `dir`, prints its outcome, and exits.
pub async fn serve(dir: &Path) -> anyhow::Result<std::convert::Infallible> {
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    let job: Job = serde_json::from_str(&line).context("this command is only for `selvedge chaos run`")?;
    std::thread::spawn(|| {
        // Ends when the caller does, for whatever reason.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(2);
    });
    let outcome = crate::run::run(job, dir).await?;
    println!("{}", serde_json::to_string(&outcome)?);
    std::process::exit(0)
}
