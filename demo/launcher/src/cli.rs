//! Runs commands of this binary, or of another build.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;

use crate::process::{self, Process};

/// Time limit for a command.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);

/// Runs commands with one `SELVEDGE_HOME`.
#[derive(Clone)]
pub struct Cli {
    home: PathBuf,
    program: Option<PathBuf>,
    env: Vec<(String, String)>,
    dir: Option<PathBuf>,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// Exit code, or `None` if a signal ended the command.
    pub code: Option<i32>,
    /// Standard output.
    pub out: Vec<u8>,
    /// Standard error.
    pub err: String,
}

impl Ran {
    /// Returns standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.out).into_owned()
    }
}

impl std::fmt::Display for Ran {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.code {
            Some(code) => write!(f, "exit code {code}")?,
            None => f.write_str("killed by a signal")?,
        }
        write!(f, ", stdout `{}`, stderr `{}`", self.text().trim_end(), self.err.trim_end())
    }
}

impl Cli {
    /// Creates a runner whose context is stored in `home`.
    pub fn new(home: PathBuf) -> Self {
        Self { home, program: None, env: Vec::new(), dir: None }
    }

    /// Runs another build's commands, if one is given.
    pub fn of_program(&self, program: Option<&Path>) -> Self {
        Self { program: program.map(Path::to_owned), ..self.clone() }
    }

    /// Sets additional environment variables, and the working directory if one is given.
    pub fn with_environment(self, env: Vec<(String, String)>, dir: Option<PathBuf>) -> Self {
        Self { env, dir, ..self }
    }

    /// Describes a process that has this build and environment. Its output is appended to `log`.
    pub fn process(&self, name: &str, arguments: Vec<OsString>, log: PathBuf) -> Process {
        let mut process = Process::new(name, arguments, log).with_env("SELVEDGE_HOME", &self.home);
        process.set_program(self.program.as_deref());
        process.dir.clone_from(&self.dir);
        self.env.iter().fold(process, |process, (name, value)| process.with_env(name, value))
    }

    /// Returns the directory that contains the context.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Prepares a command.
    pub fn command<A: Into<OsString>>(&self, arguments: impl IntoIterator<Item = A>) -> tokio::process::Command {
        let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
        let mut command = process::command(&[], self.program.as_deref(), &arguments);
        command.env("SELVEDGE_HOME", &self.home).env("NO_COLOR", "1").envs(self.env.iter().cloned());
        if let Some(dir) = &self.dir {
            command.current_dir(dir);
        }
        command
    }

    /// Runs a command to its end, with `input` on its standard input.
    pub async fn run<A: Into<OsString>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
        input: &[u8],
    ) -> anyhow::Result<Ran> {
        let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
        let shown = arguments.iter().map(|a| a.to_string_lossy()).collect::<Vec<_>>().join(" ");
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot run `selvedge {shown}`"))?;
        let stdin = child.stdin.take();
        let write = async {
            if let Some(mut stdin) = stdin {
                // Ignored: if a command ends without reading its input, its exit code says why.
                let _ = stdin.write_all(input).await;
            }
        };
        let ((), output) = tokio::time::timeout(COMMAND_LIMIT, async { tokio::join!(write, child.wait_with_output()) })
            .await
            .with_context(|| format!("`selvedge {shown}` timed out"))?;
        let output = output?;
        let err = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok(Ran { code: output.status.code(), out: output.stdout, err })
    }

    /// Runs a command that must succeed, and returns its output.
    pub async fn ok<A: AsRef<str>>(&self, arguments: &[A]) -> anyhow::Result<String> {
        let words: Vec<OsString> = arguments.iter().map(|word| word.as_ref().into()).collect();
        let ran = self.run(words, b"").await?;
        if ran.code != Some(0) {
            let shown = arguments.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(" ");
            bail!("`selvedge {shown}` failed: {}{}", ran.err.trim_end(), ran.text().trim_end());
        }
        Ok(ran.text())
    }

    /// Runs a command that must succeed and print JSON, and returns that.
    pub async fn json<A: AsRef<str>>(&self, arguments: &[A]) -> anyhow::Result<Value> {
        let text = self.ok(arguments).await?;
        serde_json::from_str(&text)
            .with_context(|| format!("not JSON: `{}`", text.chars().take(200).collect::<String>()))
    }

    /// Runs a command that must succeed and print JSON, and returns one of its strings.
    pub(crate) async fn field(&self, arguments: &[&str], name: &str) -> anyhow::Result<String> {
        let output = self.json(arguments).await?;
        let value = output[name].as_str().map(str::to_owned);
        value.with_context(|| format!("`selvedge {}` printed no `{name}`", arguments.join(" ")))
    }
}
