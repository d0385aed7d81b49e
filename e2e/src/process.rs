//! Child processes that end with their owner, also when a test fails.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::wait_for;

/// Lines of a log that are printed when a test fails.
const LOG_TAIL_LINES: usize = 20;

/// A child process. Dropping this sends SIGKILL to it, and waits until it has ended.
pub struct Process(Child);

impl Process {
    /// Starts a prepared program.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        match command.spawn() {
            Ok(child) => Self(child),
            Err(error) => panic!("cannot start `{}`: {error}", command.get_program().display()),
        }
    }

    /// Starts a program without input, and discards its output.
    #[track_caller]
    pub fn spawn_quiet(command: &mut Command) -> Self {
        Self::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))
    }

    /// Waits until the process ends, with a deadline.
    #[track_caller]
    pub fn wait_ended(&mut self) -> ExitStatus {
        wait_for("the process to end", || self.0.try_wait().expect("a child has a status"))
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the process is running");
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignored: the process may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns what a program printed: its output, then its errors.
pub fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&*output.stdout, &*output.stderr].concat()).into_owned()
}

/// Prints the last lines of a log under a title.
pub fn print_log_tail(title: &str, log: &Path) {
    let log = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    eprintln!("--- {title}\n{}", lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"));
}

/// Converts a path to a command-line argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are valid UTF-8")
}
