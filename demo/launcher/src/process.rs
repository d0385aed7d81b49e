//! Child processes that cannot outlive the thread that starts them.

use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

/// Runs its arguments with standard input as descriptor 3, as in sd_listen_fds(3).
const WITH_DESCRIPTOR: &str = r#"exec 3<&0 </dev/null; export LISTEN_PID=$$ LISTEN_FDS=1; exec "$@""#;

/// A process that can be killed, stopped and restarted with the same arguments.
pub struct Process {
    name: String,
    arguments: Vec<OsString>,
    env: Vec<(String, OsString)>,
    /// The words in front of the command, if it runs in a namespace.
    entry: Vec<OsString>,
    /// Another build to run instead of this one.
    program: Option<PathBuf>,
    pub(crate) dir: Option<PathBuf>,
    output: PathBuf,
    log: PathBuf,
    child: Option<Child>,
    stopped: bool,
}

impl Process {
    /// Describes a process without starting it. Its output is appended to `log`.
    pub fn new(name: impl Into<String>, arguments: Vec<OsString>, log: PathBuf) -> Self {
        Self {
            name: name.into(),
            arguments,
            env: Vec::new(),
            entry: Vec::new(),
            program: None,
            dir: None,
            output: log.clone(),
            log,
            child: None,
            stopped: false,
        }
    }

    /// Adds an environment variable.
    pub fn with_env(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.env.push((name.to_owned(), value.into()));
        self
    }

    /// Appends standard output to this file instead of the log.
    pub(crate) fn with_output(self, output: PathBuf) -> Self {
        Self { output, ..self }
    }

    /// Puts words such as `nsenter` in front of the command.
    pub fn behind(mut self, entry: Vec<OsString>) -> Self {
        self.entry = entry;
        self
    }

    /// Chooses another build, or this one, for the next start.
    pub fn set_program(&mut self, program: Option<&Path>) {
        self.program = program.map(Path::to_owned);
    }

    /// Returns the process ID, until the process was seen to end.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref()?.id()
    }

    /// Starts the process if it is not running.
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.start_with(None)
    }

    /// The same with a descriptor that its predecessor has stored, passed as systemd does.
    pub fn start_with(&mut self, stored: Option<OwnedFd>) -> anyhow::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        let append = |path| std::fs::OpenOptions::new().create(true).append(true).open(path);
        let mut entry = self.entry.clone();
        if stored.is_some() {
            entry.extend(["sh", "-c", WITH_DESCRIPTOR, "sh"].map(OsString::from));
        }
        let mut command = command(&entry, self.program.as_deref(), &self.arguments);
        command
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .stdin(stored.map_or_else(Stdio::null, Stdio::from))
            .stdout(append(&self.output)?)
            .stderr(append(&self.log)?);
        if let Some(dir) = &self.dir {
            command.current_dir(dir);
        }
        self.child = Some(command.spawn().with_context(|| format!("cannot start `{}`", self.name))?);
        self.stopped = false;
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to end.
    pub async fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill().await.with_context(|| format!("cannot kill `{}`", self.name))?;
        }
        self.stopped = false;
        Ok(())
    }

    /// Sends SIGSTOP: the process still exists but does nothing.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        self.stopped = true;
        Ok(())
    }

    /// Sends SIGCONT.
    pub fn cont(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)?;
        self.stopped = false;
        Ok(())
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    pub(crate) fn output(&self) -> &Path {
        &self.output
    }

    /// Returns the exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
    }

    /// Returns the end of the log, for error messages.
    pub fn last_words(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }

    /// Returns true if the process has not ended.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the state in one word.
    pub fn state(&mut self) -> &'static str {
        match (self.is_running(), self.stopped) {
            (true, false) => "running",
            (true, true) => "stopped",
            (false, _) => "down",
        }
    }

    /// Sends a signal.
    pub fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.as_ref().and_then(Child::id).and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let Some(pid) = pid.filter(|_| self.is_running()) else { bail!("`{}` is not running", self.name) };
        rustix::process::kill_process(pid, signal).with_context(|| format!("cannot signal `{}`", self.name))
    }
}

/// Prepares a command of this binary, or of another build, that is killed when its parent ends, however that happens.
#[allow(unsafe_code)]
pub(crate) fn command(entry: &[OsString], program: Option<&Path>, arguments: &[OsString]) -> Command {
    let parent = rustix::process::getpid();
    // This very program, even if a build has replaced its file in the meantime.
    let own: OsString = program.map_or_else(|| format!("/proc/{}/exe", std::process::id()).into(), Into::into);
    let words: Vec<&OsString> = entry.iter().chain([&own]).chain(arguments).collect();
    let mut command = Command::new(words[0]);
    command.arg0("selvedge").args(&words[1..]).kill_on_drop(true);
    // Ignore environment variables that are meant for another cluster.
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_of_another_cluster(name)) {
        command.env_remove(name);
    }
    // SAFETY: between fork and exec, the closure makes two system calls and does not allocate.
    unsafe {
        command.pre_exec(move || {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            // The parent may have ended before the line above.
            if rustix::process::getppid() == Some(parent) { Ok(()) } else { Err(std::io::ErrorKind::BrokenPipe.into()) }
        });
    }
    command
}

/// Returns true for variables of this binary, except those that configure logs, traces and planted bugs.
fn is_of_another_cluster(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with("SELVEDGE_")
        && !name.starts_with("SELVEDGE_LOG")
        && !["SELVEDGE_OTLP_ENDPOINT", "SELVEDGE_PLANTED_BUG"].contains(&&*name)
}
