//! The other programs of a deployment. Each has a name, and writes its errors to `NAME.log`.

use std::fs::File;
use std::process::{Command, Stdio};

use super::Deployment;
use crate::{Process, Signal};

impl Deployment {
    /// Starts a command of the binary that ends with the deployment.
    pub fn spawn(&mut self, name: &str, args: &[&str]) {
        self.keep(name, self.command(args));
    }

    /// Starts a prepared program that ends with the deployment.
    pub fn keep(&mut self, name: &str, mut command: Command) {
        let log = File::create(self.log_path(name)).expect("a log file");
        let child = Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log));
        self.children.push((name.to_owned(), child));
    }

    /// Sends SIGTERM to a child, and waits until it has exited successfully.
    pub fn stop(&mut self, name: &str) {
        let at = self.position(name);
        self.children[at].1.signal(Signal::TERM);
        let status = self.children[at].1.wait_ended();
        self.children.remove(at);
        assert!(status.success(), "{status}: {}", std::fs::read_to_string(self.log_path(name)).unwrap_or_default());
    }

    /// Sends SIGKILL to a child.
    pub fn kill(&mut self, name: &str) {
        self.children.remove(self.position(name));
    }

    /// Sends a signal to a child.
    pub fn signal(&self, name: &str, signal: Signal) {
        self.children[self.position(name)].1.signal(signal);
    }

    /// Returns the process ID of a child.
    pub fn pid(&self, name: &str) -> u32 {
        self.children[self.position(name)].1.id()
    }

    fn position(&self, name: &str) -> usize {
        self.children.iter().position(|(child, _)| child == name).expect("a child of this name")
    }
}
