//! Decides about the first packet of each connection.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use selvedge_domain::agent::{Alert, AlertKind, Decision, End, Judge, Program, Side, Verdict};
use selvedge_domain::rows::Transport;

use super::flows::{Flows, Kind};
use super::inventory::Sightings;
use super::networks::{Network, Networks};
use super::owners::Owners;
use super::programs::Programs;
use super::queue::{Packet, Way};
use super::sockets::Socket;
use super::{Config, now_ms};

/// Counter: first packets that the agent has decided about, by `outcome`.
const CONNECTIONS: &str = "selvedge_agent_connections_total";
/// Decisions that are remembered; with more, all are forgotten.
const DECISIONS_MAX: usize = 16_384;
/// A search for new containers is followed by a pause this many times as long.
const SEARCH_PAUSE: u32 = 20;

/// The rules in force, and what has been decided with them.
pub(super) struct Current {
    pub(super) judge: Arc<Judge>,
    /// When an enforcement rolls back, which makes the decisions out of date.
    pub(super) until_ms: u64,
    decisions: Mutex<HashMap<Connection, Arc<Decision>>>,
}

/// Everything that is needed to decide about connections. Shared by all threads.
pub(super) struct Guard {
    pub(super) config: ArcSwap<Config>,
    pub(super) current: ArcSwap<Current>,
    pub(super) networks: ArcSwap<Networks>,
    pub(super) owners: Owners,
    pub(super) programs: Programs,
    pub(super) flows: Mutex<Flows>,
    pub(super) sightings: Mutex<Sightings>,
    /// Number of decisions, and the nanoseconds that they took.
    pub(super) decided: [AtomicU64; 2],
    /// Threads that are deciding now.
    pub(super) busy: AtomicUsize,
    /// Addresses that a search has found not to be a container's, and when the next search may begin.
    searched: Mutex<(HashSet<IpAddr>, Instant)>,
}

/// A connection, with what is known about its ends.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Connection {
    pub(super) from: End,
    pub(super) to: End,
    pub(super) transport: Transport,
    pub(super) port: u16,
    pub(super) is_essential: bool,
}

impl Current {
    pub(super) fn new(judge: Arc<Judge>) -> Arc<Self> {
        let until_ms = judge.next_change_ms(now_ms()).unwrap_or(u64::MAX);
        Arc::new(Self { judge, until_ms, decisions: Mutex::default() })
    }
}

impl Guard {
    pub(super) fn new(config: Config, judge: Judge) -> io::Result<Self> {
        Ok(Self {
            current: ArcSwap::new(Current::new(Arc::new(judge))),
            networks: ArcSwap::from_pointee(Networks::find(config.cgroup.as_deref())?),
            owners: Owners::new(config.cgroup.clone()),
            programs: Programs::new(&config.state),
            flows: Mutex::default(),
            sightings: Mutex::default(),
            decided: Default::default(),
            busy: AtomicUsize::new(0),
            searched: Mutex::new((HashSet::new(), Instant::now())),
            config: ArcSwap::from_pointee(config),
        })
    }

    /// Returns true if a packet may pass.
    pub(super) fn passes(&self, packet: Option<Packet>) -> bool {
        let Some(packet) = packet else { return self.current.load().judge.enforced(now_ms()).is_empty() };
        let begun = Instant::now();
        self.busy.fetch_add(1, Ordering::Relaxed);
        let passes = self.examine(packet);
        self.busy.fetch_sub(1, Ordering::Relaxed);
        // With literal labels, the keys are static.
        match passes {
            true => metrics::counter!(CONNECTIONS, "outcome" => "passed").increment(1),
            false => metrics::counter!(CONNECTIONS, "outcome" => "refused").increment(1),
        }
        self.decided[0].fetch_add(1, Ordering::Relaxed);
        self.decided[1].fetch_add(begun.elapsed().as_nanos() as u64, Ordering::Relaxed);
        passes
    }

    fn examine(&self, Packet { way, transport, from, to, uid }: Packet) -> bool {
        // The sender may have closed its socket, and left another one to be found.
        let socket =
            |it: &Network| it.sockets.sender(transport, from, to).filter(|it| uid.is_none_or(|uid| uid == it.uid));
        let sender = self.find(from.ip(), matches!(way, Way::Out | Way::Within), socket);
        let source = match &sender {
            Some((_, socket)) => {
                let owner = socket.as_ref().and_then(|socket| self.owners.of(socket));
                if owner.is_some_and(|owner| owner.pid == std::process::id()) {
                    return true;
                }
                End::Local(Some(self.programs.of(owner, socket.map(|socket| socket.uid).or(uid))))
            }
            None => End::Remote(from.ip()),
        };
        if self.is_health_port(transport, from, to) {
            return true;
        }
        let networks = self.networks.load();
        // The destination may have been translated since the packet was routed.
        let is_hosts = match way {
            Way::In => true,
            Way::Within => networks.container(to.ip()).is_none() && !self.current.load().judge.is_managed(to.ip()),
            Way::Out => to.ip().is_loopback(),
            Way::Through => false,
        } || networks.host.addresses.contains(&to.ip());
        let destination = match self.find(to.ip(), is_hosts, |it| it.sockets.receiver(transport, from, to)) {
            Some((_, socket)) => End::Local(socket.map(|socket| self.listener(&socket))),
            None => End::Remote(to.ip()),
        };
        let connection = self.connection(source, destination, transport, to);
        let decision = self.decide(&connection);
        self.record(&connection, &decision, false);
        if decision.verdict != Verdict::Denied {
            return true;
        }
        // Otherwise the program would wait for a timeout.
        if let (Some((network, Some(socket))), Transport::Tcp) = (sender, transport) {
            self.abort(&network, &socket);
        }
        false
    }

    /// Returns true if a connection leads to the health port of this very process.
    pub(super) fn is_health_port(&self, transport: Transport, from: SocketAddr, to: SocketAddr) -> bool {
        if transport != Transport::Tcp || self.config.load().health.is_none_or(|health| health.port() != to.port()) {
            return false;
        }
        let host = &self.networks.load().host;
        let is_hosts = to.ip().is_loopback() || host.addresses.contains(&to.ip());
        let holder = host.sockets.receiver(transport, from, to).and_then(|socket| self.owners.holder(&socket));
        is_hosts && holder.is_some_and(|holder| holder.pid == std::process::id())
    }

    /// The namespace with an address, and a socket in it; `None` if the address is another host's.
    fn find(
        &self,
        address: IpAddr,
        is_hosts: bool,
        socket: impl Fn(&Network) -> Option<Socket>,
    ) -> Option<(Arc<Network>, Option<Socket>)> {
        let look = || {
            let networks = self.networks.load();
            let network = if is_hosts { Some(&networks.host) } else { networks.container(address) };
            network.map(|network| (network.clone(), socket(network)))
        };
        let found = look();
        let is_settled = match &found {
            Some((_, socket)) => is_hosts || socket.is_some(),
            None => self.current.load().judge.is_managed(address) || !selvedge_domain::name::is_private(address),
        };
        if is_settled {
            return found;
        }
        // A container may have started with this address a moment ago.
        let mut searched = self.searched.lock();
        if !searched.0.contains(&address) && searched.1 <= Instant::now() {
            searched.1 = Instant::now() + self.search() * SEARCH_PAUSE;
            if self.networks.load().container(address).is_none() {
                searched.0.insert(address);
            }
        }
        drop(searched);
        look()
    }

    /// Finds the host's containers and addresses again.
    pub(super) fn refresh_networks(&self) {
        self.search();
        self.searched.lock().0.clear();
    }

    fn search(&self) -> Duration {
        let begun = Instant::now();
        match Networks::find(self.config.load().cgroup.as_deref()) {
            Ok(networks) => self.networks.store(Arc::new(networks)),
            Err(error) => tracing::warn!(%error, "cannot list the network namespaces"),
        }
        begun.elapsed()
    }

    /// The program that listens on a socket.
    pub(super) fn listener(&self, socket: &Socket) -> Arc<Program> {
        self.programs.of(self.owners.holder(socket), Some(socket.uid))
    }

    /// Describes a connection with the port that the other host has dialled, which its agent decides by too.
    pub(super) fn connection(&self, from: End, to: End, transport: Transport, address: SocketAddr) -> Connection {
        let is_remote = matches!(from, End::Remote(_));
        let port = if is_remote { self.networks.load().public_port(transport, address) } else { address.port() };
        // As in the firewall rules, which see the translated port.
        let is_essential = self.config.load().essentials.contains(&(transport, address.port()));
        Connection { from, to, transport, port, is_essential }
    }

    pub(super) fn decide(&self, connection: &Connection) -> Arc<Decision> {
        let (current, now_ms) = (self.current.load(), now_ms());
        let Connection { from, to, transport, port, is_essential } = connection;
        if let Some(known) = current.decisions.lock().get(connection).filter(|_| now_ms < current.until_ms) {
            return known.clone();
        }
        let decide = if *is_essential { Judge::decide_essential } else { Judge::decide };
        let decision = Arc::new(decide(&current.judge, from, to, *transport, *port, now_ms));
        let mut decisions = current.decisions.lock();
        if decisions.len() > DECISIONS_MAX {
            decisions.clear();
        }
        decisions.insert(connection.clone(), decision.clone());
        decision
    }

    pub(super) fn record(&self, connection: &Connection, decision: &Arc<Decision>, established: bool) {
        let Connection { from, to, transport, port, .. } = connection;
        for (end, is_client) in [(from, true), (to, false)] {
            if let End::Local(Some(program)) = end {
                self.note(program, is_client);
            }
        }
        let side = if matches!(from, End::Local(_)) { Side::Client } else { Side::Server };
        let kind = Kind { decision: decision.clone(), side, transport: *transport, port: *port, established };
        self.flows.lock().count(kind, now_ms());
    }

    /// Notes that a program is in use, and raises an alert if it is a modified one that is new.
    pub(super) fn note(&self, program: &Arc<Program>, is_client: bool) {
        if self.sightings.lock().note(program, is_client) {
            let Program { path, package, .. } = &**program;
            let message = format!("`{path}` differs from the file that package `{package}` installed");
            self.flows.lock().alert(Alert {
                alert: AlertKind::ModifiedProgram,
                message,
                program: Some((**program).clone()),
            });
        }
    }

    pub(super) fn alert(&self, alert: AlertKind, message: &str) {
        self.flows.lock().alert(Alert { alert, message: message.to_owned(), program: None });
    }

    pub(super) fn abort(&self, network: &Network, socket: &Socket) {
        if let Err(error) = network.sockets.abort(socket) {
            tracing::warn!(%error, "cannot close a connection; the kernel needs CONFIG_INET_DIAG_DESTROY");
        }
    }
}
