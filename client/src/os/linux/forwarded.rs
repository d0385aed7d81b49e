//! Finds the interface that a translated connection has come from: the kernel's connection tracking has its original source,
//! and the routing table the interface that replies take.
//!
//! **Source** Linux, `include/uapi/linux/netfilter/nfnetlink_conntrack.h`; `rtnetlink(7)`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use rustix::net::netlink::NETFILTER;
use selvedge_link::os::netlink::{Netlink, attribute, bytes, find};
use selvedge_link::os::sock_diag::{IPV4, IPV6, TCP, UDP};

use crate::Transport;
use crate::up::forwarded::Interface;

const CONNTRACK_GET: u16 = 0x101;
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const TUPLE_ADDRESSES: u16 = 1;
const TUPLE_PORTS: u16 = 2;
const NESTED: u16 = 0x8000;
const ROUTE_GET: u16 = 26;
const ROUTE_HEADER_BYTES: usize = 12;
const ROUTE_TYPE_AT: usize = 7;
const ROUTE_TYPE_LOCAL: u8 = 2;
const ROUTE_DESTINATION: u16 = 1;
const ROUTE_INTERFACE: u16 = 4;
/// How the interfaces of Docker, Podman, Kubernetes, LXC, Incus, systemd-nspawn, libvirt, Multipass, VirtualBox and VMware begin.
const LOCAL_PREFIXES: [&str; 14] = [
    "docker", "podman", "cni", "cali", "lxc", "lxdbr", "incusbr", "ve-", "vz-", "virbr", "mpqemubr", "vboxnet",
    "vmnet", "nerdctl",
];

/// `None` if the connection is this machine's own.
pub(super) fn interface_of(transport: Transport, from: SocketAddr, to: SocketAddr) -> Option<Interface> {
    // Asking would load connection tracking.
    if !can_translate() {
        return None;
    }
    let name = match original_source(transport, from, to) {
        Ok(source) if source == octets(from.ip()) => return None,
        Ok(source) => route_to(&source).transpose()?,
        Err(error) if error.kind() == io::ErrorKind::NotFound || !is_router(from.ip()) => return None,
        Err(error) => Err(error),
    };
    let name = name.inspect_err(|error| tracing::debug!(%error, "cannot find the origin of a connection"));
    let name = name.unwrap_or_else(|_| "unknown".to_owned());
    Some(Interface { is_local: is_local(&name), name })
}

/// Returns true for an interface that leads only to containers or virtual machines on this machine.
pub(super) fn is_local(name: &str) -> bool {
    has_local_name(name) && !has_hardware_port(name)
}

/// Without connection tracking, no forwarded packet gets this machine's address.
pub(super) fn can_translate() -> bool {
    Path::new("/proc/sys/net/netfilter/nf_conntrack_count").exists()
}

fn original_source(transport: Transport, from: SocketAddr, to: SocketAddr) -> io::Result<Vec<u8>> {
    let (family, source) = if from.is_ipv4() { (IPV4, 1) } else { (IPV6, 3) };
    let protocol = if transport == Transport::Udp { UDP } else { TCP };
    let addresses = [attribute(source, &octets(to.ip())), attribute(source + 1, &octets(from.ip()))];
    let port = from.port().to_be_bytes();
    let ports = match (to.port(), from.is_ipv4()) {
        // For a ping: the protocol, and the identifier, type and code of its reply.
        (0, true) => vec![attribute(1, &[1]), attribute(4, &port), attribute(5, &[0]), attribute(6, &[0])],
        (0, false) => vec![attribute(1, &[58]), attribute(7, &port), attribute(8, &[129]), attribute(9, &[0])],
        _ => vec![attribute(1, &[protocol]), attribute(2, &to.port().to_be_bytes()), attribute(3, &port)],
    };
    let tuple =
        [attribute(TUPLE_ADDRESSES | NESTED, &addresses.concat()), attribute(TUPLE_PORTS | NESTED, &ports.concat())];
    let request = [vec![family, 0, 0, 0], attribute(TUPLE_REPLY | NESTED, &tuple.concat())].concat();
    let parse =
        |body: &[u8]| Some(find(find(find(body.get(4..)?, TUPLE_ORIGINAL)?, TUPLE_ADDRESSES)?, source)?.to_vec());
    let mut found = None;
    Netlink::open(NETFILTER)?.request(CONNTRACK_GET, 0, &request, |body| found = parse(body))?;
    // If the application's packet came first after a pause, the kernel has the flow the other way round.
    found
        .map(|source| if source == octets(to.ip()) { octets(from.ip()) } else { source })
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The interface that leads to an address; none if it is one of this machine's.
fn route_to(address: &[u8]) -> io::Result<Option<String>> {
    let mut request = if address.len() == 4 { vec![IPV4, 32] } else { vec![IPV6, 128] };
    request.resize(ROUTE_HEADER_BYTES, 0);
    request.extend(attribute(ROUTE_DESTINATION, address));
    let parse = |body: &[u8]| {
        Some((*body.get(ROUTE_TYPE_AT)?, bytes(find(body.get(ROUTE_HEADER_BYTES..)?, ROUTE_INTERFACE)?, 0)?))
    };
    let mut found = None;
    Netlink::open(None)?.request(ROUTE_GET, 0, &request, |body| found = parse(body))?;
    match found.ok_or(io::ErrorKind::InvalidData)? {
        (ROUTE_TYPE_LOCAL, _) => Ok(None),
        (_, index) => {
            Ok(Some(nix::net::if_::if_indextoname(u32::from_ne_bytes(index))?.to_string_lossy().into_owned()))
        }
    }
}

fn is_router(address: IpAddr) -> bool {
    let setting = if address.is_ipv4() { "ipv4/ip_forward" } else { "ipv6/conf/all/forwarding" };
    !std::fs::read(format!("/proc/sys/net/{setting}")).is_ok_and(|value| value.starts_with(b"0"))
}

fn has_local_name(name: &str) -> bool {
    let is_docker_network = name.strip_prefix("br-").is_some_and(|id| id.len() == 12 && hex::decode(id).is_ok());
    is_docker_network || LOCAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// A bridge with a network card below it, also through a VLAN or a bond, leads to other machines too.
fn has_hardware_port(name: &str) -> bool {
    let mut entries = std::fs::read_dir(format!("/sys/class/net/{name}")).into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        let lower = name.to_str().and_then(|name| name.strip_prefix("lower_"));
        lower.is_some_and(|lower| entry.path().join("device").exists() || has_hardware_port(lower))
    })
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().into(),
        IpAddr::V6(v6) => v6.octets().into(),
    }
}
