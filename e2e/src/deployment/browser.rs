//! Runs the Chromium scripts in `tests/console` that build on `script.js`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use super::Deployment;
use crate::{Process, tool};

/// A script that is ready to run. It does not borrow the deployment, so that its requests can change that.
pub struct BrowserScript(Command);

impl Deployment {
    /// Prepares a script that signs in at the first broker as the owner. Screenshots go to `target/tmp/console`.
    pub fn browser_script(&self, name: &str, args: &[&str]) -> BrowserScript {
        let target = crate::binary().ancestors().nth(2).expect("the binary is in a profile's directory");
        let mut command = Command::new(tool("playwright-core"));
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/console").join(name)).arg(tool("chromium"));
        command.arg(format!("https://{}", self.brokers[0].web)).arg(&self.owner_token);
        command.arg(target.join("tmp/console")).args(args);
        BrowserScript(command)
    }
}

impl BrowserScript {
    /// Moves the browser to a machine of [`crate::sites`].
    pub fn on(self, machine: &str) -> Self {
        Self(crate::sites::inside(machine, &self.0))
    }

    /// Runs the script, which must succeed. `answer` serves each of its `outside` requests, and returns one line.
    pub fn run(mut self, mut answer: impl FnMut(&str) -> String) {
        let mut script = Process::spawn(self.0.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut answers = script.stdin.take().expect("piped");
        for request in BufReader::new(script.stdout.take().expect("piped")).lines() {
            writeln!(answers, "{}", answer(&request.expect("text")).trim_end()).expect("the script runs");
        }
        assert!(script.wait_ended().success(), "the browser script failed");
    }
}
