//! What `client up` needs from an operating system, apart from a TUN device.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use selvedge_types::name::is_in_zone;

use super::forwarded::Interface;
use crate::{Profile, Transport};

/// A machine's configuration. All functions block.
///
/// **Invariant:** whenever the process ends, [`Machine::restore`] of the next one undoes every change but an exit's block.
pub(crate) trait Machine: Default + Send + 'static {
    /// Name of the default profile's TUN device.
    const DEVICE: &str;
    /// Largest packet that the device takes.
    const MTU: u16;
    /// How long a new address of the device may take to become usable.
    const SETTLE: std::time::Duration;
    /// The system can accept the settings of [`Machine::redirect`] and still ignore them.
    const NEEDS_RESOLVER_CHECK: bool = false;

    /// The part of the machine that belongs to a profile.
    ///
    /// **Errors:** if this system has only the default profile.
    fn of(profile: &Profile) -> io::Result<Self>;

    /// Creates the device, which exists until it is dropped.
    fn create_device(name: &str) -> io::Result<tun_rs::AsyncDevice> {
        tun_rs::DeviceBuilder::new().name(name).mtu(Self::MTU).build_async()
    }

    /// The names of network devices, including those of all running profiles. Quick.
    fn devices() -> Vec<String>;

    /// A route of another device that takes addresses from `pool`, in words for the user.
    fn overlap(device: &str, pool: Ipv4Net) -> Option<String>;

    /// The machine's network configuration as files for a support request, by name.
    fn describe() -> Vec<(&'static str, String)>;

    /// The network that the machine is on. `own` is our name server.
    fn network(&mut self, own: Ipv4Addr) -> Network;

    /// Makes programs ask `own`, at least about `domains`, and says how. Called again and again, because other software
    /// changes the same settings.
    fn redirect(&mut self, own: Ipv4Addr, domains: &Domains) -> io::Result<&'static str>;

    /// Notes the DNS servers of other profiles. Each answers for all profiles, so while there is one, `redirect` and
    /// `restore` leave the settings that profiles share to it.
    fn share_with(&mut self, _servers: Vec<Ipv4Addr>) {}

    /// Makes a socket use the interface with this address, despite our routes. Quick.
    fn bind_to_interface(socket: &tokio::net::TcpSocket, address: IpAddr) -> io::Result<()> {
        socket.bind((address, 0).into())
    }

    /// Returns true if the system drops IPv4 replies to such a socket, because their source is routed to our device.
    fn has_strict_reverse_path() -> bool {
        false
    }

    /// The addresses from which connections to this machine are open.
    fn visitors() -> Vec<IpAddr>;

    /// Where a connection to the device has come from, if the system has forwarded it under this machine's address. Quick.
    fn forwarded_from(_: Transport, _from: SocketAddr, _to: SocketAddr) -> Option<Interface> {
        None
    }

    /// Makes exactly these networks lead to the device, besides those of its addresses. The routes end with the device.
    fn route(&mut self, networks: &[IpNet]) -> io::Result<()>;

    /// Checks that this machine can use an exit.
    fn check_exit() -> io::Result<()> {
        Err(io::Error::other("`client up --exit` needs Linux: use `client proxy --exit`, which cannot prevent leaks"))
    }

    /// Makes all traffic lead to the device, and blocks whatever else would leave the machine, except to `open`. Called again
    /// and again. The block outlasts the process and [`Machine::restore`].
    fn route_everything(&mut self, _open: &Exemptions) -> io::Result<()> {
        Self::check_exit()
    }

    /// Sets up only the block of [`Machine::route_everything`]. Needs neither the device nor a network.
    fn block(_open: &Exemptions) -> io::Result<()> {
        Self::check_exit()
    }

    /// Returns true if some process has left the block of [`Machine::route_everything`]. Quick.
    fn is_blocking() -> bool {
        false
    }

    /// Lifts that block.
    fn unblock() -> io::Result<()> {
        Ok(())
    }

    /// Undoes `redirect`, even that of an earlier process.
    fn restore(&mut self) -> io::Result<()>;
}

/// What bypasses an exit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Exemptions {
    /// What the user has chosen, apart from DNS.
    pub(crate) networks: Vec<IpNet>,
    /// Those who were connected to this machine, and could not undo the exit otherwise. Only for open connections.
    pub(crate) visitors: Vec<IpAddr>,
}

/// What programs have to ask us about.
#[derive(Clone, Debug, Default)]
pub(crate) struct Domains {
    /// The most important first; an empty one stands for all names.
    pub(crate) all: Vec<String>,
    /// Those of them in which names without a dot are looked for.
    pub(crate) search: Vec<String>,
}

/// The network that a machine is on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Network {
    /// Whom programs would ask without us.
    pub(crate) upstreams: Vec<Upstream>,
    /// Routers of the default routes.
    pub(crate) gateways: Vec<IpAddr>,
    /// The addresses of the other devices, with their networks.
    pub(crate) addresses: Vec<IpNet>,
}

/// The name servers of one interface, such as another VPN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Upstream {
    pub(crate) servers: Vec<SocketAddr>,
    /// The domains that they are asked about; an empty one stands for all.
    pub(crate) domains: Vec<String>,
    /// They are asked about names that are in nobody's domains.
    pub(crate) is_default: bool,
}

impl Network {
    /// The name servers that programs would ask about a name: those with the longest matching domain.
    pub(crate) fn servers_for(&self, name: &str) -> Vec<SocketAddr> {
        let rank = |upstream: &Upstream| {
            let matching = upstream.domains.iter().filter(|domain| domain.is_empty() || is_in_zone(name, domain));
            let longest = matching.map(|domain| domain.len() + 1).max();
            longest.or(upstream.is_default.then_some(0)).filter(|_| !upstream.servers.is_empty())
        };
        let best = self.upstreams.iter().filter_map(rank).max();
        let chosen = self.upstreams.iter().filter(|upstream| best.is_some() && rank(upstream) == best);
        chosen.flat_map(|upstream| upstream.servers.clone()).collect()
    }

    /// All name servers.
    pub(crate) fn servers(&self) -> impl Iterator<Item = SocketAddr> {
        self.upstreams.iter().flat_map(|upstream| upstream.servers.iter().copied())
    }
}

/// The address that this machine would send from to reach `to`. Sends nothing.
pub(super) fn source_for(to: IpAddr) -> Option<IpAddr> {
    Some(selvedge_proto::outbound::mark::udp_socket((to, 9).into()).ok()?.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_goes_to_the_servers_with_the_longest_matching_domain() {
        let upstream = |last: u8, domains: &[&str], is_default| Upstream {
            servers: vec![([192, 0, 2, last], 53).into()],
            domains: domains.iter().map(|domain| (*domain).to_owned()).collect(),
            is_default,
        };
        let upstreams = vec![upstream(1, &["example"], true), upstream(2, &["corp.example"], false)];
        let mut network = Network { upstreams, ..Network::default() };
        assert_eq!(network.servers_for("a.corp.example"), network.upstreams[1].servers);
        assert_eq!(network.servers_for("other.test"), network.upstreams[0].servers);
        network.upstreams.push(upstream(3, &[""], false));
        assert_eq!(network.servers_for("other.test"), network.upstreams[2].servers);
    }
}
