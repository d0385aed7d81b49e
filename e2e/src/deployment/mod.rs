//! A small deployment of real processes, set up only with documented commands.

mod api;
mod brokers;
mod browser;
mod children;
mod objects;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use selvedge_launcher::Cli;
use serde_json::Value;
use tempfile::TempDir;

pub use brokers::Broker;
pub use browser::BrowserScript;

use crate::runtime::launch;
use crate::{Process, print_log_tail, wait, without_settings};

/// Brokers, connectors and clients in one directory. Dropping this ends them and deletes the directory.
pub struct Deployment {
    bin: PathBuf,
    dir: TempDir,
    /// Whether commands run in `dir`, so that files can name others by relative paths.
    runs_in_dir: bool,
    /// The brokers. Methods take an index into this list as `number`.
    pub brokers: Vec<Broker>,
    children: Vec<(String, Process)>,
    client: reqwest::Client,
    owner_token: String,
    /// Preset for the timing of Raft.
    preset: String,
    /// Additional environment variables for every command.
    pub env: Vec<(String, String)>,
}

impl Deployment {
    /// Starts a cluster of `brokers` brokers, with a context for the command line. Its leader stays in office even on a
    /// starved machine.
    pub fn start(bin: &Path, brokers: usize) -> Self {
        Self::start_with(bin, brokers, Vec::new())
    }

    /// The same, with additional environment variables for every command.
    pub fn start_with(bin: &Path, brokers: usize, env: Vec<(String, String)>) -> Self {
        // A lone broker has no rival, and would only restart more slowly.
        Self::start_preset(bin, brokers, if brokers == 1 { "test" } else { "test-slow" }, env)
    }

    /// Starts three brokers that replace a lost leader quickly.
    pub fn for_failover(bin: &Path) -> Self {
        Self::start_preset(bin, 3, "test", Vec::new())
    }

    /// Starts a cluster with a preset for the timing of Raft.
    pub fn start_preset(bin: &Path, brokers: usize, preset: &str, env: Vec<(String, String)>) -> Self {
        let (mut deployment, pin) = Self::init(bin, brokers, preset, env);
        let token = deployment.start_first();
        deployment.go_on(&pin, &token);
        deployment
    }

    /// Initialises a cluster without starting a broker; also returns the pin.
    pub fn init(bin: &Path, brokers: usize, preset: &str, env: Vec<(String, String)>) -> (Self, String) {
        let dir = tempfile::tempdir().expect("a directory for the deployment");
        let mut deployment = Self::empty(bin, dir, preset, env);
        for number in 1..=brokers {
            deployment.add_broker(number);
        }
        let root_key = deployment.path("root.key");
        let pin = launch(deployment.cli().init_cluster(&deployment.brokers[0].config, "test.example", &root_key));
        (deployment, pin)
    }

    /// Adds a context for the command line, and starts the other brokers.
    pub fn go_on(&mut self, pin: &str, token: &str) {
        token.clone_into(&mut self.owner_token);
        let webs: Vec<_> = self.brokers.iter().map(|broker| broker.web).collect();
        launch(self.cli().add_context("test", pin, token, &webs));
        for number in 1..self.brokers.len() {
            self.join_broker(number);
            self.start_broker(number);
        }
        // Brokers start to serve before they become voters.
        wait("every broker to become a voter", || {
            let all_vote = |brokers: &Vec<Value>| brokers.iter().all(|broker| broker["raft"] == "voter");
            self.brokers.len() == 1 || self.get("cluster")["brokers"].as_array().is_some_and(all_vote)
        });
    }

    /// Takes over a directory that an earlier deployment left, and starts nothing. The directory contains `NAME.toml`
    /// for each of `brokers`, `owner.token`, and the command line's context in `home`. Commands run in the directory.
    pub fn open(bin: &Path, dir: TempDir, brokers: &[&str], env: Vec<(String, String)>) -> Self {
        let mut deployment = Self::empty(bin, dir, "test", env);
        deployment.runs_in_dir = true;
        let token = std::fs::read_to_string(deployment.path("owner.token")).expect("the owner's token");
        token.trim().clone_into(&mut deployment.owner_token);
        deployment.brokers =
            brokers.iter().map(|name| Broker::read(name, deployment.path(&format!("{name}.toml")))).collect();
        deployment
    }

    /// Returns a path in the deployment's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Prepares a command of the binary with this deployment's context.
    pub fn command(&self, args: &[&str]) -> Command {
        self.command_of(&self.bin, args)
    }

    /// The same, with the binary of another build.
    pub fn command_of(&self, bin: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(bin);
        if self.runs_in_dir {
            command.current_dir(self.dir.path());
        }
        without_settings(&mut command).args(args).env("SELVEDGE_HOME", self.path("home")).stdin(Stdio::null());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs a command and waits for it to end.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("the binary runs")
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", crate::said(&output));
        String::from_utf8(output.stdout).expect("valid UTF-8")
    }

    /// Runs a command that must succeed and print JSON.
    pub fn json(&self, args: &[&str]) -> Value {
        let text = self.ok(args);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{args:?}: {error}: {text}"))
    }

    fn empty(bin: &Path, dir: TempDir, preset: &str, env: Vec<(String, String)>) -> Self {
        Self {
            bin: bin.to_owned(),
            dir,
            runs_in_dir: false,
            brokers: Vec::new(),
            children: Vec::new(),
            client: crate::http::client(),
            owner_token: String::new(),
            preset: preset.to_owned(),
            env,
        }
    }

    fn cli(&self) -> Cli {
        let dir = self.runs_in_dir.then(|| self.dir.path().to_owned());
        Cli::new(self.path("home")).of_program(Some(&self.bin)).with_environment(self.env.clone(), dir)
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        let children: Vec<String> = self.children.drain(..).map(|(name, _killed)| name).collect();
        (0..self.brokers.len()).for_each(|number| self.kill_broker(number));
        if std::thread::panicking() {
            for name in self.brokers.iter().map(|broker| &broker.name).chain(&children) {
                print_log_tail(name, &self.log_path(name));
            }
        }
    }
}
