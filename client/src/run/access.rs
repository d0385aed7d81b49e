//! What the connections of one command share: which targets are private, and when access ends.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use selvedge_proto::control::Zones;
use selvedge_types::name::Host;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::messages::Messages;
use crate::os::{self, Launcher};
use crate::up::machine::Network;
use crate::up::routes::{Lifelines, Routes};
use crate::{Client, Report, Scope, Status};

/// How often to look for changes of the permitted networks and of the machine's own.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long an application may take to close its side after the command has ended and all its data was delivered.
const LINGER: Duration = Duration::from_secs(2);

/// The access of one command.
pub(crate) struct Access {
    pub(crate) client: Client,
    pub(super) launcher: Launcher,
    /// The networks that are reached through brokers.
    pub(crate) routed: Arc<ArcSwap<Vec<IpNet>>>,
    /// The network that the machine is on.
    pub(crate) network: Arc<ArcSwap<Network>>,
    /// Cancelled when the command has ended.
    pub(crate) ended: CancellationToken,
    /// Everything that may still have data of the command to deliver.
    pub(crate) connections: TaskTracker,
    messages: Messages,
}

impl Access {
    /// Finds the routed networks, and keeps them current in one of `tasks`.
    pub(super) async fn start(
        client: Client,
        launcher: Launcher,
        known: &Zones,
        except: Vec<IpNet>,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let access = Arc::new(Self {
            client,
            launcher,
            routed: Arc::default(),
            network: Arc::default(),
            ended: CancellationToken::new(),
            connections: TaskTracker::new(),
            messages: Messages::default(),
        });
        let mut lifelines = Lifelines::default();
        access.refresh(known, &mut lifelines, &except).await;
        let own = access.clone();
        tasks.spawn(async move {
            loop {
                sleep(REFRESH_INTERVAL).await;
                if let Some(known) = own.client.status().await.ok().and_then(Status::known) {
                    own.refresh(&known, &mut lifelines, &except).await;
                }
            }
        });
        access
    }

    /// Tells the user, unless that was done already.
    pub(crate) fn report(&self, report: Report) {
        self.messages.report(report);
    }

    /// Returns when the command's connection from `from` to `to` has to be cut: as soon as the command has ended if a
    /// process that it left behind holds the connection, and otherwise a moment after `sent`.
    pub(crate) async fn cut_due(&self, from: SocketAddr, to: SocketAddr, sent: &CancellationToken) {
        self.ended.cancelled().await;
        if !self.launcher.is_open(from, to).await {
            sent.cancelled().await;
            sleep(LINGER).await;
        }
    }

    /// The host to ask brokers for; none if `host` is not private.
    pub(super) async fn private_host(&self, host: &str) -> Option<String> {
        let name = match Host::parse(host) {
            Ok(Host::Name(name)) => name,
            Ok(Host::Address(address)) => {
                return self.routed.load().iter().any(|network| network.contains(&address)).then(|| host.to_owned());
            }
            Err(_) => return None,
        };
        let candidates = match self.client.scope(&name).await {
            Scope::Private => return Some(host.to_owned()),
            Scope::Pass => vec![name],
            Scope::Public if name.contains('.') || name == "localhost" || self.client.is_broker(&name) => Vec::new(),
            Scope::Public => self.client.search_zones().await.iter().map(|zone| format!("{name}.{zone}")).collect(),
        };
        for candidate in candidates {
            match self.client.resolve(&candidate).await {
                Err(error) if self.client.may_pass_on(&candidate, &error).await => {}
                _ => return Some(candidate),
            }
        }
        None
    }

    /// Ends the access, and waits until what the command has sent is delivered.
    pub(super) async fn end(&self) {
        self.ended.cancel();
        self.connections.close();
        self.connections.wait().await;
    }

    async fn refresh(&self, known: &Zones, lifelines: &mut Lifelines, except: &[IpNet]) {
        let Ok(network) = spawn_blocking(os::own_network).await else { return };
        let permitted: Vec<IpNet> = known.networks.iter().filter_map(|text| text.parse().ok()).collect();
        let needed = if permitted.is_empty() { Vec::new() } else { lifelines.refresh(self.client.lifelines()).await };
        let mut routes = Routes::default();
        routes.update(&permitted, &network, &needed, except);
        self.routed.store(Arc::new(routes.networks));
        self.network.store(Arc::new(network));
    }
}
