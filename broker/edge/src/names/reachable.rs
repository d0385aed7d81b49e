//! What an end has to know in order to send it to a broker: the names, wildcards and networks that its user may reach.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::{IpAdd as _, IpNet};
use parking_lot::Mutex;
use selvedge_domain::name::{Host, Pattern};
use selvedge_domain::rows::{PhoneAccess, PortRange, Segment, Transport};
use selvedge_domain::segment::{Endpoint, SERVERS_PREFIX_MIN, SegmentIndex, parse_network};
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_domain::{Id, State, policy};

use super::resolve;
use crate::Edge;
use crate::registry::ends::End;

/// Maximum number of names that one end is sent; the same for wildcards, and for networks.
const NAMES_TOLD_MAX: usize = 1_000;
/// The names among which those are looked for; the same for wildcards, and for networks. Each costs a decision.
const EXAMINED_MAX: usize = 5_000;
/// How often the names of a gateway are determined again, in case a permit depends on the time.
const GATEWAY_NAMES_MS: u64 = 60_000;
/// Stands for the names below a wildcard that no narrower segment has.
pub(super) const ANY_LABEL: &str = "any-name-of-the-wildcard";

/// Names and wildcards count only outside the zones, or in those that are set to `pass`.
#[derive(Default)]
pub(crate) struct Reachable {
    pub(crate) names: Vec<String>,
    /// Without `*.`.
    pub(crate) wildcards: Vec<String>,
    pub(crate) networks: Vec<String>,
    /// The names and wildcards that are on the internet, the latter with `*.`.
    pub(crate) internet: Vec<String>,
}

/// Everything that ends may be told, kept until a segment or zone changes.
#[derive(Default)]
pub(crate) struct Candidates(Mutex<([TableSnapshot; 2], Arc<[Listing; 3]>)>);

/// All names, all wildcards or all networks.
#[derive(Default)]
struct Listing {
    /// What an end is told, and the host whose verdict counts for it.
    entries: Vec<(String, Host)>,
    /// One port of each entry.
    endpoints: Vec<Option<Endpoint>>,
    /// What an end is told of the entries that are on the internet.
    internet: BTreeSet<String>,
    /// The places of the entries that a permit about a segment or segment group can reach.
    by_resource: BTreeMap<Id, Vec<usize>>,
}

/// Also returns when the passing of time could change it, in milliseconds of cluster time. Blocks.
pub(crate) fn of(edge: &Edge, end: &End, state: &State) -> (Reachable, u64) {
    let mut good_until_ms = u64::MAX;
    if let Some(access) = end.phone_access(state) {
        return (for_phones(edge, &access, state), good_until_ms);
    }
    let Some(caller) = &end.caller else { return (Reachable::default(), good_until_ms) };
    let (indexes, is_gateway) = (edge.decider.indexes(state), caller.behind.is_some());
    let resources = policy::might_be_reached(state, &indexes.policies, caller.principal).filter(|_| !is_gateway);
    let mut may_use = |host: &Host| {
        if is_gateway {
            good_until_ms = edge.ground.now_ms() + GATEWAY_NAMES_MS;
            return edge.any_workload(state, caller, host).is_some();
        }
        let reach = resolve::reach(edge, state, caller, host);
        good_until_ms = good_until_ms.min(reach.good_until_ms);
        reach.segments().next().is_some()
    };
    let is_sure = policy::surely_reached(
        state,
        &indexes.segments,
        &indexes.policies,
        caller.principal,
        edge.question(state, caller),
    );
    let usable = |listing: &Listing| {
        let examined = listing.within(resources.as_ref()).take(EXAMINED_MAX);
        let usable = examined
            .filter(|at| listing.endpoints[*at].as_ref().is_some_and(&is_sure) || may_use(&listing.entries[*at].1));
        usable.take(NAMES_TOLD_MAX).map(|at| listing.entries[at].0.clone()).collect()
    };
    let reachable = Reachable::new(&edge.candidates.of(state, &indexes.segments), usable);
    (reachable, good_until_ms)
}

/// Everything that phone access covers. Policy is evaluated later, for each phone's queries.
fn for_phones(edge: &Edge, access: &PhoneAccess, state: &State) -> Reachable {
    let segments = state.rows::<Segment>().map(|segment| segment.id());
    let covered: BTreeSet<Id> = segments.filter(|id| access.covers(state, *id)).collect();
    let indexes = edge.decider.indexes(state);
    // Internet applications that only workloads use must not make the phones' DNS depend on brokers.
    let is_open = |endpoint: &Endpoint| policy::has_user_egress(&indexes.segments, &indexes.policies, endpoint);
    let listed = |listing: &Listing| {
        let is_listed = |at: &usize| {
            !listing.internet.contains(&listing.entries[*at].0) || listing.endpoints[*at].as_ref().is_some_and(is_open)
        };
        listing
            .within(Some(&covered))
            .filter(is_listed)
            .take(NAMES_TOLD_MAX)
            .map(|at| listing.entries[at].0.clone())
            .collect()
    };
    Reachable::new(&edge.candidates.of(state, &indexes.segments), listed)
}

impl Reachable {
    fn new(listings: &[Listing; 3], choose: impl FnMut(&Listing) -> Vec<String>) -> Self {
        let [names, wildcards, networks] = listings.each_ref().map(choose);
        let exact = names.iter().filter(|name| listings[0].internet.contains(*name)).cloned();
        let below = wildcards.iter().filter(|domain| listings[1].internet.contains(*domain));
        let internet = exact.chain(below.map(|domain| format!("*.{domain}"))).collect();
        Self { names, wildcards, networks, internet }
    }
}

impl Candidates {
    fn of(&self, state: &State, index: &SegmentIndex) -> Arc<[Listing; 3]> {
        let (tables, mut kept) = ([Table::Segment, Table::Zone].map(|table| state.snapshot_of(table)), self.0.lock());
        if !kept.0.iter().zip(&tables).all(|(then, now)| then.is_same(now)) {
            *kept = (tables, Arc::new(listings(state, index)));
        }
        kept.1.clone()
    }
}

fn listings(state: &State, index: &SegmentIndex) -> [Listing; 3] {
    let (mut names, mut wildcards, mut networks) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    let mut first_ports = BTreeMap::new();
    for segment in state.rows::<Segment>().filter(Segment::is_for_clients) {
        first_ports.extend(segment.ports.first().map(|range| (segment.id(), *range)));
        for pattern in segment.hosts.iter().filter_map(|host| Pattern::parse(host).ok()) {
            match pattern {
                Pattern::Exact(name) => names.insert(name.clone(), Host::Name(name)),
                Pattern::Below(domain) => wildcards.insert(domain.clone(), Host::Name(format!("{ANY_LABEL}.{domain}"))),
            };
        }
        // Only an exit takes the whole internet, because only that blocks it during an outage.
        let is_routed = |network: &IpNet| !segment.internet || network.prefix_len() >= SERVERS_PREFIX_MIN;
        networks.extend(segment.networks.iter().filter_map(|text| parse_network(text)).filter(is_routed));
    }
    let told = |all: BTreeMap<String, Host>| {
        all.into_iter().filter(|(_, host)| !index.in_zone(host) || index.passes(host)).collect()
    };
    let networks = networks.iter().map(|it| (it.to_string(), Host::Address(own_address(*it, &networks)))).collect();
    [told(names), told(wildcards), networks].map(|entries| Listing::new(entries, &first_ports, index))
}

impl Listing {
    fn new(entries: Vec<(String, Host)>, first_ports: &BTreeMap<Id, PortRange>, index: &SegmentIndex) -> Self {
        let mut by_resource = BTreeMap::<Id, Vec<usize>>::new();
        for (at, (_, host)) in entries.iter().enumerate() {
            index.having(host).into_iter().for_each(|id| by_resource.entry(id).or_default().push(at));
        }
        let endpoints = Vec::from_iter(entries.iter().map(|(_, host)| first_endpoint(first_ports, index, host)));
        let is_internet = |endpoint: &Endpoint| index.matched(endpoint).first().is_some_and(|it| it.internet);
        let internet =
            entries.iter().zip(&endpoints).filter(|(_, endpoint)| endpoint.as_ref().is_some_and(is_internet));
        let internet = internet.map(|((told, _), _)| told.clone()).collect();
        Self { entries, endpoints, internet, by_resource }
    }

    /// The places of the entries of some segments and segment groups, or all, in order.
    fn within(&self, resources: Option<&BTreeSet<Id>>) -> impl Iterator<Item = usize> {
        let places: BTreeSet<usize> = match resources {
            Some(ids) => ids.iter().filter_map(|id| self.by_resource.get(id)).flatten().copied().collect(),
            None => (0..self.entries.len()).collect(),
        };
        places.into_iter()
    }
}

fn first_endpoint(first_ports: &BTreeMap<Id, PortRange>, index: &SegmentIndex, host: &Host) -> Option<Endpoint> {
    let any = Endpoint { host: host.clone(), port: 443, transport: Transport::Tcp };
    let range = first_ports.get(&index.considered(&any).first()?.segment)?;
    Some(Endpoint { port: range.first.try_into().ok()?, transport: range.transport.try_into().ok()?, ..any })
}

/// An address of a network that no narrower one has, and whose verdict is therefore the network's own.
pub(super) fn own_address(network: IpNet, all: &BTreeSet<IpNet>) -> IpAddr {
    let mut address = network.addr();
    for narrower in all.range(network..).skip(1).take_while(|other| network.contains(*other)) {
        if narrower.contains(&address) {
            address = match narrower.broadcast() {
                IpAddr::V4(last) => last.saturating_add(1).into(),
                IpAddr::V6(last) => last.saturating_add(1).into(),
            };
        }
    }
    if network.contains(&address) { address } else { network.addr() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_judged_by_an_address_that_is_only_its_own() {
        let all =
            ["10.0.0.0/8", "10.0.0.0/24", "10.0.0.7/32", "10.0.1.0/24", "10.0.3.0/24"].map(|it| it.parse().unwrap());
        let own = all.map(|network| own_address(network, &all.into()).to_string());
        assert_eq!(own, ["10.0.2.0", "10.0.0.0", "10.0.0.7", "10.0.1.0", "10.0.3.0"]);
    }
}
