//! The gateway: carries the connections of workloads that run none of our software.
//!
//! The site routes the pool's addresses here, and perhaps everything else. Firewall rules hand those packets to this
//! process, which identifies the workload by its source address and asks a broker about each connection.
//!
//! **Invariant:** no packet is routed. What arrives ends in a socket of this process, or nowhere.
//! **Invariant:** except for DNS questions, no byte of a workload leaves before a broker has permitted its connection.

mod carry;
mod config;
mod fallback;
mod forwarded;
mod handshake;
mod icmp;
mod metric_names;
mod name_server;
mod packet_log;
mod pair;
mod passage;
mod role;
mod rules;
mod sockets;
mod table;
mod tcp;
mod udp;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::enrol::EnrolKind;
use selvedge_link::places::Places;
use selvedge_link::service::{self, Service};
use selvedge_proto::jobs::{Job, Jobs};
use selvedge_session::Client;
use selvedge_session::dns::Names;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::metric_names::GATEWAY_LIMITS;
pub use config::Config;
use forwarded::Forwarded;
use handshake::Handshakes;
use passage::Passage;
use rules::Rules;
pub use rules::restore;
use selvedge_link::block_list::BlockLists;
use selvedge_session::dns::Seen;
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
    Client(#[from] selvedge_session::Error),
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
    forwarded: Forwarded,
    block_lists: Arc<BlockLists>,
    connections: Places,
    questions: Places,
    held: tcp::Held,
    icmp: icmp::Sender,
    /// Why the packets of workloads do not get here.
    obstacle: Mutex<Option<String>>,
    /// Cancelled once the site should use the other gateway.
    drain: CancellationToken,
}

/// Runs a gateway until its signals end it.
///
/// **Errors**: only for problems found before it starts; after that it retries indefinitely.
pub async fn run(service: Service) -> Result<(), Error> {
    let config = Config::load(&service.file)?;
    let open = |loopback| Ok::<_, Error>([Capture::open(loopback)?, Capture::open(loopback)?]);
    let mut captures = vec![open(Ipv4Addr::LOCALHOST.into())?];
    // Fails if the machine has no IPv6.
    captures.extend(open(Ipv6Addr::LOCALHOST.into()).ok());
    let options = selvedge_session::Options { state_dir: config.state.clone(), via: config.via.clone() };
    let client = Client::start_as(EnrolKind::Gateway, options).await?;
    let block_lists = BlockLists::open(&config.state, &config.block_lists).map_err(Error::Config)?;
    let health = service::listen(Some(config.health)).await?;
    let handshakes = Handshakes::open().inspect_err(|error| {
        warn!(%error, "cannot hold SYNs (the kernel needs nfnetlink_log): connections to unreachable servers are \
            accepted, then reset");
    });
    let families = captures.iter().map(|both| both.each_ref().map(Capture::ports)).collect();
    let (sockets, to_install) = (table::Sockets { families, holds: handshakes.is_ok() }, config.clone());
    let rules = spawn_blocking(move || Rules::install(&to_install, &sockets)).await.map_err(io::Error::other)??;
    let rules = Arc::new(rules);
    let gateway = Arc::new(Gateway {
        names: Names::new(config.pool),
        seen: Seen::default(),
        forwarded: Forwarded::default(),
        block_lists,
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
        held: tcp::Held::default(),
        icmp: icmp::Sender::open(),
        obstacle: Mutex::new(Some("checking the firewall".to_owned())),
        drain: service.signals.drain.clone(),
        client,
        config: watch::Sender::new(Arc::new(config.clone())),
    });
    info!(interfaces = config.interfaces.join(" "), pool = %config.pool, "gateway started");
    let jobs = Jobs::of_service(&CancellationToken::new());
    for [connections, questions] in captures {
        jobs.start(Job::vital("tcp", tcp::serve(gateway.clone(), connections.tcp)));
        jobs.start(Job::vital("udp", udp::serve(gateway.clone(), connections.udp)));
        jobs.start(Job::vital("dns-tcp", name_server::serve_streams(gateway.clone(), questions.tcp)));
        jobs.start(Job::vital("dns-udp", name_server::serve_datagrams(gateway.clone(), questions.udp)));
    }
    if let Ok(handshakes) = handshakes {
        jobs.start(Job::vital("icmp", icmp::serve(gateway.clone())));
        jobs.start(Job::vital("tcp-handshakes", tcp::serve_held(gateway.clone(), Arc::new(handshakes))));
    }
    let (configured, client) = (gateway.clone(), gateway.client.clone());
    let paths = move || configured.config().block_lists.clone();
    let lists = gateway.block_lists.clone().follow(paths, move |trouble| client.set_block_list_trouble(trouble));
    jobs.start(Job::vital("block-lists", lists));
    jobs.start(Job::vital("pair", pair::watch(gateway.clone())));
    tokio::select! {
        () = gateway.keep(&rules) => {}
        () = service.run(&gateway, health) => {}
    }
    // Before the tasks drop their sessions, so that the records say why these end.
    gateway.client.end_direct().await;
    gateway.client.stop().await;
    jobs.shut_down().await;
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
        if config.name_servers.is_empty() { self.forwarded.machine_servers() } else { config.name_servers.clone() }
    }

    /// Puts the rules back whenever somebody has removed them, as reloading a firewall does, and checks that packets get through.
    async fn keep(&self, rules: &Arc<Rules>) {
        let passage = Arc::new(Mutex::new(Passage::default()));
        loop {
            let (rules, passage, config) = (rules.clone(), passage.clone(), self.config());
            let check = move || {
                if rules.keep()? {
                    passage.lock().reset();
                }
                passage.lock().check(&config)
            };
            let checked = spawn_blocking(check).await.map_err(io::Error::other).flatten();
            let obstacle = checked.unwrap_or_else(|error| Some(format!("the firewall rules are missing: {error}")));
            if *self.obstacle.lock() != obstacle {
                obstacle.iter().for_each(|obstacle| warn!("{obstacle}"));
                self.client.set_trouble(obstacle.clone());
                *self.obstacle.lock() = obstacle;
            }
            sleep(RULES_INTERVAL).await;
        }
    }
}
