//! Keeps receivers away from cloud metadata services. Private and loopback addresses are allowed.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use reqwest::Url;
use selvedge_broker_core::address::may_connect;

/// OpenStack's metadata service. Receivers may have other link-local IPv6 addresses.
const LINK_LOCAL_METADATA: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0xa9fe, 0xa9fe);

/// Checks the host of `host:port` if it is an IP address, in any spelling.
pub(super) fn check_literal(address: &str) -> io::Result<()> {
    let url = Url::parse(&format!("http://{}", address.trim())).ok();
    url.and_then(|url| url.host_str()?.trim_matches(['[', ']']).parse().ok()).map_or(Ok(()), check)
}

/// Resolves `host:port`. One forbidden address is enough to refuse, because a proxy may choose any of them.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    tokio::net::lookup_host(address).await?.map(|found| check(found.ip()).map(|()| found)).collect()
}

/// **Errors:** [`io::ErrorKind::PermissionDenied`] for a forbidden address.
pub(super) fn check(address: IpAddr) -> io::Result<()> {
    let is_neighbour = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local() && v6 != LINK_LOCAL_METADATA);
    if is_neighbour || address.is_unspecified() || may_connect(address, true) {
        return Ok(());
    }
    let why = format!("`{address}` is a link-local, multicast, reserved or cloud metadata address: use another");
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_addresses_are_refused_in_any_spelling_and_private_ones_are_not() {
        for host in
            ["169.254.169.254", "0xa9fea9fe", "[::ffff:169.254.169.254]", "[fd00:ec2::254]", "[fe80::a9fe:a9fe]"]
        {
            assert!(check_literal(&format!("{host}:80")).is_err(), "{host}");
        }
        for host in ["10.0.0.1", "127.0.0.1", "0.0.0.0", "[fd00::5]", "[fe80::1]", "siem.test"] {
            assert!(check_literal(&format!("{host}:514")).is_ok(), "{host}");
        }
    }
}
