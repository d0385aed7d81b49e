//! The gateway: carries the connections of workloads that run none of our software.
//!
//! The site routes the pool's addresses here, and perhaps everything else. Firewall rules hand those packets to this
//! process, which identifies the workload by its source address and asks a broker about each connection.
//!
//! **Invariant:** no packet is routed. What arrives ends in a socket of this process, or nowhere.
//! **Invariant:** except for DNS questions, no byte of a workload leaves before a broker has permitted its connection.

mod carry;
mod config;
mod metric_names;
mod name_server;
mod pair;
mod role;
mod rules;
mod server_name;
mod sockets;
mod tcp;
mod udp;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use selvedge_client::dns::Names;
use selvedge_client::{self as client, Client};
use selvedge_link::enrol::EnrolKind;
use selvedge_link::places::Places;
use selvedge_link::service::{self, Service};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use config::Config;
pub use rules::restore;

use crate::metric_names::GATEWAY_LIMITS;
use name_server::Seen;
use rules::Rules;
use sockets::Capture;

/// How often to check that nobody has removed the firewall rules.
const RULES_INTERVAL: Duration = Duration::from_secs(5);

/// Why a gateway cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// The health port cannot be opened.
    #[error(transparent)]
    Health(#[from] service::ListenError),
    /// The identity cannot be used.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The machine cannot be set up.
    #[error("{0}")]
    Machine(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Machine(error.to_string())
    }
}

/// What all connections share.
struct Gateway {
    config: watch::Sender<Arc<Config>>,
    client: Client,
    names: Names,
    seen: Seen,
    connections: Places,
    questions: Places,
    has_rules: AtomicBool,
    /// Cancelled once the site should use the other gateway.
    drain: CancellationToken,
}

/// Runs a gateway until its signals end it.
///
/// **Errors**: only for problems found before it starts; after that it retries indefinitely.
pub async fn run(service: Service) -> Result<(), Error> {
    let config = Config::load(&service.file)?;
    let (connections, questions) = (Capture::open()?, Capture::open()?);
    let (ports, to_install) = ([&connections, &questions].map(Capture::ports), config.clone());
    let options = client::Options { state_dir: config.state.clone(), via: config.via.clone() };
    let client = Client::start_as(EnrolKind::Gateway, options).await?;
    let health = service::listen(Some(config.health)).await?;
    let rules = spawn_blocking(move || Rules::install(&to_install, ports)).await.map_err(io::Error::other)??;
    let rules = Arc::new(rules);
    let gateway = Arc::new(Gateway {
        names: Names::new(config.pool),
        seen: Seen::default(),
        connections: Places::new(
            GATEWAY_LIMITS,
            "connections",
            config.connections_max,
            config.connections_per_address_max,
        ),
        questions: Places::new(
            GATEWAY_LIMITS,
            "questions",
            name_server::QUESTIONS_MAX,
            name_server::QUESTIONS_PER_ADDRESS_MAX,
        ),
        has_rules: AtomicBool::new(true),
        drain: service.signals.drain.clone(),
        client,
        config: watch::Sender::new(Arc::new(config.clone())),
    });
    info!(interfaces = config.interfaces.join(" "), pool = %config.pool, "gateway started");
    let mut tasks = JoinSet::new();
    tasks.spawn(tcp::serve(gateway.clone(), connections.tcp));
    tasks.spawn(udp::serve(gateway.clone(), connections.udp));
    tasks.spawn(name_server::serve_streams(gateway.clone(), questions.tcp));
    tasks.spawn(name_server::serve_datagrams(gateway.clone(), questions.udp));
    tasks.spawn(pair::watch(gateway.clone()));
    tokio::select! {
        () = gateway.keep(&rules) => {}
        () = service.run(&gateway, health) => {}
    }
    tasks.shutdown().await;
    gateway.client.stop().await;
    spawn_blocking(move || rules.remove()).await.map_err(io::Error::other)??;
    info!("gateway stopped");
    Ok(())
}

impl Gateway {
    fn config(&self) -> Arc<Config> {
        self.config.borrow().clone()
    }

    /// The name servers for names that are not private.
    fn name_servers(&self) -> Vec<SocketAddr> {
        let config = self.config();
        if config.name_servers.is_empty() { self.seen.machine_servers() } else { config.name_servers.clone() }
    }

    /// Puts the rules back whenever somebody has removed them, as reloading a firewall does.
    async fn keep(&self, rules: &Arc<Rules>) {
        loop {
            sleep(RULES_INTERVAL).await;
            let rules = rules.clone();
            let kept = spawn_blocking(move || rules.keep()).await.map_err(io::Error::other).flatten();
            let kept = kept.inspect_err(|error| warn!(%error, "cannot put the firewall rules back"));
            self.has_rules.store(kept.is_ok(), Ordering::Relaxed);
        }
    }
}
