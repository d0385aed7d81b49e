//! Networks on which applications are reached directly.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use super::machine::{Network, source_for};

/// A network, identified by conditions that must all be met.
///
/// **Shape**: `dns=10.0.0.53,gateway=10.0.0.1,network=10.0.0.0/16`, with at least one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trusted(Vec<Condition>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    NameServer(IpAddr),
    Gateway(IpAddr),
    Range(IpNet),
}

impl FromStr for Trusted {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let condition = |part: &str| {
            let (key, value) = part.split_once('=')?;
            match (key.trim().to_ascii_lowercase().as_str(), value.trim()) {
                ("dns", address) => address.parse().ok().map(Condition::NameServer),
                ("gateway", address) => address.parse().ok().map(Condition::Gateway),
                ("network", range) => range.parse().ok().map(Condition::Range),
                _ => None,
            }
        };
        let wrong = |part| format!("`{part}` is not of the form dns=ADDRESS, gateway=ADDRESS or network=CIDR");
        text.split(',').map(|part| condition(part).ok_or_else(|| wrong(part))).collect::<Result<_, _>>().map(Self)
    }
}

impl Trusted {
    /// Returns true if the machine is on this network. `own` is its address on our device, which does not count.
    pub(super) fn is(&self, network: &Network, own: IpAddr) -> bool {
        self.0.iter().all(|condition| match condition {
            Condition::NameServer(address) => network.servers().any(|server| server.ip() == *address),
            Condition::Gateway(address) => network.gateways.contains(address),
            Condition::Range(range) => {
                let probes = range.hosts().take(1).chain(network.gateways.iter().copied());
                probes.filter_map(source_for).any(|source| source != own && range.contains(&source))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::up::machine::Upstream;

    #[test]
    fn all_conditions_must_be_met() {
        let upstream = Upstream { servers: vec![([127, 0, 0, 5], 53).into()], ..Upstream::default() };
        let network =
            Network { upstreams: vec![upstream], gateways: vec![[127, 0, 0, 6].into()], addresses: Vec::new() };
        let is = |text: &str| text.parse::<Trusted>().unwrap().is(&network, [100, 127, 0, 1].into());
        assert!(is("dns=127.0.0.5") && is("DNS=127.0.0.5, gateway=127.0.0.6,network=127.0.0.0/8"));
        assert!(!is("dns=127.0.0.5,gateway=127.0.0.7") && !is("dns=127.0.0.6") && !is("network=127.9.0.0/16"));
        assert!(
            ["", "dns", "dns=x", "ssid=office", "dns=127.0.0.5,"].iter().all(|text| text.parse::<Trusted>().is_err())
        );
    }
}
