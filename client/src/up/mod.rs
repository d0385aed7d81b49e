//! `selvedge client up`: private names work in every program on this machine.
//!
//! Programs ask a name server in this process. It gives permitted names addresses that lead to a TUN device, and
//! forwards all other questions. Connections to those addresses end in a TCP stack in this process, and continue as
//! sessions. So do connections to the networks that the user may reach.
//!
//! **Invariant:** a name that the user may not reach does not exist, and its connections are refused.
//! **Invariant:** only packets from this machine's addresses are taken, even if it routes for others.
//! **Invariant:** without an [`exit`], packets and names of others are left alone, and the machine's configuration is restored.

mod asking;
mod captive;
mod claims;
mod control;
mod datagrams;
mod echoes;
pub mod exit;
pub(crate) mod forwarded;
mod keeper;
pub(crate) mod machine;
pub(crate) mod namespace;
mod operator;
mod peers;
mod pool;
mod resolver_check;
pub(crate) mod routes;
mod tcp;
pub(crate) mod trial;
mod trusted;

use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_proto::op::Message;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use parking_lot::Mutex;
use selvedge_link::worker::on_worker;
use selvedge_proto::cause;
use selvedge_proto::jobs::{self, Job};
use selvedge_session::ip::fragments::Reassembly;
use selvedge_session::ip::packet::{self, Packet, Protocol};
use selvedge_session::ip::stack;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::debug;
use tun_rs::AsyncDevice;

use crate::account::Account;
use crate::dns::Question;
use crate::os::ThisMachine;
use crate::{Client, Error, Profile, Report};
pub use asking::Running;
pub(crate) use asking::ThroughSocket;
use machine::{Machine as _, Network};
pub use operator::entrust;
use peers::Peers;
use pool::{PROBE, Pool};
pub use selvedge_session::Setup;
pub use selvedge_session::dns::parse_pool;
pub use trusted::Trusted;

/// Largest packet. No packet leaves the machine, so large ones cost nothing and carry more.
const MTU: u16 = ThisMachine::MTU;
/// How long a service waits before it tries again to set up the machine.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Packets of one connection that wait to be processed; the kernel sends dropped ones again.
const QUEUED_MAX: usize = 64;
/// Connections at a time; further ones are refused.
const CONNECTIONS_MAX: usize = 4_096;
/// DNS questions at a time; further ones are dropped. This also ends a loop with a name server that asks us in turn.
const QUESTIONS_MAX: usize = 512;

/// The device's address for routed IPv6 networks, on a machine that may have no other.
const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x656c, 0x7665, 0, 0, 0, 0, 1);

/// How to set up the machine.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Keeps this client apart from those of other organisations.
    pub profile: Profile,
    /// Addresses for private names, from [`parse_pool`]; none to take whichever work.
    pub pool: Option<Ipv4Net>,
    /// Networks that are never routed.
    pub except: Vec<IpNet>,
    /// Get all DNS questions, even where the machine could send only those about private names.
    pub all_names: bool,
    /// Interfaces whose forwarded connections are accepted; `local` stands for containers and virtual machines.
    pub forward_from: Vec<String>,
    /// Networks on which applications are reached directly.
    pub trusted: Vec<Trusted>,
    /// The connector group that carries all other traffic.
    pub exit: Option<String>,
    /// With an exit, private addresses are still reached directly.
    pub allow_lan: bool,
}

type Reporter = Arc<dyn Fn(Report) + Send + Sync>;

/// What all connections share.
struct Shared {
    client: Client,
    device: AsyncDevice,
    pool: ArcSwap<Pool>,
    /// The networks that lead to the device besides.
    routed: Arc<ArcSwap<Vec<IpNet>>>,
    /// The network of the cluster's IPv6 addresses, once one is known.
    network_v6: Mutex<Option<Ipv6Net>>,
    /// The network that the machine is on.
    network: Arc<ArcSwap<Network>>,
    setup: ArcSwap<Setup>,
    forwarding: forwarded::Forwarding,
    profile: Profile,
    /// What this profile and the others on the machine claim.
    claims: ArcSwap<claims::Table>,
    captive: captive::Captive,
    exit: Option<exit::Exit>,
    report: Reporter,
    /// Set if the device is in the namespace of a command.
    command: Option<namespace::Command>,
}

/// The cluster of a client that runs as a service, to which the machine's users sign in. Read at each sign-in.
pub(crate) type Cluster = Box<dyn Fn() -> anyhow::Result<Option<selvedge_link::login::Server>> + Send + Sync>;

/// Makes private names work until `shutdown`, and restores the machine's configuration. With a `cluster`, waits for a user to
/// sign in, and keeps trying after errors, which the users' pages show.
///
/// **Errors:** if the machine does not permit that.
pub(crate) async fn up(
    account: &Arc<Account>,
    options: Options,
    cluster: Option<Cluster>,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    if options.profile.has_device() {
        return Err(Error::Machine(format!(
            "`client up{}` is already running on this machine; for another organisation, run `{program} login URL \
             --profile NAME` and `{program} {} --profile NAME`",
            options.profile.flag(),
            crate::os::SECOND_PROFILE_COMMAND,
            program = crate::os::PROGRAM
        )));
    }
    let (is_service, report): (_, Reporter) = (cluster.is_some(), Arc::new(report));
    let host = Arc::new(control::Host::new(account.clone(), cluster));
    let listener = control::listen(&options.profile, &report).await?;
    let serve = |listener| jobs::start(Job::vital("control-socket", control::serve(host.clone(), listener)));
    let _control = listener.map(serve).map(AbortOnDropHandle::new);
    let front = async |client: &Client, stop: CancellationToken| loop {
        let outcome = set_up(client, &host, options.clone(), stop.clone(), report.clone()).await;
        host.shared.store(None);
        match outcome {
            Err(error) if is_service && !stop.is_cancelled() => {
                if host.problem.lock().replace(error.to_string()) != Some(error.to_string()) {
                    report(Report::Trouble(error.to_string()));
                }
                if stop.run_until_cancelled(tokio::time::sleep(RETRY_PAUSE)).await.is_none() {
                    return Ok(());
                }
            }
            outcome => return outcome,
        }
    };
    account.run(&shutdown, front).await
}

fn device_error(error: std::io::Error) -> Error {
    Error::Machine(match error.kind() {
        ErrorKind::PermissionDenied => format!("`client up` has to run as {}", crate::os::ADMINISTRATOR),
        ErrorKind::ResourceBusy => "`client up` is already running on this machine".to_owned(),
        _ => format!("cannot create a network device: {}", cause::describe(&error)),
    })
}

async fn set_up(
    client: &Client,
    host: &control::Host,
    options: Options,
    shutdown: CancellationToken,
    report: Reporter,
) -> Result<(), Error> {
    // Only one process can have the device, so from here on nobody else changes this profile's settings.
    let device = ThisMachine::create_device(&options.profile.device()).map_err(device_error)?;
    match &options.exit {
        Some(_) if client.is_guest() => {
            return Err(Error::Machine(
                "an exit needs the state directory to itself: stop the other client that uses it".to_owned(),
            ));
        }
        Some(group) => client.use_exit(group),
        None if exit::is_blocking() && !exit::unblock(&options.profile)? => {
            return Err(Error::Machine("another profile uses an exit, which takes the whole machine".to_owned()));
        }
        None => {}
    }
    // First of all: what a killed process has left keeps us from finding the brokers by name.
    let machine = restored_machine(&options.profile).await?;
    let pool = Pool::on(&device, Pool::candidates::<ThisMachine>(&options.profile, options.pool)?[0])?;
    let shared = Arc::new(Shared {
        client: client.clone(),
        device,
        pool: ArcSwap::new(pool),
        routed: Arc::default(),
        network_v6: Mutex::default(),
        network: Arc::default(),
        setup: ArcSwap::default(),
        report,
        command: None,
        profile: options.profile.clone(),
        claims: ArcSwap::default(),
        captive: captive::Captive::load(host.account.dir()),
        exit: options.exit.is_some().then(exit::Exit::default),
        forwarding: forwarded::Forwarding::new(options.forward_from.clone()),
    });
    host.shared.store(Some(shared.clone()));
    let (stop, restored) = (shutdown.child_token(), CancellationToken::new());
    let keeping = async {
        let _restored = restored.drop_guard_ref();
        keeper::keep(&shared, machine, options, &stop).await
    };
    // Programs get answers for as long as they ask us.
    let serving = async {
        let _stop = stop.drop_guard_ref();
        let (shared, restored) = (shared.clone(), restored.clone());
        on_worker(async move { restored.run_until_cancelled(shared.serve(None)).await }).await.unwrap_or(Ok(()))
    };
    let (kept, served) = tokio::join!(keeping, serving);
    served.and(kept)
}

/// Restores the machine's configuration after `client up` was killed. Does nothing if nothing is left of it.
///
/// **Errors:** if `client up` is running, or the machine does not permit it.
pub async fn restore(profile: &Profile) -> Result<(), Error> {
    if profile.has_device() {
        return Err(Error::Machine(format!(
            "`client up` is running: stop it with `client down{}`, which also restores the DNS settings",
            profile.flag()
        )));
    }
    restored_machine(profile).await.map(drop)
}

async fn restored_machine(profile: &Profile) -> Result<ThisMachine, Error> {
    let mut machine = machine_of(profile)?;
    machine.share_with(Peers::find(profile).await.servers());
    machine.restore().map_err(|error| Error::Machine(error.to_string()))?;
    Ok(machine)
}

/// **Errors:** if this system cannot run `client up` for the profile.
pub(crate) fn machine_of(profile: &Profile) -> Result<ThisMachine, Error> {
    ThisMachine::of(profile).map_err(|error| Error::Machine(error.to_string()))
}

/// Returns true if no broker can be asked for a session, or none has confirmed the remembered zones yet.
pub(crate) fn is_offline(status: &crate::Status) -> bool {
    status.is_remembered || !status.brokers.iter().any(|broker| broker.usable)
}

/// The machine's network configuration as files for a support request, by name. Blocks.
pub fn describe() -> Vec<(&'static str, String)> {
    ThisMachine::describe()
}

/// The two ends of a connection: the program's, and the one that it connects to.
type Flow = (SocketAddr, SocketAddr);

impl Shared {
    /// Passes each packet to the connection that it belongs to. Drops `unread` once the last packets of a command were read.
    async fn serve(self: &Arc<Self>, mut unread: Option<TaskTrackerToken>) -> Result<(), Error> {
        let connections = Arc::<Mutex<HashMap<Flow, mpsc::Sender<Vec<u8>>>>>::default();
        let (places, datagrams) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), datagrams::Sessions::default());
        let questions = Arc::new(Semaphore::new(QUESTIONS_MAX));
        let mut echoes = echoes::Echoes::default();
        let mut reassembly = Reassembly::default();
        let mut buffer = vec![0; usize::from(MTU)];
        loop {
            let length = tokio::select! {
                biased;
                length = self.device.recv(&mut buffer) => length?,
                () = self.ended(), if unread.is_some() => {
                    datagrams.close();
                    unread = None;
                    continue;
                }
            };
            let Some(bytes) = reassembly.take(&buffer[..length]) else { continue };
            let Some(packet) = Packet::parse(&bytes).filter(|packet| self.is_own(packet.from.ip())) else {
                continue;
            };
            let flow = (packet.from, packet.to);
            match packet.protocol {
                Protocol::Udp(_) if self.is_name_server(packet.to) && self.admit_packet(flow).is_none() => {}
                Protocol::Udp(payload) if self.is_name_server(packet.to) => {
                    let Ok(place) = questions.clone().try_acquire_owned() else {
                        // A burst of questions must not look like a firewall.
                        if let Some(probe) = Question::parse(payload, false).filter(|question| question.name == PROBE.0)
                        {
                            self.send_datagram(flow.1, flow.0, &probe.refusal(PROBE.1)).await;
                        }
                        continue;
                    };
                    let (shared, question) = (self.clone(), payload.to_vec());
                    selvedge_proto::spawn(async move {
                        if let Some(answer) = shared.answer(&question, false).await {
                            shared.send_datagram(flow.1, flow.0, &answer).await;
                        }
                        drop(place);
                    });
                }
                Protocol::Echo => echoes.pass(self, &bytes),
                Protocol::Udp(_) if unread.is_none() && self.has_ended() => {}
                Protocol::Udp(payload) => datagrams.pass(self, flow, payload).await,
                Protocol::Tcp { is_first } => {
                    let known = connections.lock().get(&flow).cloned();
                    if let Some(connection) = known {
                        // If it is full, the kernel sends the packet again.
                        let _ = connection.try_send(bytes.to_vec());
                        continue;
                    }
                    let first = bytes.to_vec();
                    let Some(place) = places.clone().try_acquire_owned().ok().filter(|_| is_first && !self.has_ended())
                    else {
                        stack::answer(&**self, first, flow.1).await?;
                        continue;
                    };
                    let (sender, packets) = mpsc::channel(QUEUED_MAX);
                    connections.lock().insert(flow, sender);
                    let (shared, connections) = (self.clone(), connections.clone());
                    self.spawn(async move {
                        if let Err(error) = tcp::serve(&shared, flow, first, packets).await {
                            debug!(%error, "connection failed");
                        }
                        connections.lock().remove(&flow);
                        drop(place);
                    });
                }
            }
        }
    }

    /// Answers a DNS question; none if it is malformed.
    async fn answer(&self, question: &[u8], is_stream: bool) -> Option<Vec<u8>> {
        let question = Question::parse(question, is_stream)?;
        if question.name == PROBE.0 {
            return Some(question.refusal(PROBE.1));
        }
        if selvedge_types::name::is_in_zone(&question.name, resolver_check::ZONE) {
            return Some(question.only(resolver_check::ADDRESS));
        }
        if self.has_peers() && self.claims.load().is_lifeline(&question.name) {
            let public = self.network.load().servers_for(&question.name);
            return Some(question.forward(&public).await);
        }
        if let Some(server) = self.peer_for(std::slice::from_ref(&question.name)) {
            return Some(question.forward(&[server]).await);
        }
        let (pool, leads_here) = (self.pool.load_full(), |address| self.leads_here(address));
        if let Some(answer) = question.answer(&self.client, &pool.names, leads_here).await {
            self.explain(&question, &answer);
            return Some(answer);
        }
        if let Some(answer) = question.answer_routed(&self.client, |to| self.routed_host(to).is_some()).await {
            return Some(answer);
        }
        let answer = self.forward(&question).await;
        let Ok(message) = Message::from_vec(&answer) else { return Some(answer) };
        // The profile of a private name has the last word, or two profiles could pass a query back and forth.
        if let Some(server) = self.peer_for(&[vec![question.name.clone()], crate::dns::aliases(&message)].concat()) {
            return Some(question.forward(&[server]).await);
        }
        Some(question.follow_alias(&message, &self.client, &pool.names, leads_here).await.unwrap_or(answer))
    }

    fn has_peers(&self) -> bool {
        self.claims.load().0.len() > 1
    }

    /// The DNS server of another profile, if the first private one of these names belongs to it.
    fn peer_for(&self, names: &[String]) -> Option<SocketAddr> {
        let table = self.has_peers().then(|| self.claims.load_full())?;
        let (owner, server) = names.iter().find_map(|name| table.owner(name))?;
        (*owner != self.profile).then(|| (server, selvedge_link::dns::PORT).into())
    }

    fn is_name_server(&self, to: SocketAddr) -> bool {
        to == self.pool.load().name_server()
    }

    /// Returns true for this machine's addresses. Containers have one after NAT.
    fn is_own(&self, address: IpAddr) -> bool {
        let is_of_device = match address {
            IpAddr::V4(v4) => v4 == self.pool.load().own,
            IpAddr::V6(v6) => v6 == OWN_V6 || self.network_v6.lock().is_some_and(|network| v6 == first_of(network)),
        };
        is_of_device || self.network.load().addresses.iter().any(|own| own.addr() == address)
    }

    async fn send_datagram(&self, from: SocketAddr, to: SocketAddr, payload: &[u8]) {
        if let Some(packet) = packet::datagram(from, to, payload) {
            self.send_packet(packet, false).await;
        }
    }

    /// Makes an IPv6 address lead here. Returns false if the machine does not use IPv6.
    fn leads_here(&self, address: Ipv6Addr) -> bool {
        let Ok(network) = Ipv6Net::new(address, 48).map(|network| network.trunc()) else { return false };
        let mut known = self.network_v6.lock();
        if let Some(command) = &self.command {
            // Every address leads here already.
            return command.has_ipv6 && *known.get_or_insert(network) == network;
        }
        // Profiles of one cluster have the same IPv6 addresses, so only the first uses them.
        let is_taken = || crate::os::own_network().addresses.iter().any(|own| own.trunc() == IpNet::V6(network));
        if known.is_none() && !(self.has_peers() && is_taken()) {
            match self.device.add_address_v6(first_of(network), network.prefix_len()) {
                Ok(()) => *known = Some(network),
                Err(error) => debug!(%error, "cannot use IPv6"),
            }
        }
        *known == Some(network)
    }

    /// The address itself as a host, if its network is routed here.
    fn routed_host(&self, address: IpAddr) -> Option<String> {
        self.routed.load().iter().any(|network| network.contains(&address)).then(|| address.to_string())
    }
}

fn first_of(network: Ipv6Net) -> Ipv6Addr {
    Ipv6Addr::from_bits(network.network().to_bits() | 1)
}
