//! The brokers of a deployment: their configuration files and their processes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, kill_process};
use selvedge_launcher::{BrokerConfig, Process};

use super::Deployment;
use crate::runtime::{block_on, launch};
use crate::{Signal, free_ports, wait, wait_for};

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
        block_on(selvedge_launcher::is_ready(self.ops))
    }
}

impl Deployment {
    /// Writes the configuration of broker `b<number>`, which is not yet part of a cluster.
    pub fn add_broker(&mut self, number: usize) {
        let [edge, web, peer, ops] = free_ports();
        let name = format!("b{number}");
        let config = self.path(&format!("{name}.toml"));
        let file = BrokerConfig {
            name: &name,
            region: "here",
            domain: "brokers.test",
            preset: &self.preset,
            data_dir: &self.path(&name),
            listeners: [edge, web, peer, ops],
            extra: "",
        };
        file.write(&config).expect("a broker's configuration");
        self.brokers.push(Broker { name, edge, web, peer, ops, config, process: None });
    }

    /// Joins a broker to the cluster through the first one, without starting it. Returns what `cluster join` prints.
    pub fn join_broker(&self, number: usize) -> serde_json::Value {
        let token = launch(self.cli().join_token("broker", "join", ""));
        launch(self.cli().join_cluster(&self.brokers[number].config, &token, self.brokers[0].web))
    }

    /// Starts the first broker for the first time, or again if that was interrupted; returns the owner's token.
    pub fn start_first(&mut self) -> String {
        self.start_broker(0);
        launch(self.running_broker(0).owner_token())
    }

    /// Starts or restarts a broker, and waits until it is ready.
    pub fn start_broker(&mut self, number: usize) {
        self.spawn_broker(number);
        let Broker { process, ops, .. } = &mut self.brokers[number];
        launch(process.as_mut().expect("just started").wait_ready(*ops));
    }

    /// Starts a broker's process.
    pub fn spawn_broker(&mut self, number: usize) {
        self.spawn_broker_of(&self.bin.clone(), number);
    }

    /// The same, with the binary of another build.
    pub fn spawn_broker_of(&mut self, bin: &Path, number: usize) {
        self.kill_broker(number);
        let Broker { name, config, .. } = &self.brokers[number];
        let mut process = self.cli().of_program(Some(bin)).broker(name, config, &self.log_path(name));
        launch(async { process.start() });
        self.brokers[number].process = Some(process);
    }

    /// Sends SIGKILL to a broker, if it is running.
    pub fn kill_broker(&mut self, number: usize) {
        if let Some(mut process) = self.brokers[number].process.take() {
            launch(process.kill());
        }
    }

    /// Sends SIGTERM to a broker, which then shuts down gracefully.
    pub fn ask_broker_to_stop(&mut self, number: usize) {
        self.signal_broker(number, Signal::TERM);
    }

    /// Waits until a broker that was asked to stop has exited successfully.
    pub fn wait_stopped(&mut self, number: usize) {
        let mut process = self.brokers[number].process.take().expect("the broker runs");
        let status = wait_for("the broker to exit", || process.exit_status());
        assert!(status.success(), "{status}");
    }

    /// Sends a signal to a running broker.
    pub fn signal_broker(&self, number: usize, signal: Signal) {
        let pid = Pid::from_raw(self.broker_pid(number).cast_signed()).expect("a process ID");
        kill_process(pid, signal).expect("the broker runs");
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
        self.running_broker(number).id().expect("the broker runs")
    }

    /// The numbers of the brokers that have a process.
    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.brokers.len()).filter(|number| self.brokers[*number].process.is_some())
    }

    fn running_broker(&self, number: usize) -> &Process {
        self.brokers[number].process.as_ref().expect("the broker runs")
    }
}
