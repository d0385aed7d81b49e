//! Compares sets of host names and addresses.

use ipnet::IpNet;

use crate::name::{Host, Pattern, is_in_zone};
use crate::rows::{Delegation, Segment};
use crate::segment::parse_network;

/// The hosts and networks of a segment or an allotment.
pub(super) struct Destinations {
    pub hosts: Vec<Pattern>,
    pub networks: Vec<IpNet>,
}

impl Destinations {
    /// Parses the fields of a row, which were validated before they were stored.
    pub fn new(hosts: &[String], networks: &[String]) -> Self {
        Self {
            hosts: hosts.iter().filter_map(|host| Pattern::parse(host).ok()).collect(),
            networks: networks.iter().filter_map(|network| parse_network(network)).collect(),
        }
    }

    pub fn of(segment: &Segment) -> Self {
        Self::new(&segment.hosts, &segment.networks)
    }

    pub fn allotted(delegation: &Delegation) -> Self {
        Self::new(&delegation.hosts, &delegation.networks)
    }

    pub fn has(&self, host: &Host) -> bool {
        match host {
            Host::Name(name) => self.hosts.iter().any(|pattern| pattern.matches(name)),
            Host::Address(address) => self.networks.iter().any(|network| network.contains(address)),
        }
    }

    /// The first entry that no entry of `outer` contains.
    pub fn first_outside(&self, outer: &Self) -> Option<String> {
        let host = self.hosts.iter().find(|own| !outer.hosts.iter().any(|it| contains(it, own)));
        let network = self.networks.iter().find(|own| !outer.networks.iter().any(|it| it.contains(*own)));
        host.map(Pattern::to_string).or_else(|| network.map(IpNet::to_string))
    }

    /// The first entry that has a name or address in common with `other`.
    pub fn first_shared(&self, other: &Self) -> Option<String> {
        let host = self.hosts.iter().find(|own| other.hosts.iter().any(|it| contains(it, own) || contains(own, it)));
        let network =
            self.networks.iter().find(|own| other.networks.iter().any(|it| it.contains(*own) || own.contains(it)));
        host.map(Pattern::to_string).or_else(|| network.map(IpNet::to_string))
    }
}

fn contains(outer: &Pattern, inner: &Pattern) -> bool {
    match (outer, inner) {
        (_, Pattern::Exact(name)) => outer.matches(name),
        (Pattern::Below(outer), Pattern::Below(inner)) => is_in_zone(inner, outer),
        (Pattern::Exact(_), Pattern::Below(_)) => false,
    }
}
