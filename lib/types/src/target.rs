//! Targets as people type or paste them: a host, `host:port` or a URL.

use std::net::{IpAddr, Ipv6Addr};

use http::uri::Authority;

use crate::name::Pattern;

/// Why a target could not be parsed. The message never repeats the input, because a URL may contain a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTarget {
    /// The host is missing or malformed.
    #[error(
        "not a valid host name, IP address or URL: use a form such as `db.internal:5432` or `https://wiki.internal`"
    )]
    Host,
    /// The port is not a number, or is out of range.
    #[error("invalid port: use a number from 1 to 65535, as in `db.internal:5432`")]
    Port,
}

/// Extracts the host and port from a host name, `*.domain`, an IP address, `host:port` or a URL.
///
/// **Shape** The host is returned as written, without the brackets of an IPv6 address. The port is the explicit one,
/// or else the default of a well-known URL scheme.
///
/// **Errors** A network such as `10.0.0.0/8` is rejected rather than read as an address with a path.
pub fn host_and_port(text: &str) -> Result<(String, Option<u16>), InvalidTarget> {
    const PATH_START: [char; 4] = ['/', '\\', '?', '#'];
    let text = text.trim();
    let is_network = text
        .split_once('/')
        .is_some_and(|(address, prefix)| address.parse::<IpAddr>().is_ok() && prefix.parse::<u8>().is_ok());
    if is_network {
        return Err(InvalidTarget::Host);
    }
    let (scheme, rest) = text.split_once("://").filter(|(it, _)| !it.contains(PATH_START)).unwrap_or(("", text));
    // Pasted paths and user names are often not percent-encoded, so they are dropped before parsing.
    let authority = rest.split(PATH_START).next().and_then(|it| it.rsplit('@').next()).unwrap_or_default();
    if authority.parse::<IpAddr>().is_ok() {
        return Ok((authority.to_owned(), default_port(scheme)));
    }
    let host_len = match authority.parse::<Authority>() {
        Ok(parsed) => parsed.host().len(),
        // `http` does not accept internationalised names.
        Err(_) if !authority.is_ascii() => authority.find(':').unwrap_or(authority.len()),
        Err(_) => return Err(InvalidTarget::Host),
    };
    let (host, port) = authority.split_at(host_len);
    let host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) if address.parse::<Ipv6Addr>().is_ok() => address,
        None if host.parse::<IpAddr>().is_ok() || Pattern::parse(host).is_ok() => host,
        _ => return Err(InvalidTarget::Host),
    };
    if port.is_empty() {
        return Ok((host.to_owned(), default_port(scheme)));
    }
    match port.strip_prefix(':').map(str::parse::<u16>) {
        Some(Ok(port @ 1..)) => Ok((host.to_owned(), Some(port))),
        _ => Err(InvalidTarget::Port),
    }
}

/// The account in `root@host` or a URL, without a password.
pub fn account_in(text: &str) -> Option<&str> {
    let rest = text.trim().split_once("://").map_or(text.trim(), |(_, rest)| rest);
    let (user, _) = rest.split(['/', '\\', '?', '#']).next()?.rsplit_once('@')?;
    user.split(':').next()
}

fn default_port(scheme: &str) -> Option<u16> {
    Some(match scheme.to_ascii_lowercase().trim_start_matches("jdbc:") {
        "ftp" => 21,
        "ssh" | "sftp" | "scp" | "git+ssh" => 22,
        "telnet" => 23,
        "http" | "ws" => 80,
        "ldap" => 389,
        "https" | "wss" => 443,
        "smb" => 445,
        "ldaps" => 636,
        "mssql" | "sqlserver" => 1433,
        "mqtt" => 1883,
        "nfs" => 2049,
        "mysql" | "mariadb" => 3306,
        "rdp" => 3389,
        "postgres" | "postgresql" => 5432,
        "amqps" => 5671,
        "amqp" => 5672,
        "vnc" => 5900,
        "redis" | "rediss" => 6379,
        "mqtts" => 8883,
        "git" => 9418,
        "mongodb" => 27017,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_read_without_its_password() {
        for (text, account) in [
            ("root@db:22", Some("root")),
            ("postgres://app:secret@db/orders", Some("app")),
            ("https://wiki/@ann", None),
        ] {
            assert_eq!(account_in(text), account);
        }
    }

    #[test]
    fn hosts_addresses_and_urls_are_accepted() {
        for (text, host, port) in [
            ("wiki", "wiki", None),
            ("db.internal:5432", "db.internal", Some(5432)),
            ("*.corp.example", "*.corp.example", None),
            ("*.corp.example:443", "*.corp.example", Some(443)),
            ("bücher.example:80", "bücher.example", Some(80)),
            ("10.0.0.1", "10.0.0.1", None),
            ("10.0.0.1:22", "10.0.0.1", Some(22)),
            ("fd00::1:22", "fd00::1:22", None),
            ("[fd00::1]", "fd00::1", None),
            ("[fd00::1]:22", "fd00::1", Some(22)),
            (" HTTPS://wiki.internal/a b?to=ann@corp.example#top\n", "wiki.internal", Some(443)),
            ("http://[fd00::1]:8080/", "fd00::1", Some(8080)),
            ("http://10.0.0.1/8", "10.0.0.1", Some(80)),
            ("wiki.internal/login?next=https://other.internal", "wiki.internal", None),
            ("postgres://ann:p@ss@db.internal/shop", "db.internal", Some(5432)),
            ("jdbc:mysql://db.internal/shop", "db.internal", Some(3306)),
            ("ann@build.internal", "build.internal", None),
            ("other://db.internal", "db.internal", None),
            ("other://db.internal:7", "db.internal", Some(7)),
        ] {
            assert_eq!(host_and_port(text), Ok((host.to_owned(), port)), "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_part() {
        for text in ["", "https://", ":80", "a b", "a.*.example", "[wiki]:80", "[fd00::1", "10.0.0.256", "10.0.0.0/8"] {
            assert_eq!(host_and_port(text), Err(InvalidTarget::Host), "{text}");
        }
        for text in ["db:", "db:0", "db:65536", "db:ssh", "db:80-90", "https://db:99999/", "[fd00::1]22"] {
            assert_eq!(host_and_port(text), Err(InvalidTarget::Port), "{text}");
        }
    }
}
