//! The machine's addresses, and the routes of our device.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use nix::sys::socket::SockaddrStorage;
use route_manager::{Route, RouteManager};
use selvedge_proto::cause;

use crate::Profile;

/// Tells our routes from those that the kernel adds. An equal route of another VPN wins unless its metric is higher.
const METRIC: u32 = 94;

pub(super) const MAIN_TABLE: u8 = 254;

/// The state of a listening socket in the kernel's tables.
const LISTENING: &str = "0A";

/// The addresses of all devices but one, with their networks.
pub(super) fn addresses(except: &str) -> Vec<IpNet> {
    interfaces().into_iter().filter(|(device, _)| device != except).map(|(_, address)| address).collect()
}

/// Each address of the machine with its network, after the name of its device.
pub(super) fn interfaces() -> Vec<(String, IpNet)> {
    let ip = |any: SockaddrStorage| {
        any.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip())).or_else(|| Some(any.as_sockaddr_in6()?.ip().into()))
    };
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter_map(|one| Some((one.interface_name, IpNet::with_netmask(ip(one.address?)?, ip(one.netmask?)?).ok()?)))
        .collect()
}

/// Adds the routes that are missing, and deletes those that are no longer wanted.
pub(super) fn set(device: &str, table: u8, wanted: &[IpNet]) -> io::Result<()> {
    let (mut manager, index) = (RouteManager::new()?, nix::net::if_::if_nametoindex(device)?);
    // While a network passes from one profile to another, both have a route, and the kernel refuses equal ones.
    let metric = if Profile::of_device(device).is_some_and(|it| !it.is_default()) { METRIC + index } else { METRIC };
    let own = manager
        .list()?
        .into_iter()
        .filter(|route| (route.if_index(), route.metric(), route.table()) == (Some(index), Some(metric), table));
    let there: BTreeSet<IpNet> = own.filter_map(|route| IpNet::new(route.destination(), route.prefix()).ok()).collect();
    let wanted: BTreeSet<IpNet> = wanted.iter().copied().collect();
    let route =
        |to: &IpNet| Route::new(to.addr(), to.prefix_len()).with_if_index(index).with_metric(metric).with_table(table);
    let mut outcome = Ok(());
    // New ones first, so that no packet takes another way in between.
    for (to, is_new) in
        wanted.difference(&there).map(|to| (to, true)).chain(there.difference(&wanted).map(|to| (to, false)))
    {
        let done = if is_new { manager.add(&route(to)) } else { manager.delete(&route(to)) };
        outcome = outcome.and(done.map_err(|error| {
            io::Error::other(format!("cannot change the route to {to}: {}", cause::describe(&error)))
        }));
    }
    outcome
}

/// The addresses from which TCP connections to this machine are open.
pub(super) fn visitors() -> Vec<IpAddr> {
    const ESTABLISHED: &str = "01";
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|table| std::fs::read_to_string(table).unwrap_or_default()).concat();
    let sockets = tables.lines().filter_map(|line| {
        let mut columns = line.split_ascii_whitespace().skip(1);
        Some((columns.next()?.split_once(':')?.1, columns.next()?.split_once(':')?.0, columns.next()?))
    });
    let listening: BTreeSet<&str> =
        sockets.clone().filter(|(.., state)| *state == LISTENING).map(|(port, ..)| port).collect();
    let accepted = sockets.filter(|(port, _, state)| *state == ESTABLISHED && listening.contains(port));
    accepted.filter_map(|(_, remote, _)| address_in_table(remote)).collect()
}

/// The addresses of the TCP listeners that can be reached on localhost. Blocks.
pub(crate) fn localhost_services() -> BTreeSet<SocketAddr> {
    let listener = |line: String| {
        let mut columns = line.split_ascii_whitespace().skip(1);
        let (address, port) = columns.next()?.split_once(':')?;
        let address = SocketAddr::new(address_in_table(address)?, u16::from_str_radix(port, 16).ok()?);
        (columns.nth(1)? == LISTENING).then_some(address)
    };
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open);
    // Listeners come first, and the rest of a table can be long.
    let all = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok).skip(1).map_while(listener));
    let mut services = BTreeSet::new();
    for address in all.filter(|address| address.ip().is_loopback() || address.ip().is_unspecified()) {
        services.insert(address);
        // The table does not say whether a listener on `::` takes IPv4 too. Most do.
        services.extend(address.ip().is_unspecified().then(|| SocketAddr::from(([0; 4], address.port()))));
    }
    services
}

/// Such a table has 32-bit words in native byte order.
fn address_in_table(text: &str) -> Option<IpAddr> {
    let words = hex::decode(text).ok()?;
    let bytes: Vec<u8> = words.as_chunks().0.iter().flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()).collect();
    let v4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok().map(|address| address.to_canonical())
}
