//! `selvedge client up`: private names work in every program on this machine.
//!
//! Programs ask a name server in this process. It gives permitted names addresses that lead to a TUN device, and
//! forwards all other questions. Connections to those addresses end in a TCP stack in this process, and continue as
//! sessions.
//!
//! **Invariant:** a name that the user may not reach does not exist, and its connections are refused.
//! **Invariant:** packets and names of others are left alone, and the machine's configuration is restored.

mod control;
mod datagrams;
mod keeper;
pub(crate) mod machine;
mod packet;
mod stack;
mod tcp;
mod trusted;

use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use ipnet::{Ipv4Net, Ipv6Net};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;
use tun_rs::{AsyncDevice, DeviceBuilder};

pub use control::Running;
pub use keeper::Setup;
pub use trusted::Trusted;

pub use crate::dns::parse_pool;
use crate::dns::{Names, Question};
use crate::os::ThisMachine;
use crate::{Client, Error, Report};
use machine::{Machine as _, Network};
use packet::{Packet, Protocol};

/// Largest packet. No packet leaves the machine, so large ones cost nothing and carry more.
const MTU: u16 = 65_000;
/// Packets of one connection that wait to be processed; the kernel sends dropped ones again.
const QUEUED_MAX: usize = 64;
/// Connections at a time; further ones are refused.
const CONNECTIONS_MAX: usize = 4_096;
/// DNS questions at a time; further ones are dropped. This also ends a loop with a name server that asks us in turn.
const QUESTIONS_MAX: usize = 512;

/// How to set up the machine.
#[derive(Clone, Debug)]
pub struct Options {
    /// Addresses for private names, from [`parse_pool`].
    pub pool: Ipv4Net,
    /// Networks on which applications are reached directly.
    pub trusted: Vec<Trusted>,
}

type Reporter = Arc<dyn Fn(Report) + Send + Sync>;

/// What all connections share.
struct Shared {
    client: Client,
    device: AsyncDevice,
    pool: Ipv4Net,
    names: Names,
    /// The network of the cluster's IPv6 addresses, once one is known.
    network_v6: Mutex<Option<Ipv6Net>>,
    /// The network that the machine is on.
    network: ArcSwap<Network>,
    setup: ArcSwap<Setup>,
    /// The machine's address on the device.
    own: Ipv4Addr,
    /// Our name server.
    server: Ipv4Addr,
    report: Reporter,
}

/// Makes private names work until `shutdown`, and restores the machine's configuration.
///
/// **Errors:** if the machine does not permit that.
pub async fn up(
    client: &Client,
    Options { pool, trusted }: Options,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    let [own, server] = [1, 2].map(|place| Ipv4Addr::from_bits(pool.network().to_bits() + place));
    // Only one process can have the device, so from here on nobody else changes the machine.
    let device = DeviceBuilder::new().name(ThisMachine::DEVICE).mtu(MTU).build_async();
    let device = device.map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => Error::Machine("`client up` has to run as root".to_owned()),
        ErrorKind::ResourceBusy => Error::Machine("`client up` already runs on this machine".to_owned()),
        _ => Error::Machine(format!("cannot create a network device: {error}")),
    })?;
    // First of all: what a killed process has left keeps us from finding the brokers by name.
    let mut machine = ThisMachine::default();
    machine.restore().map_err(|error| Error::Machine(error.to_string()))?;
    if let Some(route) = ThisMachine::overlap(pool) {
        return Err(Error::Machine(format!("{pool} is in use ({route}): choose other addresses with `--pool`")));
    }
    let addressed = device.set_network_address(own, pool.prefix_len(), None);
    addressed.map_err(|error| Error::Machine(format!("cannot give the network device an address: {error}")))?;
    let shared = Arc::new(Shared {
        client: client.clone(),
        device,
        pool,
        names: Names::new(pool),
        network_v6: Mutex::default(),
        network: ArcSwap::default(),
        setup: ArcSwap::default(),
        own,
        server,
        report: Arc::new(report),
    });
    let _control = AbortOnDropHandle::new(tokio::spawn(control::serve(shared.clone())));
    let (stop, restored) = (shutdown.child_token(), CancellationToken::new());
    let keeping = async {
        let _restored = restored.drop_guard_ref();
        keeper::keep(&shared, machine, trusted, &stop).await
    };
    // Programs get answers for as long as they ask us.
    let serving = async {
        let _stop = stop.drop_guard_ref();
        restored.run_until_cancelled(shared.serve()).await.unwrap_or(Ok(()))
    };
    let (kept, served) = tokio::join!(keeping, serving);
    served.and(kept)
}

/// Restores the machine's configuration after `client up` was killed. Does nothing if nothing is left of it.
///
/// **Errors:** if `client up` is running, or the machine does not permit it.
pub fn restore() -> Result<(), Error> {
    if ThisMachine::has_device() {
        return Err(Error::Machine("`client up` is running, and restores the machine when it is stopped".to_owned()));
    }
    ThisMachine::default().restore().map_err(|error| Error::Machine(error.to_string()))
}

/// The machine's network configuration as files for a support request, by name. Blocks.
pub fn describe() -> Vec<(&'static str, String)> {
    ThisMachine::describe()
}

/// The two ends of a connection: the program's, and the one that it connects to.
type Flow = (SocketAddr, SocketAddr);

impl Shared {
    /// Passes each packet to the connection that it belongs to.
    async fn serve(self: &Arc<Self>) -> Result<(), Error> {
        let connections = Arc::<Mutex<HashMap<Flow, mpsc::Sender<Vec<u8>>>>>::default();
        let (places, datagrams) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), datagrams::Sessions::default());
        let questions = Arc::new(Semaphore::new(QUESTIONS_MAX));
        let mut buffer = vec![0; usize::from(MTU)];
        loop {
            let length = self.device.recv(&mut buffer).await?;
            let Some(packet) = Packet::parse(&buffer[..length]) else { continue };
            let flow = (packet.from, packet.to);
            match packet.protocol {
                Protocol::Udp(payload) if self.is_name_server(packet.to) => {
                    let Ok(place) = questions.clone().try_acquire_owned() else { continue };
                    let (shared, question) = (self.clone(), payload.to_vec());
                    tokio::spawn(async move {
                        if let Some(answer) = shared.answer(&question, false).await {
                            shared.send_datagram(flow.1, flow.0, &answer).await;
                        }
                        drop(place);
                    });
                }
                Protocol::Echo if self.name_of(packet.to.ip()).is_none() => {}
                Protocol::Echo => stack::answer(&self.device, buffer[..length].to_vec(), flow.1).await?,
                Protocol::Udp(payload) => datagrams.pass(self, flow, payload),
                Protocol::Tcp { is_first } => {
                    let known = connections.lock().get(&flow).cloned();
                    if let Some(connection) = known {
                        // If it is full, the kernel sends the packet again.
                        let _ = connection.try_send(buffer[..length].to_vec());
                        continue;
                    }
                    let first = buffer[..length].to_vec();
                    let Some(place) = places.clone().try_acquire_owned().ok().filter(|_| is_first) else {
                        stack::answer(&self.device, first, flow.1).await?;
                        continue;
                    };
                    let (sender, packets) = mpsc::channel(QUEUED_MAX);
                    connections.lock().insert(flow, sender);
                    let (shared, connections) = (self.clone(), connections.clone());
                    tokio::spawn(async move {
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
        if let Some(answer) = question.answer(&self.client, &self.names, |address| self.leads_here(address)).await {
            return Some(answer);
        }
        let servers = self.network.load().servers_for(&question.name);
        Some(question.forward(&servers).await)
    }

    fn is_name_server(&self, to: SocketAddr) -> bool {
        to == SocketAddr::from((self.server, selvedge_link::dns::PORT))
    }

    async fn send_datagram(&self, from: SocketAddr, to: SocketAddr, payload: &[u8]) {
        let sent = match packet::datagram(from, to, payload) {
            Some(packet) => self.device.send(&packet).await.map(drop),
            None => Ok(()),
        };
        if let Err(error) = sent {
            debug!(%error, "cannot deliver a packet");
        }
    }

    /// Makes an IPv6 address lead here. Returns false if the machine does not use IPv6.
    fn leads_here(&self, address: Ipv6Addr) -> bool {
        let Ok(network) = Ipv6Net::new(address, 48).map(|network| network.trunc()) else { return false };
        let mut known = self.network_v6.lock();
        if known.is_none() {
            let own = Ipv6Addr::from_bits(network.network().to_bits() | 1);
            match self.device.add_address_v6(own, network.prefix_len()) {
                Ok(()) => *known = Some(network),
                Err(error) => debug!(%error, "cannot use IPv6"),
            }
        }
        *known == Some(network)
    }

    /// The name that an address stands for.
    fn name_of(&self, address: IpAddr) -> Option<String> {
        self.names.name(address)
    }
}
