//! The addresses inside a phone's WireGuard tunnel, and its configuration file.
//!
//! **Invariant:** phones store these addresses, so they cannot change between releases.

use std::net::{Ipv4Addr, Ipv6Addr};

/// The network from which private names get their addresses.
pub const POOL: &str = "100.127.0.0/16";
/// The address of every phone. Portals tell phones apart by their keys.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(100, 127, 0, 1);
/// The address of every phone whose configuration has IPv6 networks.
pub const ADDRESS_V6: Ipv6Addr = Ipv6Addr::new(0xfd5e, 0x1fed, 0x6e7f, 0, 0, 0, 0, 1);
/// The portal's address, with DNS on port 53 and the status page on port 80.
pub const SERVER: Ipv4Addr = Ipv4Addr::new(100, 127, 0, 2);
/// The host name of the status page.
pub const HOSTNAME: &str = "phone.selvedge.internal";
/// The largest packet inside the tunnel, in bytes.
pub const MTU: usize = 1280;
/// The default UDP port of portals.
pub const PORT: u16 = 51820;

/// A phone's configuration without its private key. The fields must have been validated: they are written unescaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The portal group's public key, in base64.
    pub server_key: String,
    /// The portal group's `HOST:PORT`.
    pub endpoint: String,
    /// Networks that are routed into the tunnel in addition to [`POOL`].
    pub networks: Vec<String>,
    /// DNS search domains.
    pub search: Vec<String>,
}

impl Configuration {
    /// Writes the file for `wg-quick` and the WireGuard apps. `private_key` is in base64.
    pub fn render(&self, private_key: &str) -> String {
        let Self { server_key, endpoint, networks, search } = self;
        let has_ipv6 = networks.iter().any(|network| network.contains(':'));
        let ipv6 = if has_ipv6 { format!(", {ADDRESS_V6}/128") } else { String::new() };
        let appended = |items: &[String]| items.iter().flat_map(|item| [", ", item.as_str()]).collect::<String>();
        let networks = appended(networks);
        let search = appended(search);
        // The keep-alive holds NAT mappings open, and tells the portal the new address of a phone that only receives.
        format!(
            "[Interface]\n\
             PrivateKey = {private_key}\n\
             Address = {ADDRESS}/32{ipv6}\n\
             DNS = {SERVER}{search}\n\
             MTU = {MTU}\n\
             \n\
             [Peer]\n\
             PublicKey = {server_key}\n\
             AllowedIPs = {POOL}{networks}\n\
             Endpoint = {endpoint}\n\
             PersistentKeepalive = 25\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_has_an_ipv6_address_only_for_ipv6_networks() {
        let mut configuration = Configuration {
            server_key: "public".to_owned(),
            endpoint: "vpn.test:51820".to_owned(),
            networks: vec!["10.0.0.0/24".to_owned()],
            search: vec!["corp.test".to_owned()],
        };
        assert_eq!(
            configuration.render("private"),
            "[Interface]\nPrivateKey = private\nAddress = 100.127.0.1/32\nDNS = 100.127.0.2, corp.test\nMTU = 1280\n\n\
             [Peer]\nPublicKey = public\nAllowedIPs = 100.127.0.0/16, 10.0.0.0/24\nEndpoint = vpn.test:51820\n\
             PersistentKeepalive = 25\n"
        );
        configuration.networks.push("2001:db8::/64".to_owned());
        assert!(configuration.render("private").contains("Address = 100.127.0.1/32, fd5e:1fed:6e7f::1/128\n"));
    }
}
