//! A small deployment of real processes, set up only with documented commands.

mod brokers;
mod children;
mod objects;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

pub use brokers::Broker;

use crate::{Process, print_log_tail, text, wait};

/// Brokers, connectors and clients in one directory. Dropping this ends them and deletes the directory.
pub struct Deployment {
    bin: PathBuf,
    dir: TempDir,
    /// Whether commands run in `dir`, so that files can name others by relative paths.
    runs_in_dir: bool,
    /// The brokers. Methods take an index into this list as `number`.
    pub brokers: Vec<Broker>,
    children: Vec<(String, Process)>,
    /// Preset for the timing of Raft.
    preset: String,
    /// Additional environment variables for every command.
    pub env: Vec<(String, String)>,
}

impl Deployment {
    /// Starts a cluster of `brokers` brokers, with a context for the command line.
    pub fn start(bin: &Path, brokers: usize) -> Self {
        Self::start_with(bin, brokers, Vec::new())
    }

    /// The same, with additional environment variables for every command.
    pub fn start_with(bin: &Path, brokers: usize, env: Vec<(String, String)>) -> Self {
        Self::start_preset(bin, brokers, "test", env)
    }

    /// The same, with a preset for the timing of Raft.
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
        let config = deployment.brokers[0].config.clone();
        let root_key = deployment.path("root.key");
        let init = [
            "cluster",
            "init",
            "--config",
            text(&config),
            "--trust-domain",
            "test.example",
            "--root-key-out",
            text(&root_key),
            "--json",
        ];
        let init = deployment.json(&init);
        let pin = init["pin"].as_str().expect("`cluster init` prints the pin").to_owned();
        (deployment, pin)
    }

    /// Adds a context for the command line, and starts the other brokers.
    pub fn go_on(&mut self, pin: &str, token: &str) {
        let endpoints: Vec<String> = self.brokers.iter().map(|broker| format!("https://{}", broker.web)).collect();
        let mut add = vec!["context", "add", "test", "--pin", pin, "--token", token];
        for endpoint in &endpoints {
            add.extend(["--endpoint", endpoint]);
        }
        self.ok(&add);
        for number in 1..self.brokers.len() {
            self.join_broker(number);
            self.start_broker(number);
        }
        // Brokers start to serve before they become voters.
        wait("every broker to become a voter", || {
            let status = self.json(&["cluster", "status", "--json"]);
            status["brokers"].as_array().is_some_and(|brokers| brokers.iter().all(|broker| broker["raft"] == "voter"))
        });
    }

    /// Takes over a directory that an earlier deployment left, and starts nothing. The directory contains `NAME.toml`
    /// for each of `brokers`, and the command line's context in `home`. Commands run in the directory.
    pub fn open(bin: &Path, dir: TempDir, brokers: &[&str], env: Vec<(String, String)>) -> Self {
        let mut deployment = Self::empty(bin, dir, "test", env);
        deployment.runs_in_dir = true;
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
        command.args(args).env("SELVEDGE_HOME", self.path("home")).env_remove("SELVEDGE_CONTEXT").stdin(Stdio::null());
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
    pub fn json(&self, args: &[&str]) -> serde_json::Value {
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
            preset: preset.to_owned(),
            env,
        }
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }

    /// Opens a log without losing what earlier processes wrote to it.
    fn append_to_log(&self, name: &str) -> File {
        File::options().create(true).append(true).open(self.log_path(name)).expect("a log file")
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
