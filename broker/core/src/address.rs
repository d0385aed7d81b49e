//! Which addresses brokers may connect to when an administrator enters an identity provider, channel or log receiver.
//!
//! Without this check, a URL could make a broker send requests into its own network, or to the metadata service that
//! hands out a cloud machine's credentials.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Services of cloud providers at addresses that are otherwise ordinary.
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// Returns true if brokers may connect to this address. `allow_private` is the broker's own
/// setting; it never covers link-local addresses.
pub fn may_connect(address: IpAddr, allow_private: bool) -> bool {
    if METADATA.contains(&address) {
        return false;
    }
    match address {
        IpAddr::V4(address) => match class_v4(address) {
            Class::Never => false,
            Class::Private => allow_private,
            Class::Public => true,
        },
        IpAddr::V6(address) => match embedded(address) {
            Some(inner) => may_connect(IpAddr::V4(inner), allow_private),
            None => match class_v6(address) {
                Class::Never => false,
                Class::Private => allow_private,
                Class::Public => true,
            },
        },
    }
}

enum Class {
    /// Link-local, or not the address of a single machine.
    Never,
    /// This machine or its network.
    Private,
    Public,
}

fn class_v4(address: Ipv4Addr) -> Class {
    let [a, b, c, _] = address.octets();
    if address.is_link_local() || address.is_multicast() || a == 0 || a >= 240 {
        Class::Never
    } else if address.is_loopback()
        || address.is_private()
        || (a == 100 && (64..128).contains(&b))
        || (a == 198 && (18..20).contains(&b))
        || (a, b, c) == (192, 0, 0)
    {
        Class::Private
    } else {
        Class::Public
    }
}

fn class_v6(address: Ipv6Addr) -> Class {
    if address.is_unicast_link_local() || address.is_multicast() || address.is_unspecified() {
        Class::Never
    } else if address.is_loopback() || address.is_unique_local() || address.segments()[0] & 0xffc0 == 0xfec0 {
        Class::Private
    } else {
        Class::Public
    }
}

/// The IPv4 address to which packets for this IPv6 address are translated.
fn embedded(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let segments = address.segments();
    let v4 = |high: u16, low: u16| Ipv4Addr::from(u32::from(high) << 16 | u32::from(low));
    match segments {
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] => Some(v4(high, low)),
        [0x2002, high, low, ..] => Some(v4(high, low)),
        // `::a.b.c.d`, which is obsolete, but not `::1`.
        [0, 0, 0, 0, 0, 0, high, low] if high != 0 => Some(v4(high, low)),
        _ => address.to_ipv4_mapped(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_is_always_refused_and_private_unless_allowed() {
        let verdicts = |address: &str| {
            let address = address.parse().unwrap();
            (may_connect(address, false), may_connect(address, true))
        };
        for never in [
            "169.254.169.254",
            "169.254.0.1",
            "fe80::1",
            "::ffff:169.254.169.254",
            "64:ff9b::a9fe:a9fe",
            "2002:a9fe:a9fe::1",
            "fd00:ec2::254",
            "100.100.100.200",
            "168.63.129.16",
            "0.0.0.0",
            "::",
            "224.0.0.1",
            "ff02::1",
            "255.255.255.255",
        ] {
            assert_eq!(verdicts(never), (false, false), "{never}");
        }
        for private in [
            "127.0.0.1",
            "127.8.8.8",
            "::1",
            "::ffff:127.0.0.1",
            "::7f00:1",
            "10.0.0.1",
            "172.16.0.1",
            "172.31.255.255",
            "192.168.1.1",
            "100.64.0.1",
            "fd12::1",
            "fec0::1",
            "64:ff9b::a00:1",
        ] {
            assert_eq!(verdicts(private), (false, true), "{private}");
        }
        for public in ["8.8.8.8", "172.32.0.1", "100.128.0.1", "2606:4700::1111", "64:ff9b::808:808"] {
            assert_eq!(verdicts(public), (true, true), "{public}");
        }
    }
}
