//! The network between the machines of a run: a router for real packets, or a proxy for each link.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use selvedge_demo::link::Link;
use tokio::net::{TcpListener, TcpSocket};
use tun_rs::{DeviceBuilder, SyncDevice};

use super::{Rule, port};
use crate::plan::{Deployment, Kind};
use crate::sandbox::Isolation;

/// Reserved for documentation (RFC 5737).
const PREFIX: [u8; 3] = [198, 51, 100];
const FIRST_HOST: u8 = 10;
const PACKET_BYTES_MAX: usize = 1_500;

/// The network. The process itself is on the operator's machine.
pub(crate) struct Network {
    deployment: Deployment,
    routes: Arc<Mutex<Routes>>,
    /// One for each machine; none with proxies.
    namespaces: Vec<File>,
    proxies: BTreeMap<(usize, usize), Link>,
}

struct Routes {
    addresses: Vec<Ipv4Addr>,
    rules: Vec<Arc<Rule>>,
}

impl Network {
    pub(crate) async fn start(deployment: &Deployment, isolation: Isolation) -> anyhow::Result<Self> {
        // Any loopback address works, and others than those of a second run leave the ports free.
        let [a, b, c] =
            if isolation == Isolation::Proxies { [127, rand::random_range(1..255), rand::random()] } else { PREFIX };
        let addresses: Vec<_> =
            (FIRST_HOST..).take(deployment.machines.len()).map(|host| Ipv4Addr::new(a, b, c, host)).collect();
        let routes = Arc::new(Mutex::new(Routes { addresses: addresses.clone(), rules: Vec::new() }));
        let mut network =
            Self { deployment: deployment.clone(), routes, namespaces: Vec::new(), proxies: BTreeMap::new() };
        if isolation == Isolation::Proxies {
            network.start_proxies().await?;
            return Ok(network);
        }
        let mut devices = Vec::new();
        for (machine, address) in addresses.into_iter().enumerate() {
            let (namespace, device) = on_thread(|| plug(address, machine != deployment.operator()))?;
            network.namespaces.push(namespace);
            devices.push(device);
        }
        let (routes, deployment) = (network.routes.clone(), deployment.clone());
        std::thread::spawn(move || route(&devices, &routes, &deployment));
        Ok(network)
    }

    pub(crate) fn has_packets(&self) -> bool {
        !self.namespaces.is_empty()
    }

    pub(crate) fn address(&self, machine: usize, port: u16) -> SocketAddr {
        (self.routes.lock().addresses[machine], port).into()
    }

    /// An address that only programs on this machine use.
    pub(crate) fn local(&self, machine: usize, port: u16) -> SocketAddr {
        if self.has_packets() { (Ipv4Addr::LOCALHOST, port).into() } else { self.address(machine, port) }
    }

    /// The brokers' addresses that a machine must dial through a proxy, each with that proxy.
    pub(crate) fn via(&self, machine: usize) -> Vec<(SocketAddr, SocketAddr)> {
        let own = self.proxies.iter().filter(|((from, to), _)| *from == machine && *to != self.deployment.receiver());
        own.map(|((from, to), link)| (self.listener(*from, *to), link.address())).collect()
    }

    /// Where brokers dial the log receiver.
    pub(crate) fn receiver(&self) -> SocketAddr {
        let receiver = self.deployment.receiver();
        self.proxies.get(&(0, receiver)).map_or(self.address(receiver, port::RECEIVER), Link::address)
    }

    /// The words in front of a command that runs on a machine.
    pub(crate) fn entry(&self, machine: usize) -> Vec<OsString> {
        let enter = |file: &File| {
            vec!["nsenter".into(), format!("--net=/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()]
        };
        self.namespaces.get(machine).map(enter).unwrap_or_default()
    }

    pub(crate) fn socket(&self, machine: usize) -> anyhow::Result<TcpSocket> {
        self.within(machine, || Ok(TcpSocket::new_v4()?))
    }

    pub(crate) fn listen(&self, machine: usize, address: SocketAddr) -> anyhow::Result<TcpListener> {
        let socket = self.socket(machine)?;
        socket.set_reuseaddr(true)?;
        socket.bind(address).with_context(|| match address.port() {
            port @ ..1_024 => {
                format!("cannot listen on port {port}: run as root, or list an application on a port from 1024 up")
            }
            port => format!("cannot listen on port {port}"),
        })?;
        Ok(socket.listen(1_024)?)
    }

    /// Gives a machine an address that no other has.
    pub(crate) fn move_away(&self, machine: usize) -> anyhow::Result<Ipv4Addr> {
        let mut routes = self.routes.lock();
        let [a, b, c] = PREFIX;
        let new = std::iter::repeat_with(|| Ipv4Addr::new(a, b, c, rand::random_range(100..255)));
        let new =
            new.into_iter().find(|address| !routes.addresses.contains(address)).context("most addresses are free")?;
        routes.addresses[machine] = new;
        drop(routes);
        self.within(machine, || {
            ip("-4 address flush dev eth0").and_then(|()| ip(&format!("address add {new}/24 dev eth0")))
        })?;
        Ok(new)
    }

    /// Puts a rule in force, or lifts it.
    pub(crate) fn set(&self, rule: &Arc<Rule>, is_in_force: bool) {
        let rules = &mut self.routes.lock().rules;
        rules.retain(|other| !Arc::ptr_eq(other, rule));
        rules.extend(is_in_force.then(|| rule.clone()));
        for (&(from, to), link) in &self.proxies {
            let cuts = |rule: &Rule| {
                rule.ways.contains(&(from, to)) || (!rule.is_of_dialler && rule.ways.contains(&(to, from)))
            };
            if cuts(rule) {
                rule.hits.fetch_add(link.connections() as u64, Ordering::Relaxed);
            }
            link.set_cut(rules.iter().any(|rule| cuts(rule)));
        }
    }

    /// Sockets and child processes stay in the namespace of the thread that made them.
    fn within<T: Send>(&self, machine: usize, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let Some(namespace) = self.namespaces.get(machine) else { return work() };
        on_thread(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        })
    }

    fn listener(&self, from: usize, to: usize) -> SocketAddr {
        let port = match [from, to].map(|machine| self.deployment.machines[machine].kind) {
            [_, Kind::Receiver] => port::RECEIVER,
            [Kind::Broker, _] => port::PEER,
            _ => port::EDGE,
        };
        self.address(to, port)
    }

    async fn start_proxies(&mut self) -> anyhow::Result<()> {
        let (brokers, receiver) = (self.deployment.of_kind(Kind::Broker), self.deployment.receiver());
        let ways =
            (0..receiver).flat_map(|from| brokers.iter().map(move |to| (from, *to))).filter(|(from, to)| from != to);
        for (from, to) in ways.chain([(0, receiver)]) {
            let listener = TcpListener::bind(self.address(from, 0)).await?;
            self.proxies
                .insert((from, to), Link::start(listener, self.listener(from, to), self.deployment.delay(from, to))?);
        }
        Ok(())
    }
}

fn on_thread<T: Send>(work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    std::thread::scope(|scope| scope.spawn(work).join()).ok().context("a thread panicked")?
}

/// Gives this thread's namespace, or a new one, its only way out.
#[expect(unsafe_code, reason = "rustix has no safe way to leave a namespace")]
fn plug(address: Ipv4Addr, is_new: bool) -> anyhow::Result<(File, SyncDevice)> {
    if is_new {
        // SAFETY: only unsharing the table of file descriptors is unsafe.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET)? };
    }
    let device = DeviceBuilder::new()
        .name("eth0")
        .mtu(PACKET_BYTES_MAX as u16)
        .build_sync()
        .context("cannot create a TUN device")?;
    device.set_nonblocking(true)?;
    for command in
        ["link set lo up", "link set eth0 up txqueuelen 10000", &format!("address add {address}/24 dev eth0")]
    {
        ip(command)?;
    }
    Ok((File::open("/proc/thread-self/ns/net")?, device))
}

fn ip(command: &str) -> anyhow::Result<()> {
    let output = std::process::Command::new("ip").args(command.split(' ')).output().context("cannot run `ip`")?;
    ensure!(output.status.success(), "`ip {command}` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Carries packets between the machines, for as long as the process lives.
fn route(devices: &[SyncDevice], routes: &Mutex<Routes>, deployment: &Deployment) {
    let mut travelling: BTreeMap<(Instant, u64), (usize, Vec<u8>)> = BTreeMap::new();
    let mut polled: Vec<PollFd<'_>> = devices.iter().map(|device| PollFd::new(device, PollFlags::IN)).collect();
    let mut buffer = [0; PACKET_BYTES_MAX];
    let mut count = 0;
    loop {
        let wait = travelling.first_key_value().map(|((due, _), _)| due.saturating_duration_since(Instant::now()));
        // After a signal, the loop simply looks again.
        let _ = poll(&mut polled, wait.and_then(|wait| Timespec::try_from(wait).ok()).as_ref());
        for (from, _) in polled.iter().enumerate().filter(|(_, polled)| !polled.revents().is_empty()) {
            while let Ok(length) = devices[from].recv(&mut buffer) {
                let now = Instant::now();
                if let Some((to, delay)) = routes.lock().fate(from, &buffer[..length], deployment, now) {
                    count += 1;
                    travelling.insert((now + delay, count), (to, buffer[..length].to_vec()));
                }
            }
        }
        while let Some(next) = travelling.first_entry().filter(|next| next.key().0 <= Instant::now()) {
            let (to, packet) = next.remove();
            // A packet that the machine does not take is lost.
            let _ = devices[to].send(&packet);
        }
    }
}

impl Routes {
    /// Where a packet goes and how long it takes; `None` if it is dropped.
    fn fate(&self, from: usize, packet: &[u8], deployment: &Deployment, now: Instant) -> Option<(usize, Duration)> {
        // IPv4 without options, and the ports of TCP.
        let &[0x45, .., a, b, c, d, source_high, source_low, target_high, target_low] = packet.first_chunk::<24>()?
        else {
            return None;
        };
        let to = self.addresses.iter().position(|address| address.octets() == [a, b, c, d])?;
        let ports = [[source_high, source_low], [target_high, target_low]].map(u16::from_be_bytes);
        if ports.contains(&port::OPS) {
            // The run watches brokers through this port, whatever happens to their network.
            return Some((to, Duration::ZERO));
        }
        let is_of_dialler = [port::EDGE, port::WEB, port::PEER, port::RECEIVER].contains(&ports[1]);
        // Every rule counts its hit, so that one fault does not hide another.
        let usual = deployment.delay(from, to);
        let mut delay = Some(usual);
        for rule in
            self.rules.iter().filter(|rule| rule.ways.contains(&(from, to)) && (is_of_dialler || !rule.is_of_dialler))
        {
            let added = rule.apply((from, to), packet.len(), usual, now);
            delay = delay.zip(added).map(|(delay, added)| delay + added);
        }
        Some((to, delay?))
    }
}
