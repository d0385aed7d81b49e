//! Keeps channels away from link-local addresses and cloud metadata services. Unlike identity providers, they may always
//! have private addresses, where mail relays and monitors usually are.

use std::io;
use std::net::{IpAddr, SocketAddr};

use selvedge_broker_core::address::may_connect;

use super::Error;

const FORBIDDEN: &str = "a link-local, multicast, reserved or cloud metadata address, which brokers do not connect to";

/// Checks the host in a channel's `field`, if it is an address.
pub(super) fn check_host(field: &'static str, host: &str) -> Result<(), Error> {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if !may_connect(address, true) => Err(Error::setting(field, format!("has {FORBIDDEN}"))),
        _ => Ok(()),
    }
}

/// Resolves a host. The caller must connect to exactly these addresses, because a second DNS response may differ.
pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = host.trim_matches(['[', ']']).to_owned();
    checked(tokio::net::lookup_host((host, port)).await?.collect())
}

/// One forbidden address is enough to refuse, because a proxy may choose any of them.
fn checked(found: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    if found.iter().any(|address| !may_connect(address.ip(), true)) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("the host resolves to {FORBIDDEN}")));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_refused_if_any_of_its_addresses_is_forbidden() {
        for (other, is_allowed) in [("[::1]:25", true), ("169.254.169.254:25", false), ("[fe80::1]:25", false)] {
            let found = vec!["10.0.0.1:25".parse().unwrap(), other.parse().unwrap()];
            assert_eq!(checked(found).is_ok(), is_allowed, "{other}");
        }
    }
}
