//! The deployment of a run: real processes on machines of their own.

pub(crate) mod api;
mod clock;
mod descriptor_store;
mod disk;
mod network;
pub(crate) mod object_store;
mod openssh;
mod provision;
mod recovery;
mod rule;
mod syncs;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_demo::receiver::Receiver;
use selvedge_launcher::{Cli, Process};
use tokio::sync::Mutex;

pub(crate) use clock::libfaketime;
pub(crate) use network::Network;
pub(crate) use openssh::OpenSsh;
pub(crate) use provision::{Directory, GREEDY_CLIENTS, RECEIVER, REVOKED, user_name};
pub(crate) use recovery::Epoch;
pub(crate) use rule::Rule;

use crate::plan::{Deployment, Kind, Machines};
use crate::sandbox::{Isolation, Job};
use descriptor_store::DescriptorStore;
use disk::Disk;
use syncs::Syncs;

/// The ports, which are the same on every machine.
pub(crate) mod port {
    pub(crate) const EDGE: u16 = 17_100;
    pub(crate) const WEB: u16 = 17_200;
    pub(crate) const PEER: u16 = 17_300;
    pub(crate) const OPS: u16 = 17_400;
    pub(crate) const RECEIVER: u16 = 17_600;
    /// The SOCKS proxy of a laptop's user; those of its leaver and of any greedy clients follow.
    pub(crate) const PROXY: u16 = 17_700;
}

pub(crate) struct Lab {
    pub(crate) deployment: Deployment,
    pub(crate) network: Network,
    pub(crate) cli: Cli,
    /// By machine.
    pub(crate) services: Vec<Mutex<Service>>,
    /// By broker.
    pub(crate) disks: Vec<Disk>,
    pub(crate) syncs: Syncs,
    pub(crate) receiver: Mutex<Receiver>,
    dir: PathBuf,
    logs: PathBuf,
}

/// What runs on a machine.
#[derive(Default)]
pub(crate) struct Service {
    /// A laptop has one client for each user.
    pub(crate) processes: Vec<Process>,
    /// True while they are to be restarted if they end, as systemd would.
    pub(crate) is_wanted: bool,
    /// The earlier build that they run.
    pub(crate) released: Option<PathBuf>,
    /// Only connectors have one.
    store: Option<Arc<DescriptorStore>>,
}

impl Service {
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        self.is_wanted = true;
        let mut stored = self.store.as_deref().map(DescriptorStore::take).transpose()?.flatten();
        self.processes.iter_mut().try_for_each(|process| {
            process.set_program(self.released.as_deref());
            process.start_with(stored.take())
        })
    }

    pub(crate) async fn kill(&mut self) -> anyhow::Result<()> {
        self.is_wanted = false;
        for process in &mut self.processes {
            process.kill().await?;
        }
        Ok(())
    }

    /// Returns true if a restart passes its sessions on.
    pub(crate) fn hands_over(&self) -> bool {
        self.store.is_some()
    }
}

impl Lab {
    /// Makes the machines, with nothing on them yet.
    pub(crate) async fn build(
        job: &Job,
        deployment: Deployment,
        released: &Machines,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let network = Network::start(&deployment, job.isolation).await?;
        let (mut services, mut disks) = (Vec::new(), Vec::new());
        for (at, machine) in deployment.machines.iter().enumerate() {
            let home = dir.join(&machine.name);
            std::fs::create_dir(&home)?;
            if machine.kind == Kind::Broker {
                disks.push(Disk::create(&home, job.isolation == Isolation::Namespaces).await?);
            }
            let released = job.released.clone().filter(|_| released.contains(&at));
            services.push(Mutex::new(Service { released, ..Service::default() }));
        }
        let listener = network.listen(deployment.receiver(), network.address(deployment.receiver(), port::RECEIVER))?;
        let receiver = Mutex::new(Receiver::start(listener, &job.logs.join("received.jsonl")).await?);
        let cli = Cli::new(dir.join("operator"));
        Ok(Self {
            deployment,
            network,
            cli,
            services,
            disks,
            syncs: Syncs::default(),
            receiver,
            dir: dir.to_owned(),
            logs: job.logs.clone(),
        })
    }

    pub(crate) fn web(&self, broker: usize) -> std::net::SocketAddr {
        self.network.address(broker, port::WEB)
    }

    /// Begins with the name of the run's directory, by which the sandbox finds it.
    pub(crate) fn cgroup_name(&self, machine: usize) -> anyhow::Result<String> {
        Ok(format!("{}-{machine}", self.dir.file_name().context("the run's directory has no name")?.display()))
    }

    pub(crate) async fn is_ready(&self, broker: usize) -> bool {
        selvedge_proto::http_client::is_ready(self.network.address(broker, port::OPS), Duration::from_secs(1)).await
    }

    /// Returns true if a broker holds its lease within a time.
    pub(crate) async fn becomes_ready(&self, broker: usize, within: Duration) -> bool {
        let ready = async {
            while !self.is_ready(broker).await {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(within, ready).await.is_ok()
    }
}
