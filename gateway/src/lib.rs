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
use selvedge_link::health;
use selvedge_link::places::Places;
use selvedge_link::service::Signals;
use tokio::net::TcpListener;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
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
/// Shortest drain: routes need this long to move to the other gateway.
const DRAIN_MIN: Duration = Duration::from_secs(3);

/// Why a gateway cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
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
    config: Config,
    client: Client,
    names: Names,
    seen: Seen,
    connections: Places,
    questions: Places,
    has_rules: AtomicBool,
    /// Cancelled once the site should use the other gateway.
    drain: CancellationToken,
}

/// Runs a gateway until `signals` end it. `metrics` renders them for Prometheus.
///
/// **Errors**: only for problems found before it starts; after that it retries indefinitely.
pub async fn run(config: Config, signals: Signals, metrics: fn() -> String) -> Result<(), Error> {
    let (connections, questions) = (Capture::open()?, Capture::open()?);
    let (ports, to_install) = ([&connections, &questions].map(Capture::ports), config.clone());
    let options = client::Options { state_dir: config.state.clone(), via: config.via.clone() };
    let client = Client::start_as(EnrolKind::Gateway, options).await?;
    let health = TcpListener::bind(config.health).await;
    let health = health.map_err(|error| Error::Machine(format!("cannot listen on `{}`: {error}", config.health)))?;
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
        drain: signals.drain.clone(),
        client,
        config,
    });
    info!(interfaces = gateway.config.interfaces.join(" "), pool = %gateway.config.pool, "gateway started");
    let mut tasks = JoinSet::new();
    tasks.spawn(tcp::serve(gateway.clone(), connections.tcp));
    tasks.spawn(udp::serve(gateway.clone(), connections.udp));
    tasks.spawn(name_server::serve_streams(gateway.clone(), questions.tcp));
    tasks.spawn(name_server::serve_datagrams(gateway.clone(), questions.udp));
    let watched = gateway.clone();
    tasks.spawn(health::serve(health, move || watched.trouble(), GATEWAY_LIMITS, metrics));
    tasks.spawn(pair::watch(gateway.clone()));
    tokio::select! {
        () = gateway.keep(&rules) => {}
        () = gateway.drained() => {}
        () = signals.stop.cancelled() => {}
    }
    tasks.shutdown().await;
    gateway.client.stop().await;
    spawn_blocking(move || rules.remove()).await.map_err(io::Error::other)??;
    info!("gateway stopped");
    Ok(())
}

impl Gateway {
    /// Why the site should not send its traffic here; none if it can.
    fn trouble(&self) -> Option<String> {
        if self.drain.is_cancelled() {
            return Some("draining".to_owned());
        }
        if !self.has_rules.load(Ordering::Relaxed) {
            return Some("the firewall rules are missing".to_owned());
        }
        self.client.is_attached().err().map(|error| error.to_string())
    }

    /// The name servers for names that are not private.
    fn name_servers(&self) -> Vec<SocketAddr> {
        if self.config.name_servers.is_empty() { self.seen.machine_servers() } else { self.config.name_servers.clone() }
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

    /// Waits for the drain, then until all connections have ended or their time is over. New ones are still carried.
    async fn drained(&self) {
        self.drain.cancelled().await;
        info!(connections = self.connections.taken(), within = ?self.config.drain, "draining");
        let emptied = async {
            sleep(DRAIN_MIN).await;
            while self.connections.taken() > 0 {
                sleep(Duration::from_millis(100)).await;
            }
        };
        if timeout(self.config.drain, emptied).await.is_err() {
            info!(connections = self.connections.taken(), "`drain_ms` is over: cutting the remaining connections");
        }
    }
}
