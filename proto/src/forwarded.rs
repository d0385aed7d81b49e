//! The caller's address behind a web server that terminates TLS.
//!
//! **Invariant:** only what a listed proxy has appended to `X-Forwarded-For` counts. A request without it has no caller: the
//! proxy's own address, which is often loopback, never stands in.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use ipnet::IpNet;

/// Why a proxy's request is refused if [`caller`] finds nobody.
pub const MISSING: &str = "the web server in front must send the caller's address in `X-Forwarded-For`";

/// Returns true if the address belongs to one of the proxies.
pub fn is_listed(address: IpAddr, proxies: &[IpNet]) -> bool {
    proxies.iter().any(|network| network.contains(&address.to_canonical()))
}

/// For a request from a listed proxy: the last forwarded address that is not a proxy's, or the first if all are.
pub fn caller(headers: &HeaderMap, proxies: &[IpNet]) -> Option<IpAddr> {
    let lines = headers.get_all("x-forwarded-for");
    let mut caller = None;
    for entry in lines.iter().rev().flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
        let text = std::str::from_utf8(entry).ok()?.trim();
        let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|it| it.ip())).ok()?;
        caller = Some(address.to_canonical());
        if !is_listed(address, proxies) {
            break;
        }
    }
    caller
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_proxies_have_appended_count() {
        let proxies = ["127.0.0.1/32".parse().unwrap(), "10.0.0.0/24".parse().unwrap()];
        for (lines, expected) in [
            ("", None),
            ("192.0.2.7", Some("192.0.2.7")),
            ("127.0.0.1, 192.0.2.7", Some("192.0.2.7")),
            ("198.51.100.1\n192.0.2.7, 10.0.0.2", Some("192.0.2.7")),
            ("nonsense, ::ffff:192.0.2.7", Some("192.0.2.7")),
            ("[2001:db8::7]:4711", Some("2001:db8::7")),
            ("10.0.0.9", Some("10.0.0.9")),
            ("192.0.2.7, unknown, 10.0.0.2", None),
            ("192.0.2.7,", None),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines.lines() {
                headers.append("x-forwarded-for", line.parse().unwrap());
            }
            assert_eq!(caller(&headers, &proxies).map(|it| it.to_string()).as_deref(), expected, "{lines}");
        }
    }
}
