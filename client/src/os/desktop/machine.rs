//! Windows and macOS for `client up`. This has never run on either.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use getifaddrs::Interface;
use ipnet::{IpNet, Ipv4Net};
use route_manager::{Route, RouteManager};

use crate::Profile;
use crate::os::pure::resolver_plan;
use crate::os::system::{self, resolver};
use crate::up::machine::{Domains, Machine, Network, Upstream};

/// How often the system is asked about its network, and compared with what we have set.
const INTERVAL: Duration = Duration::from_secs(2);

type Redirection = (Vec<String>, Vec<String>, Ipv4Addr);

/// This machine.
#[derive(Default)]
pub(crate) struct Desktop {
    network: Option<(Network, Instant)>,
    /// The domains that were last redirected, to which server, and when.
    redirected: Option<(Redirection, Instant)>,
    /// Nothing of ours is in the resolver's settings.
    is_restored: bool,
    /// The routes that we have added, and when they were last checked.
    routed: BTreeSet<IpNet>,
    routes_checked: Option<Instant>,
}

impl Machine for Desktop {
    const DEVICE: &str = system::DEVICE;
    const MTU: u16 = 9_000;
    // Windows first checks that no other machine has the address.
    const SETTLE: Duration = Duration::from_secs(5);
    const NEEDS_RESOLVER_CHECK: bool = true;

    fn of(profile: &Profile) -> io::Result<Self> {
        let reason =
            "on this system, only the default profile can run `up`: use `proxy`, `connect` or `run` for others";
        if profile.is_default() { Ok(Self::default()) } else { Err(io::Error::new(io::ErrorKind::Unsupported, reason)) }
    }

    fn create_device(name: &str) -> io::Result<tun_rs::AsyncDevice> {
        system::create_device(name, Self::MTU)
    }

    fn devices() -> Vec<String> {
        own_index().map(|_| Self::DEVICE.to_owned()).into_iter().collect()
    }

    fn overlap(_device: &str, pool: Ipv4Net) -> Option<String> {
        let own = own_index();
        let others = routes().into_iter().filter(|route| own.is_none() || route.if_index() != own);
        others
            .filter_map(|route| target(&route))
            .find(|to| IpNet::V4(pool).contains(to))
            .map(|to| format!("a route to {to}"))
    }

    fn describe() -> Vec<(&'static str, String)> {
        let output =
            |words: &[&str]| match Command::new(system::tool(words[0])).args(&words[1..]).stdin(Stdio::null()).output()
            {
                Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
                Err(error) => format!("cannot run `{}`: {error}\n", words[0]),
            };
        system::DESCRIPTIONS.iter().map(|(name, words)| (*name, output(words))).collect()
    }

    fn network(&mut self, own: Ipv4Addr) -> Network {
        self.network.take_if(|(_, at)| at.elapsed() > INTERVAL);
        let look = || {
            let servers = selvedge_link::os::name_servers().into_iter().filter(|server| server.ip() != own).collect();
            let address = |one: Interface| IpNet::with_netmask(one.address.ip_addr()?, one.address.netmask()?).ok();
            let defaults = routes().into_iter().filter(|route| route.prefix() == 0);
            let network = Network {
                upstreams: vec![Upstream { servers, domains: Vec::new(), is_default: true }],
                gateways: defaults
                    .filter_map(|route| route.gateway())
                    .filter(|router| !router.is_unspecified())
                    .collect(),
                addresses: interfaces().filter(|one| !is_own(one)).filter_map(address).collect(),
            };
            (network, Instant::now())
        };
        self.network.get_or_insert_with(look).0.clone()
    }

    fn redirect(&mut self, own: Ipv4Addr, domains: &Domains) -> io::Result<&'static str> {
        let wanted = (domains.all.clone(), domains.search.clone(), own);
        if self.redirected.as_ref().is_none_or(|(set, at)| *set != wanted || at.elapsed() > INTERVAL) {
            (self.redirected, self.is_restored) = (None, false);
            resolver::set(own, &resolver_plan::fitting(&domains.all), &domains.search)?;
            self.redirected = Some((wanted, Instant::now()));
        }
        Ok(resolver::NAME)
    }

    fn visitors() -> Vec<IpAddr> {
        system::visitors()
    }

    fn route(&mut self, networks: &[IpNet]) -> io::Result<()> {
        let wanted: BTreeSet<IpNet> = networks.iter().copied().collect();
        if wanted == self.routed && (wanted.is_empty() || self.routes_checked.is_some_and(|at| at.elapsed() < INTERVAL))
        {
            return Ok(());
        }
        let (mut manager, index) =
            (RouteManager::new()?, own_index().ok_or_else(|| io::Error::other("the network device no longer exists"))?);
        let own = manager.list()?.into_iter().filter(|route| route.if_index() == Some(index));
        // The system adds routes of its own to the device.
        let there = own
            .filter_map(|route| target(&route))
            .filter(|to| self.routed.contains(to) || wanted.contains(to))
            .collect();
        let mut outcome = Ok(());
        for (to, is_new) in resolver_plan::route_changes(&there, &wanted) {
            let route = Route::new(to.addr(), to.prefix_len()).with_if_index(index);
            let done = if is_new { manager.add(&route) } else { manager.delete(&route) };
            outcome = outcome
                .and(done.map_err(|error| io::Error::other(format!("cannot change the route to {to}: {error}"))));
        }
        // After a failure, both old and new ones may be there.
        self.routed = if outcome.is_ok() { wanted } else { &self.routed | &wanted };
        self.routes_checked = outcome.is_ok().then(Instant::now);
        outcome
    }

    fn restore(&mut self) -> io::Result<()> {
        if !self.is_restored {
            self.redirected = None;
            resolver::set(Ipv4Addr::UNSPECIFIED, &[], &[])?;
            self.is_restored = true;
        }
        Ok(())
    }
}

fn interfaces() -> impl Iterator<Item = Interface> {
    getifaddrs::getifaddrs().into_iter().flatten()
}

fn is_own(interface: &Interface) -> bool {
    system::label(interface) == Desktop::DEVICE
}

fn own_index() -> Option<u32> {
    interfaces().find(is_own)?.index
}

fn routes() -> Vec<Route> {
    RouteManager::new().and_then(|mut manager| manager.list()).unwrap_or_default()
}

fn target(route: &Route) -> Option<IpNet> {
    IpNet::new(route.destination(), route.prefix()).ok()
}
