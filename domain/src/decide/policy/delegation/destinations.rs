//! Compares sets of host names and addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::name::{Host, Pattern};
use crate::rows::{Delegation, Segment};
use crate::segment::parse_network;

/// The hosts and networks of a segment or an allotment.
pub(crate) struct Destinations {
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
    pub fn first_outside(&self, outer: &DestinationSet) -> Option<String> {
        self.first(|host| !outer.contains_host(host), |network| !outer.contains_network(network))
    }

    /// The first entry that has a name or address in common with `other`.
    pub fn first_shared(&self, other: &DestinationSet) -> Option<String> {
        self.first(|host| other.overlaps_host(host), |network| other.overlaps_network(network))
    }

    fn first(&self, is_host: impl Fn(&Pattern) -> bool, is_network: impl Fn(&IpNet) -> bool) -> Option<String> {
        let host = self.hosts.iter().find(|host| is_host(host)).map(Pattern::to_string);
        host.or_else(|| self.networks.iter().find(|network| is_network(network)).map(IpNet::to_string))
    }
}

/// Hosts and networks, indexed so that comparing an entry with all of them takes logarithmic time.
#[derive(Default)]
pub(crate) struct DestinationSet {
    exact: BTreeSet<String>,
    /// The domains of wildcards.
    below: BTreeSet<String>,
    /// Every domain above one of the names in `exact` or `below`.
    parents: BTreeSet<String>,
    /// First and last address of each network that no other contains. They are disjoint.
    ranges: BTreeMap<IpAddr, IpAddr>,
}

impl DestinationSet {
    pub fn of(destinations: &Destinations) -> Self {
        let mut set = Self::default();
        set.add(destinations);
        set
    }

    pub fn add(&mut self, destinations: &Destinations) {
        for host in &destinations.hosts {
            let (names, name) = match host {
                Pattern::Exact(name) => (&mut self.exact, name),
                Pattern::Below(domain) => (&mut self.below, domain),
            };
            names.insert(name.clone());
            for parent in parents_of(name) {
                // Then its own parents are known too.
                if !self.parents.insert(parent.to_owned()) {
                    break;
                }
            }
        }
        for network in &destinations.networks {
            if !self.contains_network(network) {
                let (first, last) = (network.network(), network.broadcast());
                for inner in Vec::from_iter(self.ranges.range(first..=last).map(|(inner, _)| *inner)) {
                    self.ranges.remove(&inner);
                }
                self.ranges.insert(first, last);
            }
        }
    }

    fn contains_host(&self, host: &Pattern) -> bool {
        let (names, name) = match host {
            Pattern::Exact(name) => (&self.exact, name),
            Pattern::Below(domain) => (&self.below, domain),
        };
        names.contains(name) || parents_of(name).any(|parent| self.below.contains(parent))
    }

    fn overlaps_host(&self, host: &Pattern) -> bool {
        self.contains_host(host) || matches!(host, Pattern::Below(domain) if self.parents.contains(domain))
    }

    fn contains_network(&self, network: &IpNet) -> bool {
        self.ranges.range(..=network.network()).next_back().is_some_and(|(_, last)| network.broadcast() <= *last)
    }

    fn overlaps_network(&self, network: &IpNet) -> bool {
        self.ranges.range(..=network.broadcast()).next_back().is_some_and(|(_, last)| network.network() <= *last)
    }
}

/// `b.c` and `c` for `a.b.c`.
fn parents_of(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('.').map(|(at, _)| &name[at + 1..])
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::name::is_in_zone;

    const HOST: &str = r"(\*\.)?((a|b|ab)\.){0,2}(a|b)";
    const NETWORK: &str = r"10\.0\.0\.[0-9]/(29|3[0-2])|::[0-9]/12[5-8]|0\.0\.0\.0/[04]|::/[01]";

    fn contains(outer: &Pattern, inner: &Pattern) -> bool {
        match (outer, inner) {
            (_, Pattern::Exact(name)) => outer.matches(name),
            (Pattern::Below(outer), Pattern::Below(inner)) => is_in_zone(inner, outer),
            (Pattern::Exact(_), Pattern::Below(_)) => false,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn the_set_agrees_with_comparing_every_pair(
            own in (vec(HOST, 0..3), vec(NETWORK, 0..3)),
            other in (vec(HOST, 0..6), vec(NETWORK, 0..6)),
        ) {
            let (own, other) = (Destinations::new(&own.0, &own.1), Destinations::new(&other.0, &other.1));
            let set = DestinationSet::of(&other);
            let outside = own.first(
                |own| !other.hosts.iter().any(|it| contains(it, own)),
                |own| !other.networks.iter().any(|it| it.contains(own)),
            );
            prop_assert_eq!(own.first_outside(&set), outside);
            let shared = own.first(
                |own| other.hosts.iter().any(|it| contains(it, own) || contains(own, it)),
                |own| other.networks.iter().any(|it| it.contains(own) || own.contains(it)),
            );
            prop_assert_eq!(own.first_shared(&set), shared);
        }
    }
}
