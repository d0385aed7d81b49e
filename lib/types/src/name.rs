//! Names of objects and hosts, and the patterns that match hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use crate::limits::NAME_CHARS_MAX;

/// Why a name was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The name of an object is empty, too long or contains invalid characters.
    #[error(
        "`{0}` is not a valid name: use up to {NAME_CHARS_MAX} letters, digits, `.`, `_`, `-`, `@`, `/` and inner \
         spaces"
    )]
    Object(String),
    /// The name of a device is empty, too long or contains invisible characters.
    #[error("{0:?} is not a valid device name: up to {NAME_CHARS_MAX} visible characters and inner spaces")]
    Device(String),
    /// Not a valid host name or address.
    #[error("`{0}` is not a valid host name")]
    Host(String),
    /// Not a valid host name pattern.
    #[error("`{0}` is not a valid host name or `*.domain` pattern")]
    Pattern(String),
}

/// Checks the name of an object (segment, group, policy, ...).
pub fn check_object(name: &str) -> Result<(), Error> {
    let fine = !name.is_empty()
        && name.chars().count() <= NAME_CHARS_MAX
        && name.trim() == name
        && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '@' | ' ' | '/'));
    if fine { Ok(()) } else { Err(Error::Object(name.chars().take(64).collect())) }
}

/// Returns true for characters that break a line, hide text or change its direction.
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{e0000}'..='\u{e007f}')
}

/// Checks the name of a device, which is whatever its owner has called it: `Ann’s MacBook Pro (2)`. Characters that
/// break a line, hide text or change its direction are refused.
pub fn check_device(name: &str) -> Result<(), Error> {
    let fine =
        (1..=NAME_CHARS_MAX).contains(&name.chars().count()) && name.trim() == name && !name.contains(is_invisible);
    if fine { Ok(()) } else { Err(Error::Device(name.chars().take(64).collect())) }
}

/// A host in canonical form: a lower-case ASCII name without a trailing dot, or an address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Host {
    /// A DNS name.
    Name(String),
    /// An address; IPv4-mapped IPv6 addresses become IPv4.
    Address(IpAddr),
}

/// Returns true for addresses that mean something only within one network or machine, and so are not on the internet.
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            // The last is the shared address space of RFC 6598.
            v4.is_private()
                || v4.is_loopback()
                || v4.is_link_local()
                || matches!(v4.octets(), [0, ..] | [100, 64..=127, ..])
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
    }
}

/// Returns true for a unicast address on the internet. Stricter than the opposite of [`is_private`]: IPv6 addresses that embed
/// an IPv4 address do not count, because a translator or relay would turn them into that address.
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            // Protocol assignments, Azure's metadata service, benchmarking, and multicast or reserved.
            !is_private(v4.into())
                && !matches!(v4.octets(), [192, 0, 0, _] | [168, 63, 129, 16] | [198, 18 | 19, ..] | [224..=255, ..])
        }
        IpAddr::V6(v6) => match v6.segments() {
            // Teredo, 6to4 and ISATAP. NAT64's prefixes are outside the global range.
            [0x2001, 0, ..] | [0x2002, ..] | [.., 0 | 0x200, 0x5efe, _, _] => false,
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}

impl Host {
    /// Parses a host as written by a person or program, and converts it to canonical form.
    ///
    /// **Source** RFC 1035 (lengths), UTS 46 (Unicode folding).
    pub fn parse(text: &str) -> Result<Self, Error> {
        let wrong = || Error::Host(text.chars().take(64).collect());
        let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return Ok(Self::Address(address.to_canonical()));
        }
        let undotted = text.strip_suffix('.').unwrap_or(text);
        if undotted.is_empty() || undotted.len() > 1_000 {
            return Err(wrong());
        }
        // ASCII names have the same meaning in every build, whatever its Unicode tables.
        let ascii = match undotted.is_ascii() {
            true => undotted.to_ascii_lowercase(),
            false => idna::domain_to_ascii_cow(undotted.as_bytes(), idna::AsciiDenyList::URL)
                .map_err(|_| wrong())?
                .to_ascii_lowercase(),
        };
        let ascii = ascii.strip_suffix('.').unwrap_or(&ascii).to_owned();
        let labels_fine = ascii.split('.').all(|label| {
            !label.is_empty()
                && label.len() <= 63
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_'))
        });
        let numeric_end = ascii.rsplit('.').next().is_some_and(|last| last.bytes().all(|b| b.is_ascii_digit()));
        if ascii.len() > 253 || !labels_fine || numeric_end {
            return Err(wrong());
        }
        Ok(Self::Name(ascii))
    }
}

impl std::fmt::Display for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(address) => address.fmt(f),
        }
    }
}

/// The address that a canonical name below `in-addr.arpa` or `ip6.arpa` stands for.
///
/// **Source** RFC 1035, section 3.5; RFC 3596, section 2.5.
pub fn reversed(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        return octets.rsplit('.').collect::<Vec<_>>().join(".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    }
    let digits: Vec<&str> = name.strip_suffix(".ip6.arpa")?.rsplit('.').collect();
    let is_whole = digits.len() == 32 && digits.iter().all(|digit| digit.len() == 1);
    let bits = u128::from_str_radix(&digits.concat(), 16).ok().filter(|_| is_whole)?;
    Some(Ipv6Addr::from_bits(bits).into())
}

/// Host names of a segment: one exact name, or every name below a domain (`*.x`, which does not include `x`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Pattern {
    /// One name.
    Exact(String),
    /// Every name below this domain, at any depth.
    Below(String),
}

impl Pattern {
    /// Parses `name` or `*.name`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let wrong = || Error::Pattern(text.chars().take(64).collect());
        let (below, rest) = match text.strip_prefix("*.") {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        match Host::parse(rest) {
            Ok(Host::Name(name)) if below => Ok(Self::Below(name)),
            Ok(Host::Name(name)) => Ok(Self::Exact(name)),
            _ => Err(wrong()),
        }
    }

    /// Returns true if a canonical name matches the pattern.
    pub fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == name,
            Self::Below(domain) => is_below(name, domain),
        }
    }
}

impl std::fmt::Display for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Exact(name) => f.write_str(name),
            Self::Below(domain) => write!(f, "*.{domain}"),
        }
    }
}

/// Returns true if `name` is below `domain` (at any depth, but not the domain itself).
pub fn is_below(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.len() > 1 && rest.ends_with('.'))
}

/// Returns true if `name` is `domain` or below it.
pub fn is_in_zone(name: &str, domain: &str) -> bool {
    name == domain || is_below(name, domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_a_private_address_is_public() {
        let others = "10.0.0.1 127.0.0.1 169.254.169.254 100.64.0.1 0.0.0.0 224.0.0.1 255.255.255.255 168.63.129.16 ::1 :: fe80::1 \
            fd00::1 fec0::1 ff02::1 ::ffff:10.0.0.1 ::10.0.0.1 ::ffff:0:10.0.0.1 64:ff9b::10.0.0.1 64:ff9b:1::a00:1 2002:a00:1::1 \
            2001:0:4136:e378::f5ff:fffe 2001:db8::5efe:10.0.0.1";
        assert_eq!(others.split_whitespace().find(|text| is_public(text.parse().unwrap())), None);
        assert!(
            ["198.51.100.1", "::ffff:198.51.100.1", "2001:db8::1"].iter().all(|text| is_public(text.parse().unwrap()))
        );
    }

    #[test]
    fn only_a_complete_reverse_name_stands_for_an_address() {
        assert_eq!(reversed("4.3.2.10.in-addr.arpa"), "10.2.3.4".parse().ok());
        assert_eq!(reversed(&format!("1.{}d.f.ip6.arpa", "0.".repeat(29))), "fd00::1".parse().ok());
        for name in ["2.10.in-addr.arpa", "256.3.2.10.in-addr.arpa", "d.f.ip6.arpa", "crm.internal"] {
            assert_eq!(reversed(name), None, "{name}");
        }
    }

    #[test]
    fn hosts_are_converted_to_canonical_form() {
        assert_eq!(Host::parse("CRM.Internal.").unwrap().to_string(), "crm.internal");
        assert_eq!(Host::parse("[::ffff:10.0.0.1]").unwrap().to_string(), "10.0.0.1");
        assert_eq!(Host::parse("bücher.example").unwrap().to_string(), "xn--bcher-kva.example");
    }

    #[test]
    fn malformed_hosts_are_rejected() {
        for text in
            ["", ".", "a..b", "*.x", "-a.b", "a b", "a/b", "1.2.3", "0x7f.1", "127.1", "a\0b", &"a.".repeat(200)]
        {
            assert!(Host::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_wildcard_matches_any_depth_below_but_not_the_domain_itself() {
        let pattern = Pattern::parse("*.corp.example").unwrap();
        assert!(pattern.matches("a.corp.example"));
        assert!(pattern.matches("a.b.corp.example"));
        assert!(!pattern.matches("corp.example"));
        assert!(!pattern.matches("acorp.example"));
        assert!(Pattern::parse("*").is_err() && Pattern::parse("*.").is_err() && Pattern::parse("a.*.b").is_err());
    }

    #[test]
    fn a_device_may_have_any_visible_name() {
        for name in ["Ann’s MacBook Pro (2)", "MacBook\u{a0}Air de Zoe\u{301}", "Bob's PC #3, \"old\"", "👩\u{200d}💻"]
        {
            assert_eq!(check_device(name), Ok(()));
        }
        for name in ["", " a", "a\nb", "a\u{1b}[2J", "a\u{202e}b", "a\u{2028}b", &"a".repeat(129)] {
            assert!(check_device(name).is_err(), "{name:?}");
        }
    }
}
