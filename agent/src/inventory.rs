//! What the agents of other hosts need to know about this one, and what the agent costs it.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use prost::Message as _;
use selvedge_domain::agent::{INVENTORY_BYTES_MAX, Judge, Program};
use selvedge_domain::rows::{Inventory, Listener, Overhead, PortRange, Transport};
use tokio::sync::watch;

use super::TICK;
use super::filter::retrying;
use super::guard::Guard;
use super::process::{self, TICK_NS};
use super::sockets::Socket;

/// Listeners, clients and addresses that are reported; of listeners, those with the lowest ports.
const LISTENERS_MAX: usize = 256;
const CLIENTS_MAX: usize = 128;
const ADDRESSES_MAX: usize = 256;
const MODIFIED_MAX: usize = 16;
/// Programs that are remembered in case they get an identity; with more, those without one are forgotten.
const SIGHTED_MAX: usize = 1_024;
/// How long a port counts as a program's after it has stopped listening, so that a restart needs no new rules.
const LISTENER_MEMORY: Duration = Duration::from_secs(3_600);
/// The same for ports in the range that the kernel hands out, which are mostly used once.
const EPHEMERAL_MEMORY: Duration = Duration::from_secs(60);
/// How long a program counts as a client, and as modified, after it was last seen.
const CLIENT_MEMORY: Duration = Duration::from_secs(35 * 86_400);
const MODIFIED_MEMORY: Duration = Duration::from_secs(86_400);
/// When the overhead is measured: soon after the start, which it then includes, and from then on at the last interval. Each
/// measurement is a write to the cluster's log.
const METER_INTERVALS_S: [u64; 3] = [5, 30, 600];

/// Keeps the inventory up to date until the receiver is dropped. It has its own thread, because it hashes the program
/// of each new listener, which would delay new rules.
pub(super) fn follow(guard: Arc<Guard>) -> io::Result<watch::Receiver<Inventory>> {
    let (sender, receiver) = watch::channel(Inventory::default());
    std::thread::Builder::new().name("inventory".to_owned()).spawn(move || {
        let (mut stock, mut meter) = (Stock::default(), Meter::read(&guard));
        let (mut overhead, mut measurements) = (None, 0);
        while !sender.is_closed() {
            if meter.at.elapsed().as_secs() >= METER_INTERVALS_S[measurements.min(2)] {
                let earlier = std::mem::replace(&mut meter, Meter::read(&guard));
                (overhead, measurements) = (Some(meter.since(&earlier)), measurements + 1);
            }
            retrying(stock.take(&guard).map(|taken| {
                let inventory = Inventory { overhead, ..taken };
                if *sender.borrow() != inventory {
                    sender.send_replace(inventory);
                }
            }));
            std::thread::sleep(TICK);
        }
    })?;
    Ok(receiver)
}

/// Programs that have been seen in use.
#[derive(Default)]
pub(super) struct Sightings {
    clients: HashMap<Arc<Program>, Instant>,
    /// By path: the hash, and when it was last seen.
    modified: BTreeMap<String, (String, Instant)>,
    has_new_client: bool,
}

impl Sightings {
    /// Returns true if the program is a modified one that is new.
    pub(super) fn note(&mut self, program: &Arc<Program>, is_client: bool) -> bool {
        if is_client && self.clients.len() < 2 * SIGHTED_MAX {
            self.has_new_client |= self.clients.insert(program.clone(), Instant::now()).is_none();
        }
        if !program.modified {
            if !program.package.is_empty() && program.container.is_empty() {
                self.modified.remove(&program.path);
            }
            return false;
        }
        let path = match program.container.as_str() {
            "" => program.path.clone(),
            container => format!("{} in container {container}", program.path),
        };
        let before = self.modified.insert(path, (program.sha256.clone(), Instant::now()));
        if self.modified.len() > SIGHTED_MAX {
            self.modified.pop_last();
        }
        before.is_none_or(|(sha256, _)| sha256 != program.sha256)
    }

    /// One program for each set of identities.
    fn clients(&mut self, judge: &Judge) -> Vec<Program> {
        self.clients.retain(|_, seen| seen.elapsed() < CLIENT_MEMORY);
        let mut all: Vec<_> = self.clients.keys().cloned().collect();
        all.sort();
        let by_software: BTreeMap<_, _> =
            all.into_iter().map(|program| (judge.software_of(&program), program)).collect();
        if self.clients.len() > SIGHTED_MAX {
            self.clients.retain(|program, _| by_software.values().any(|kept| kept == program));
        }
        let identified = by_software.iter().filter(|(software, _)| !software.is_empty());
        identified.take(CLIENTS_MAX).map(|(_, program)| (**program).clone()).collect()
    }
}

/// With its address, unless it is on all.
type Port = (u16, Transport, Option<IpAddr>);

/// Takes the inventory again and again.
#[derive(Default)]
struct Stock {
    listeners: BTreeMap<Port, (Arc<Program>, Instant)>,
    /// With the rules that they were chosen by.
    clients: (Vec<Program>, Arc<Judge>),
}

impl Stock {
    fn take(&mut self, guard: &Guard) -> io::Result<Inventory> {
        self.find_listeners(guard)?;
        let (judge, mut sightings) = (guard.current.load().judge.clone(), guard.sightings.lock());
        if std::mem::take(&mut sightings.has_new_client) || !Arc::ptr_eq(&judge, &self.clients.1) {
            self.clients = (sightings.clients(&judge), judge);
        }
        sightings.modified.retain(|_, (_, seen)| seen.elapsed() < MODIFIED_MEMORY);
        let modified = sightings.modified.keys().take(MODIFIED_MAX).cloned().collect();
        drop(sightings);
        let listeners =
            self.listeners.iter().take(LISTENERS_MAX).map(|((port, transport, address), (program, _))| Listener {
                address: address.map(|address| address.to_string()).unwrap_or_default(),
                transport: *transport as i32,
                port: (*port).into(),
                program: (**program).clone(),
            });
        let addresses =
            guard.networks.load().host.addresses.iter().take(ADDRESSES_MAX).map(IpAddr::to_string).collect();
        let (listeners, clients) = (listeners.collect(), self.clients.0.clone());
        let range = |&(transport, port): &(Transport, u16)| PortRange {
            transport: transport as i32,
            first: port.into(),
            last: port.into(),
        };
        let essentials = guard.config.load().essentials.iter().map(range).collect();
        let mut inventory = Inventory { id: None, addresses, listeners, clients, modified, overhead: None, essentials };
        // With room for the ID and the overhead.
        while inventory.encoded_len() + 128 > INVENTORY_BYTES_MAX {
            let _ = inventory.listeners.pop().map(drop).or_else(|| inventory.clients.pop().map(drop));
        }
        Ok(inventory)
    }

    fn find_listeners(&mut self, guard: &Guard) -> io::Result<()> {
        let (networks, ephemeral) = (guard.networks.load_full(), ephemeral_ports());
        let mut sockets = networks.host.sockets.listeners(Transport::Tcp)?;
        // The others are clients that wait for an answer.
        sockets.extend(
            networks.host.sockets.listeners(Transport::Udp)?.iter().filter(|it| !ephemeral.contains(&it.local.port())),
        );
        sockets.retain(|socket| !socket.local.ip().is_loopback());
        let key = |it: &Socket| (it.local.port(), it.transport, Some(it.local.ip()).filter(|ip| !ip.is_unspecified()));
        let mut found: BTreeMap<_, _> = sockets.into_iter().map(|socket| (key(&socket), socket)).collect();
        for (transport, address, port, to) in networks.published.iter().copied() {
            let socket = networks.container(to.ip()).and_then(|it| it.sockets.receiver(transport, to, to));
            found.extend(socket.map(|socket| ((port, transport, address), socket)));
        }
        let found: BTreeMap<_, _> = found.into_iter().take(LISTENERS_MAX).collect();
        guard.owners.prepare(found.values());
        self.listeners.retain(|(port, transport, _), (_, seen)| {
            let is_taken = found
                .range((*port, *transport, None)..)
                .next()
                .is_some_and(|(it, _)| (it.0, it.1) == (*port, *transport));
            !is_taken && seen.elapsed() < if ephemeral.contains(port) { EPHEMERAL_MEMORY } else { LISTENER_MEMORY }
        });
        // Ports that are gone must not crowd out those in use.
        while self.listeners.len() + found.len() > LISTENERS_MAX {
            self.listeners.pop_last();
        }
        for (key, socket) in found {
            let program = guard.listener(&socket);
            guard.note(&program, false);
            self.listeners.insert(key, (program, Instant::now()));
        }
        Ok(())
    }
}

/// The ports that the kernel gives to clients.
pub(super) fn ephemeral_ports() -> RangeInclusive<u16> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut ports = text.split_whitespace().filter_map(|port| port.parse().ok());
    ports.next().unwrap_or(32_768)..=ports.next().unwrap_or(60_999)
}

/// What the agent had used at one moment.
struct Meter {
    at: Instant,
    cpu_ns: u64,
    decided: [u64; 2],
}

impl Meter {
    fn read(guard: &Guard) -> Self {
        // With the programs that it has run.
        let ticks: u64 = process::numbers(std::process::id(), [14, 15, 16, 17]).unwrap_or_default().iter().sum();
        let decided = guard.decided.each_ref().map(|counter| counter.load(Ordering::Relaxed));
        Self { at: Instant::now(), cpu_ns: ticks * TICK_NS, decided }
    }

    fn since(&self, earlier: &Self) -> Overhead {
        let seconds = self.at.duration_since(earlier.at).as_secs_f64();
        let [decisions, took_ns] = [0, 1].map(|at| self.decided[at] - earlier.decided[at]);
        let [pages] = process::numbers(std::process::id(), [24]).unwrap_or_default();
        let rounded = |value: f64| (value * 100.0).round() / 100.0;
        Overhead {
            cpu_pct: rounded(self.cpu_ns.saturating_sub(earlier.cpu_ns) as f64 / 1e7 / seconds),
            memory_bytes: pages * rustix::param::page_size() as u64,
            connections_per_s: rounded(decisions as f64 / seconds),
            decision_us: took_ns / 1_000 / decisions.max(1),
        }
    }
}
