//! The network namespaces of the host and its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::Path;
use std::sync::Arc;

use selvedge_domain::rows::Transport;

use super::firewall;
use super::process::{self, file_id};
use super::sockets::Sockets;

/// One namespace.
pub(super) struct Network {
    pub(super) sockets: Sockets,
    /// Without loopback and link-local addresses.
    pub(super) addresses: BTreeSet<IpAddr>,
}

/// All namespaces at one moment.
pub(super) struct Networks {
    pub(super) host: Arc<Network>,
    pub(super) containers: Vec<Arc<Network>>,
    /// Ports of the host that lead to a container, each with its address if it is not for all.
    pub(super) published: Vec<(Transport, Option<IpAddr>, u16, SocketAddr)>,
}

impl Networks {
    /// Finds the namespaces of all processes, or of those in a cgroup.
    pub(super) fn find(cgroup: Option<&Path>) -> io::Result<Self> {
        let own = file_id("/proc/self/ns/net");
        let mut others = BTreeMap::new();
        for pid in process::all(cgroup) {
            let path = format!("/proc/{pid}/ns/net");
            let Some(id) = file_id(&path).filter(|id| Some(*id) != own && !others.contains_key(id)) else { continue };
            // In a user namespace of their own, anybody can make up a network with any address.
            if is_started_by_root(pid) {
                others.extend(File::open(path).ok().map(|file| (id, file)));
            }
        }
        let enter = |file: &File| {
            rustix::thread::move_into_link_name_space(file.as_fd(), None).ok()?;
            Network::here().ok().filter(|network| !network.addresses.is_empty()).map(Arc::new)
        };
        let containers = match others.is_empty() {
            true => Vec::new(),
            // On a thread of its own, which does not have to find its way back.
            false => std::thread::scope(|scope| scope.spawn(|| others.values().filter_map(enter).collect()).join())
                .unwrap_or_default(),
        };
        let published = if containers.is_empty() { Vec::new() } else { firewall::published() };
        Ok(Self { host: Arc::new(Network::here()?), containers, published })
    }

    /// The container with an address.
    pub(super) fn container(&self, address: IpAddr) -> Option<&Arc<Network>> {
        let found = self.containers.iter().find(|network| network.addresses.contains(&address));
        found.filter(|_| !self.host.addresses.contains(&address))
    }

    /// The host or container with an address.
    pub(super) fn with(&self, address: IpAddr) -> Option<&Arc<Network>> {
        let is_hosts = address.is_loopback() || self.host.addresses.contains(&address);
        if is_hosts { Some(&self.host) } else { self.container(address) }
    }

    /// The port under which other hosts know a destination.
    pub(super) fn public_port(&self, transport: Transport, to: SocketAddr) -> u16 {
        let published = self.published.iter().find(|(of, _, _, target)| (*of, *target) == (transport, to));
        published.map_or(to.port(), |(_, _, port, _)| *port)
    }
}

impl Network {
    fn here() -> io::Result<Self> {
        Ok(Self { sockets: Sockets::open()?, addresses: Self::addresses_here()? })
    }

    /// The addresses in this thread's namespace.
    pub(super) fn addresses_here() -> io::Result<BTreeSet<IpAddr>> {
        let address = |interface: nix::ifaddrs::InterfaceAddress| {
            let any = interface.address?;
            let v4 = any.as_sockaddr_in().map(|v4| v4.ip()).filter(|v4| !v4.is_link_local()).map(IpAddr::from);
            let v6 =
                || any.as_sockaddr_in6().map(|v6| v6.ip()).filter(|v6| !v6.is_unicast_link_local()).map(IpAddr::from);
            v4.or_else(v6).filter(|address| !address.is_loopback())
        };
        Ok(nix::ifaddrs::getifaddrs()?.filter_map(address).collect())
    }
}

/// Returns true if root has created the user namespace of a process.
#[allow(unsafe_code)]
fn is_started_by_root(pid: u32) -> bool {
    const NS_GET_OWNER_UID: libc::Ioctl = 0xb704;
    let Ok(users) = File::open(format!("/proc/{pid}/ns/user")) else { return false };
    let mut owner = libc::uid_t::MAX;
    // SAFETY: on a namespace, this request writes one user ID.
    unsafe { libc::ioctl(users.as_raw_fd(), NS_GET_OWNER_UID, &raw mut owner) == 0 && owner == 0 }
}
