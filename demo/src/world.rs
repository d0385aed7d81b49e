//! The demo's world: brokers in three regions, connectors next to applications, users, a workload, a log receiver, and
//! the links between them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use selvedge_launcher::{BrokerConfig, Cli, Process};
use selvedge_proto::identity::Pin;

use super::apps::{self, Apps};
use super::geography::Region;
use super::home::Home;
use super::identity::Identity;
use super::link::Link;
use super::ports::Ports;
use super::provision::client_arguments;
use super::receiver::Receiver;
use super::web::Caller;

/// Base of the usual ports; each broker adds its number, counted from 1.
const EDGE_PORT: u16 = 7_100;
const WEB_PORT: u16 = 7_200;
const PEER_PORT: u16 = 7_300;
const OPS_PORT: u16 = 7_400;
/// First port of the links.
const LINK_PORT: u16 = 7_501;
/// Port of the log receiver.
const RECEIVER_PORT: u16 = 7_601;
/// Port of the identity provider.
const IDENTITY_PORT: u16 = 7_701;
/// The trust domain of the demo's organisation.
pub const TRUST_DOMAIN: &str = "demo.test";

/// A user in the group `sales`.
pub const ALLOWED: &str = "allowed@demo.test";
/// A user without a group.
pub const DENIED: &str = "denied@demo.test";
/// A user in the group `sales` who is disabled while connected.
pub const LEAVER: &str = "leaver@demo.test";
/// A user in the group `sales` who works in Singapore.
pub const REMOTE: &str = "remote@demo.test";
/// A user in the group `sales` whose account is temporary.
pub const TEMP: &str = "temp@demo.test";
/// A user in the group `support`, which may use only the office.
pub const SUPPORT: &str = "support@demo.test";
/// A user in the group `operators`, whose members administer the cluster.
pub const OPERATOR: &str = "operator@demo.test";
/// Every user, with the display name.
pub const USERS: [(&str, &str); 7] = [
    (OPERATOR, "Operator"),
    (ALLOWED, "Alma Allowed"),
    (DENIED, "Denis Denied"),
    (LEAVER, "Lea Leaver"),
    (REMOTE, "Remote worker"),
    (TEMP, "Temporary worker"),
    (SUPPORT, "Support"),
];
/// The group to which a policy gives access.
pub const SALES: &str = "sales";
/// The group of administrators.
pub const OPERATORS: &str = "operators";
/// Every group, with its members.
pub const GROUPS: [(&str, &[&str]); 3] =
    [(SALES, &[ALLOWED, LEAVER, REMOTE, TEMP]), ("support", &[SUPPORT]), (OPERATORS, &[OPERATOR])];
/// The workload.
pub const BILLING: &str = "billing";

const OFFICE: [&str; 4] = [apps::CRM.0, apps::CHAT.0, apps::TICKETS.0, apps::WIKI.0];

/// Name, region and applications of each connector, and its extra delay in milliseconds to the broker of its region, so
/// that one connector is the best.
pub const CONNECTORS: [(&str, Region, &[&str], u64); 4] = [
    ("frankfurt-1", Region::Frankfurt, &OFFICE, 0),
    ("frankfurt-2", Region::Frankfurt, &OFFICE, 4),
    ("virginia-1", Region::Virginia, &OFFICE, 0),
    ("singapore-1", Region::Singapore, &[apps::LEDGER.0], 0),
];

/// A broker.
pub struct Broker {
    pub region: Region,
    pub edge: SocketAddr,
    pub web: SocketAddr,
    pub ops: SocketAddr,
    pub dir: PathBuf,
    pub config: PathBuf,
    pub process: Process,
}

/// A connector.
pub struct Connector {
    pub name: String,
    pub region: Region,
    pub process: Process,
    pub links: [Link; 3],
}

/// An enrolled client: a user's device or an instance of the workload, with its own links to every broker.
pub struct Seat {
    pub name: String,
    pub state: PathBuf,
    pub links: [Link; 3],
    /// Address of the link to each broker, by the broker's advertised address.
    pub via: BTreeMap<String, String>,
}

/// The complete deployment.
pub struct World {
    pub cli: Cli,
    pub brokers: [Broker; 3],
    pub connectors: Vec<Connector>,
    pub seats: BTreeMap<String, Seat>,
    pub apps: Apps,
    pub receiver: Receiver,
    pub identity: Identity,
    pub directory: Caller,
    pub administrator: Caller,
    /// Pin of the cluster's issuer.
    pub pin: Pin,
    /// SCIM ID of each user and group, by name.
    pub users: BTreeMap<&'static str, String>,
    pub ports: Ports,
    /// Links between brokers, as (from, to, link).
    peer_links: Vec<(Region, Region, Link)>,
    dir: PathBuf,
}

impl World {
    /// Builds the deployment and reports progress through `say`. Each seat is (name, owner, region).
    pub async fn build(home: &Home, seats: &[(&str, &str, Region)], say: &dyn Fn(&str)) -> anyhow::Result<Self> {
        let dir = home.dir().to_owned();
        let mut ports = Ports::default();
        for sub in ["logs", "brokers", "connectors", "clients", "policy"] {
            std::fs::create_dir_all(dir.join(sub))?;
        }
        let apps = Apps::start().await.context("cannot start the applications")?;
        let receiver = Receiver::start(ports.listen(RECEIVER_PORT).await?, &dir.join("received.log")).await?;
        let identity = Identity::start(ports.listen(IDENTITY_PORT).await?, &USERS)?;
        let cli = Cli::new(dir.join("context"));

        let mut addresses = Vec::new();
        for (place, region) in (1..).zip(Region::ALL) {
            let mut reserve = [SocketAddr::from(([0; 4], 0)); 4];
            for (address, base) in reserve.iter_mut().zip([EDGE_PORT, WEB_PORT, PEER_PORT, OPS_PORT]) {
                *address = ports.reserve(base + place).await?;
            }
            addresses.push((region, reserve));
        }
        let mut next_link = LINK_PORT;
        let mut peer_links = Vec::new();
        for (from, _) in &addresses {
            for (to, [_, _, peer, _]) in addresses.iter().filter(|(to, _)| to != from) {
                let link = Link::start(ports.listen(next_link).await?, *peer, from.delay_to(*to))?;
                next_link += 1;
                peer_links.push((*from, *to, link));
            }
        }
        let brokers = addresses
            .iter()
            .map(|(region, [edge, web, peer, ops])| {
                let via = peer_links.iter().filter(|(from, _, _)| from == region).map(|(_, to, link)| {
                    let (_, [_, _, peer, _]) = addresses[to.index()];
                    (peer, link.address())
                });
                broker(&cli, &dir, *region, [*edge, *web, *peer, *ops], via)
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        let brokers: [Broker; 3] = brokers.try_into().map_err(|_| anyhow::anyhow!("there are three regions"))?;

        // Placeholders until the cluster exists.
        let pin = Pin::from([0; 32]);
        let nobody = Caller::new(pin, String::new())?;
        let mut world = Self {
            cli,
            brokers,
            connectors: Vec::new(),
            seats: BTreeMap::new(),
            apps,
            receiver,
            identity,
            directory: nobody.clone(),
            administrator: nobody,
            pin,
            users: BTreeMap::new(),
            ports,
            peer_links,
            dir,
        };
        world.provision(seats, &mut next_link, say).await?;
        Ok(world)
    }

    /// Returns the broker of a region.
    pub fn broker(&mut self, region: Region) -> &mut Broker {
        &mut self.brokers[region.index()]
    }

    /// Returns a seat by name.
    pub fn seat(&self, name: &str) -> anyhow::Result<&Seat> {
        self.seats.get(name).with_context(|| format!("client `{name}` not found"))
    }

    /// Cuts or restores a broker's links to the other brokers. Its clients and connectors stay connected.
    pub fn set_partition(&self, region: Region, cut: bool) {
        for (from, to, link) in &self.peer_links {
            if *from == region || *to == region {
                link.set_cut(cut);
            }
        }
    }

    /// Cuts or restores the links between two brokers.
    pub fn set_apart(&self, regions: [Region; 2], cut: bool) {
        let between = self.peer_links.iter().filter(|(from, to, _)| regions.contains(from) && regions.contains(to));
        between.for_each(|(_, _, link)| link.set_cut(cut));
    }

    /// Returns the regions whose broker is cut off from the others.
    pub fn partitioned(&self) -> Vec<Region> {
        let alone = |region: &Region| {
            self.peer_links
                .iter()
                .filter(|(from, to, _)| from == region || to == region)
                .all(|(_, _, link)| link.is_cut())
        };
        Region::ALL.into_iter().filter(alone).collect()
    }

    /// Returns the process of a broker or connector by name.
    pub fn process(&mut self, name: &str) -> Option<&mut Process> {
        let brokers = self.brokers.iter_mut().map(|broker| &mut broker.process);
        let connectors = self.connectors.iter_mut().map(|connector| &mut connector.process);
        brokers.chain(connectors).find(|process| process.name() == name)
    }

    /// Returns the names of the brokers, the connectors and the receiver.
    pub fn names(&self) -> Vec<String> {
        let brokers = self.brokers.iter().map(|broker| broker.region.name().to_owned());
        brokers
            .chain(self.connectors.iter().map(|connector| connector.name.clone()))
            .chain(["receiver".to_owned()])
            .collect()
    }

    /// Returns the directory of this run.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the file that policy requires on every device.
    pub fn agent(&self) -> PathBuf {
        self.dir.join("security-agent")
    }

    /// Prepares a client process that forwards a local port to an application for a seat.
    pub fn connect(&self, seat: &str, target: (&str, u16), listen: SocketAddr) -> anyhow::Result<Process> {
        let seat = self.seat(seat)?;
        let mut arguments = client_arguments(seat, "connect");
        arguments.push(format!("{}:{}", target.0, target.1).into());
        arguments.extend(["--listen".into(), listen.to_string().into()]);
        let log = self.dir.join("logs").join(format!("client-{}-{}.log", seat.name, target.0));
        Ok(self.cli.process(&format!("client {}", seat.name), arguments, log))
    }

    /// Starts a broker and waits until it is ready.
    pub async fn start_broker(&mut self, region: Region) -> anyhow::Result<()> {
        let broker = self.broker(region);
        broker.process.start()?;
        broker.process.wait_ready(broker.ops).await
    }

    /// Kills every process. The directory remains.
    pub async fn end(&mut self) {
        for connector in &mut self.connectors {
            let _ = connector.process.kill().await;
        }
        for broker in &mut self.brokers {
            let _ = broker.process.kill().await;
        }
        self.receiver.stop().await;
    }
}

fn broker(
    cli: &Cli,
    dir: &Path,
    region: Region,
    [edge, web, peer, ops]: [SocketAddr; 4],
    via: impl Iterator<Item = (SocketAddr, SocketAddr)>,
) -> anyhow::Result<Broker> {
    let name = region.name();
    let data = dir.join("brokers").join(name);
    let mut extra = "login = { private_providers = true }\n\n[peer_via]\n".to_owned();
    for (peer, link) in via {
        writeln!(extra, "\"{peer}\" = \"{link}\"")?;
    }
    let config = dir.join("brokers").join(format!("{name}.toml"));
    let listeners = [edge, web, peer, ops];
    let domain = "brokers.demo.test";
    BrokerConfig { name, region: name, domain, preset: "wan", data_dir: &data, listeners, extra: &extra }
        .write(&config)?;
    let process = cli.broker(name, &config, &dir.join("logs").join(format!("{name}.log")));
    Ok(Broker { region, edge, web, ops, dir: data, config, process })
}
