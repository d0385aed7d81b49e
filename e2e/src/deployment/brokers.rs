//! The brokers of a deployment: their configuration files and their processes.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::Deployment;
use crate::{Process, Signal, free_ports, http_get, text, wait, wait_for};

/// A broker: its addresses, and its process while it is running.
pub struct Broker {
    /// Its name in the cluster, which is also that of its data directory.
    pub name: String,
    /// The listener for clients and connectors.
    pub edge: SocketAddr,
    /// The listener for administrators, directories and logins.
    pub web: SocketAddr,
    /// The listener for other brokers.
    pub peer: SocketAddr,
    /// The listener for health checks and metrics.
    pub ops: SocketAddr,
    pub(super) config: PathBuf,
    process: Option<Process>,
}

impl Broker {
    /// Reads the addresses from an existing configuration file.
    pub(super) fn read(name: &str, config: PathBuf) -> Self {
        let file = std::fs::read_to_string(&config).expect("a broker's configuration");
        let file: toml::Table = file.parse().expect("valid TOML");
        let [edge, web, peer, ops] = ["edge", "web", "peer", "ops"]
            .map(|listener| file[listener]["bind"].as_str().and_then(|bind| bind.parse().ok()).expect("an address"));
        Self { name: name.to_owned(), edge, web, peer, ops, config, process: None }
    }

    /// Returns true if `/readyz` returns 200.
    pub fn is_ready(&self) -> bool {
        http_get(self.ops, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
    }
}

impl Deployment {
    /// Writes the configuration of broker `b<number>`, which is not yet part of a cluster.
    pub fn add_broker(&mut self, number: usize) {
        let [edge, web, peer, ops] = free_ports();
        let name = format!("b{number}");
        let config = self.path(&format!("{name}.toml"));
        let (data, preset) = (self.path(&name), &self.preset);
        let toml = format!(
            "data_dir = {data:?}\nname = \"{name}\"\nregion = \"here\"\nhost = \"{name}.brokers.test\"\npreset = \"{preset}\"\n\
             edge = {{ bind = \"{edge}\" }}\nweb = {{ bind = \"{web}\" }}\npeer = {{ bind = \"{peer}\" }}\nops = {{ bind = \"{ops}\" }}\n"
        );
        std::fs::write(&config, toml).expect("a broker's configuration");
        self.brokers.push(Broker { name, edge, web, peer, ops, config, process: None });
    }

    /// Joins a broker to the cluster through the first one, without starting it. Returns what `cluster join` prints.
    pub fn join_broker(&self, number: usize) -> serde_json::Value {
        let key = self.json(&["key", "create", "--kind", "broker", "--name", "join", "--uses", "1", "--json"]);
        let secret = key["secret"].as_str().expect("a join token");
        let (config, via) = (text(&self.brokers[number].config), self.brokers[0].web.to_string());
        self.json(&["cluster", "join", "--config", config, "--token", secret, "--via", &via, "--json"])
    }

    /// Starts the first broker for the first time, or again if that was interrupted; returns the owner's token.
    pub fn start_first(&mut self) -> String {
        let mut process = self.launch(&self.bin, 0, Stdio::piped());
        let mut lines = BufReader::new(process.stdout.take().expect("piped")).lines();
        self.brokers[0].process = Some(process);
        let token = lines
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| line.split_whitespace().find(|word| word.starts_with("svt_")).map(str::to_owned))
            .expect("the first start prints the owner's token");
        std::thread::spawn(move || lines.for_each(drop));
        self.wait_ready(0);
        token
    }

    /// Starts or restarts a broker, and waits until it is ready.
    pub fn start_broker(&mut self, number: usize) {
        self.spawn_broker(number);
        self.wait_ready(number);
    }

    /// Starts a broker's process.
    pub fn spawn_broker(&mut self, number: usize) {
        self.spawn_broker_of(&self.bin.clone(), number);
    }

    /// The same, with the binary of another build.
    pub fn spawn_broker_of(&mut self, bin: &Path, number: usize) {
        self.brokers[number].process = Some(self.launch(bin, number, Stdio::null()));
    }

    /// Sends SIGKILL to a broker, if it is running.
    pub fn kill_broker(&mut self, number: usize) {
        self.brokers[number].process = None;
    }

    /// Sends SIGTERM to a broker, which then shuts down gracefully.
    pub fn ask_broker_to_stop(&mut self, number: usize) {
        self.signal_broker(number, Signal::TERM);
    }

    /// Waits until a broker that was asked to stop has exited successfully.
    pub fn wait_stopped(&mut self, number: usize) {
        let status = self.brokers[number].process.take().expect("the broker runs").wait_ended();
        assert!(status.success(), "{status}");
    }

    /// Sends a signal to a running broker.
    pub fn signal_broker(&self, number: usize, signal: Signal) {
        self.running_broker(number).signal(signal);
    }

    /// Waits until a broker's `/readyz` returns 200.
    pub fn wait_ready(&self, number: usize) {
        wait("the broker to be ready", || self.brokers[number].is_ready());
    }

    /// Returns the log of a broker.
    pub fn log_of(&self, number: usize) -> String {
        std::fs::read_to_string(self.log_path(&self.brokers[number].name)).expect("a log file")
    }

    /// Returns the process ID of a running broker.
    pub fn broker_pid(&self, number: usize) -> u32 {
        self.running_broker(number).id()
    }

    /// Waits for a leader, and returns its number.
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            let status = self.json(&["cluster", "status", "--json"]);
            self.brokers.iter().position(|broker| status["leader_name"] == broker.name)
        })
    }

    fn launch(&self, bin: &Path, number: usize, stdout: Stdio) -> Process {
        let broker = &self.brokers[number];
        let mut command = self.command_of(bin, &["broker", "--config", text(&broker.config)]);
        Process::spawn(command.stdout(stdout).stderr(self.append_to_log(&broker.name)))
    }

    fn running_broker(&self, number: usize) -> &Process {
        self.brokers[number].process.as_ref().expect("the broker runs")
    }
}
