//! Linux for `client up`: systemd-resolved where it runs, and `/etc/resolv.conf` unless that only leads to it.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net};
use selvedge_link::os::netlink::Netlink;
use selvedge_link::os::resolv_conf::{self, PATH};

use super::resolved::{self, Links, STUB};
use crate::up::forwarded::Interface;
use crate::up::machine::{Domains, Exemptions, Machine, Network, Upstream};
use crate::{Profile, Transport};

/// How often systemd-resolved is asked about its settings while nothing else changes.
const RESOLVED_INTERVAL: Duration = Duration::from_secs(10);
/// How often the routes are compared with those that we have set.
const ROUTES_INTERVAL: Duration = Duration::from_secs(2);
/// Changes with the name servers of systemd-resolved.
const RESOLVED_SERVERS: &str = "/run/systemd/resolve/resolv.conf";
/// Held while a profile edits `resolv.conf`. Not that file itself, which any user could lock.
const EDIT_LOCK: &str = "/run/selvedge-client.lock";
/// Commands whose output helps to find out why a name does not work.
const DESCRIPTIONS: [(&str, &[&str]); 9] = [
    ("system.txt", &["uname", "-a"]),
    ("resolv.conf.txt", &["cat", PATH]),
    ("nsswitch.conf.txt", &["cat", "/etc/nsswitch.conf"]),
    ("addresses.txt", &["ip", "address"]),
    ("routes-ipv4.txt", &["ip", "-4", "route", "show", "table", "all"]),
    ("routes-ipv6.txt", &["ip", "-6", "route", "show", "table", "all"]),
    ("rules.txt", &["ip", "rule"]),
    ("resolved.txt", &["resolvectl", "status", "--no-pager"]),
    ("log.txt", &["journalctl", "--unit", "selvedge-client", "--lines", "1000", "--no-pager"]),
];

/// This machine.
#[derive(Default)]
pub(crate) struct Linux {
    profile: Profile,
    /// The DNS servers of other profiles.
    peers: Vec<Ipv4Addr>,
    /// `resolv.conf` at the last look.
    file: Vec<u8>,
    /// It differed from the look before, so other software may still be writing it.
    is_changing: bool,
    /// `None` if systemd-resolved does not run.
    resolved: Option<Seen>,
    /// The search domains that it was given.
    search: Vec<String>,
    /// The routes that were last set, and when.
    routed: Option<(Vec<IpNet>, Instant)>,
    /// The filter for forged source addresses, once the machine needs it.
    source_filter: Option<io::Result<Netlink>>,
    exit: super::exit::Exit,
}

/// The settings of systemd-resolved.
struct Seen {
    links: io::Result<Links>,
    at: Instant,
    /// What else changes when they do.
    signs: [Vec<u8>; 2],
}

impl Linux {
    /// Returns true if programs that read `resolv.conf` ask systemd-resolved first.
    fn uses_stub(&self) -> bool {
        self.resolved.is_some() && resolv_conf::servers(&self.file).first() == Some(&STUB)
    }

    /// The pools of the other running profiles.
    fn other_pools(&self) -> Vec<IpNet> {
        let is_other = |device: &str| Profile::of_device(device).is_some_and(|other| other != self.profile);
        super::routes::interfaces().into_iter().filter(|(device, _)| is_other(device)).map(|(_, pool)| pool).collect()
    }

    /// Undoes the edit of `resolv.conf`, unless another running profile has made it.
    fn restore_file(&self) -> io::Result<()> {
        if !resolv_conf::is_edited(&resolv_conf::read(Path::new(PATH))) {
            return Ok(());
        }
        let _lock = lock_edits();
        match resolv_conf::added_server(&resolv_conf::read(Path::new(PATH))) {
            Some(server) if self.other_pools().iter().any(|pool| pool.contains(&IpAddr::V4(server))) => Ok(()),
            _ => resolv_conf::restore(Path::new(PATH)),
        }
    }
}

impl Machine for Linux {
    const DEVICE: &str = "selvedge0";
    const MTU: u16 = 65_000;
    const SETTLE: Duration = Duration::ZERO;

    fn of(profile: &Profile) -> io::Result<Self> {
        Ok(Self { profile: profile.clone(), ..Self::default() })
    }

    fn devices() -> Vec<String> {
        text("/proc/net/dev").lines().filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned())).collect()
    }

    fn overlap(device: &str, pool: Ipv4Net) -> Option<String> {
        let found = routes().into_iter().find(|route| route.device != device && pool.contains(&route.to))?;
        Some(format!("{} on `{}`", found.to, found.device))
    }

    fn describe() -> Vec<(&'static str, String)> {
        let output = |words: &[&str]| match Command::new(words[0]).args(&words[1..]).stdin(Stdio::null()).output() {
            Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
            Err(error) => format!("cannot run `{}`: {error}\n", words[0]),
        };
        DESCRIPTIONS.iter().map(|(name, words)| (*name, output(words))).collect()
    }

    fn network(&mut self, own: Ipv4Addr) -> Network {
        let file = resolv_conf::read(Path::new(PATH));
        self.is_changing = file != self.file;
        self.file = file;
        self.resolved = resolved::is_running().then(|| {
            let signs = [RESOLVED_SERVERS, "/proc/net/route"].map(|path| resolv_conf::read(Path::new(path)));
            let is_current = |seen: &Seen| seen.signs == signs && seen.at.elapsed() < RESOLVED_INTERVAL;
            let known = self.resolved.take().filter(is_current);
            known.unwrap_or_else(|| Seen { links: resolved::links(&self.profile.device()), at: Instant::now(), signs })
        });
        let mut upstreams = match &self.resolved {
            Some(seen) if self.uses_stub() => seen.links.as_ref().map(|links| links.others.clone()).unwrap_or_default(),
            _ => vec![Upstream { servers: resolv_conf::servers(&self.file), domains: Vec::new(), is_default: true }],
        };
        let pools = self.other_pools();
        // These would pass questions back to us.
        let is_loop = |server: &SocketAddr| {
            server.ip() == own
                || pools.iter().any(|pool| pool.contains(&server.ip()))
                || (self.resolved.is_some() && *server == STUB)
        };
        upstreams.iter_mut().for_each(|upstream| upstream.servers.retain(|server| !is_loop(server)));
        Network { upstreams, gateways: gateways(), addresses: super::routes::addresses(&self.profile.device()) }
    }

    fn forwarded_from(transport: Transport, from: SocketAddr, to: SocketAddr) -> Option<Interface> {
        super::forwarded::interface_of(transport, from, to)
    }

    fn share_with(&mut self, servers: Vec<Ipv4Addr>) {
        self.peers = servers;
    }

    fn bind_to_interface(socket: &tokio::net::TcpSocket, address: IpAddr) -> io::Result<()> {
        let found = super::routes::interfaces().into_iter().find(|(_, own)| own.addr() == address);
        let (device, _) = found.ok_or(io::ErrorKind::AddrNotAvailable)?;
        socket.bind_device(Some(device.as_bytes()))
    }

    fn has_strict_reverse_path() -> bool {
        let mode = |device: &str| text(&format!("/proc/sys/net/ipv4/conf/{device}/rp_filter"));
        // The higher of the two settings applies.
        routes().iter().any(|route| route.to.prefix_len() == 0 && mode("all").max(mode(&route.device)).trim() == "1")
    }

    fn visitors() -> Vec<IpAddr> {
        super::routes::visitors()
    }

    fn route(&mut self, networks: &[IpNet]) -> io::Result<()> {
        if self.source_filter.is_none() && super::forwarded::can_translate() {
            let table = self.profile.qualify("selvedge-client");
            self.source_filter =
                Some(super::reverse_path::filter(&table, &self.profile.device()).inspect_err(|error| {
                    tracing::warn!(%error, "cannot filter forged source addresses: on a router, set `rp_filter` to 1");
                }));
        }
        let is_current = match &self.routed {
            Some((set, at)) => set == networks && (set.is_empty() || at.elapsed() < ROUTES_INTERVAL),
            None => networks.is_empty(),
        };
        if !is_current {
            super::routes::set(&self.profile.device(), super::routes::MAIN_TABLE, networks)?;
            self.routed = Some((networks.to_vec(), Instant::now()));
        }
        Ok(())
    }

    fn check_exit() -> io::Result<()> {
        if Self::has_strict_reverse_path() {
            return Err(io::Error::other(
                "an exit needs loose reverse path filtering: set `net.ipv4.conf.all.rp_filter = 2` with sysctl",
            ));
        }
        super::exit::check()
    }

    fn route_everything(&mut self, open: &Exemptions) -> io::Result<()> {
        self.exit.keep(&self.profile.device(), open, &gateways())
    }

    fn block(open: &Exemptions) -> io::Result<()> {
        super::exit::block(Self::DEVICE, open)
    }

    fn is_blocking() -> bool {
        super::exit::is_blocking()
    }

    fn unblock() -> io::Result<()> {
        super::exit::remove()
    }

    fn redirect(&mut self, own: Ipv4Addr, domains: &Domains) -> io::Result<&'static str> {
        let uses_stub = self.uses_stub();
        if let Some(seen) = &mut self.resolved {
            let links = seen.links.as_mut().map_err(|error| io::Error::other(error.to_string()))?;
            let wanted = resolved::fitting(&domains.all);
            links.own.domains.sort();
            if links.own.domains != wanted || links.own.servers.is_empty() || self.search != domains.search {
                resolved::redirect(&self.profile.device(), own, &wanted, &domains.search)?;
                self.search.clone_from(&domains.search);
                links.own = Upstream { servers: vec![(own, STUB.port()).into()], domains: wanted, is_default: false };
            }
        }
        if uses_stub {
            return self.restore_file().map(|()| "systemd-resolved");
        }
        let is_redirected =
            self.peers.iter().chain([&own]).any(|server| resolv_conf::is_redirected(&self.file, *server));
        if !self.is_changing && !is_redirected {
            let _lock = lock_edits();
            resolv_conf::redirect(Path::new(PATH), own)?;
        }
        Ok(if self.resolved.is_some() { "systemd-resolved and /etc/resolv.conf" } else { PATH })
    }

    fn restore(&mut self) -> io::Result<()> {
        // Otherwise another profile takes the file over, and its names never go to the network's DNS servers.
        if self.peers.is_empty() {
            self.restore_file()?;
        }
        self.file = resolv_conf::read(Path::new(PATH));
        if let Some(Seen { links: Ok(links), .. }) = &mut self.resolved
            && !links.own.servers.is_empty()
        {
            resolved::revert(&self.profile.device())?;
            links.own = Upstream::default();
        }
        Ok(())
    }
}

/// The network that this process is on, with the name servers that its C library asks. Blocks.
pub(crate) fn own_network() -> Network {
    let file = resolv_conf::read(Path::new(PATH));
    let servers = if file.is_empty() && resolved::is_running() { vec![STUB] } else { resolv_conf::servers(&file) };
    let upstreams = vec![Upstream { servers, domains: Vec::new(), is_default: true }];
    Network { upstreams, gateways: gateways(), addresses: super::routes::addresses("") }
}

/// Waits for other profiles to finish their edits. In a container with a read-only `/run`, edits go ahead without it.
fn lock_edits() -> Option<File> {
    let locked = selvedge_proto::os::open_lock_file(Path::new(EDIT_LOCK)).and_then(|file| file.lock().map(|()| file));
    locked.inspect_err(|error| tracing::debug!(%error, "cannot lock `{EDIT_LOCK}`")).ok()
}

/// An IPv4 route in the main table.
struct Route {
    device: String,
    to: Ipv4Net,
    gateway: Ipv4Addr,
}

/// **Source** proc_pid_net(5).
fn routes() -> Vec<Route> {
    let route = |line: &str| {
        let columns: Vec<&str> = line.split_ascii_whitespace().collect();
        let address = |at: usize| Some(Ipv4Addr::from(u32::from_str_radix(columns.get(at)?, 16).ok()?.to_ne_bytes()));
        let to = Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?;
        Some(Route { device: columns[0].to_owned(), to, gateway: address(2)? })
    };
    text("/proc/net/route").lines().filter_map(route).collect()
}

fn gateways() -> Vec<IpAddr> {
    let v4 = routes().into_iter().filter(|route| route.to.prefix_len() == 0).map(|route| IpAddr::V4(route.gateway));
    let table = text("/proc/net/ipv6_route");
    let v6 = table.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_ascii_whitespace().collect();
        let gateway = u128::from_str_radix(columns.get(4).filter(|_| columns[1] == "00")?, 16).ok()?;
        Some(IpAddr::V6(Ipv6Addr::from_bits(gateway)))
    });
    v4.chain(v6).filter(|gateway| !gateway.is_unspecified()).collect()
}

fn text(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}
