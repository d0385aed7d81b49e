//! Matches a requested endpoint to segments, before any policy is evaluated.
//!
//! A name matches only names, an address only addresses. Matches are ordered by *level* of specificity: the exact name,
//! then wildcards from the longest to the shortest domain; for addresses, networks from the longest prefix to the
//! shortest. Segments of one level are told apart by port; if that is not possible they are a [`conflict`], which is
//! rejected.
//!
//! **Invariant:** if the most specific segment is exclusive, no less specific one matches, even if it lacks the port.
//! **Invariant:** an endpoint matches private segments or those on the internet, never both. A private address is never on
//! the internet.

mod exit;
mod locations;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use selvedge_types::networks::SERVERS_PREFIX_MIN;

use crate::id::Id;
use crate::name::{Host, Pattern};
use crate::rows::{self, Transport};
use crate::state::{State, Table, TableSnapshot};

/// Stands for a hidden destination in records. It is a valid name, so that a recorded decision can still be repeated.
pub const HIDDEN_HOST: &str = "hidden.invalid";

/// The destination of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// Canonical host.
    pub host: Host,
    /// Port.
    pub port: u16,
    /// Transport.
    pub transport: Transport,
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.host {
            Host::Address(IpAddr::V6(address)) => {
                write!(f, "{}/[{address}]:{}", transport_name(self.transport), self.port)
            }
            host => write!(f, "{}/{host}:{}", transport_name(self.transport), self.port),
        }
    }
}

/// `tcp` or `udp`.
pub fn transport_name(transport: Transport) -> &'static str {
    match transport {
        Transport::Tcp => "tcp",
        Transport::Udp => "udp",
    }
}

/// A segment that an endpoint matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matched {
    /// The segment.
    pub segment: Id,
    /// Its name.
    pub name: String,
    /// The host pattern or network that matched.
    pub by: String,
    /// Its segment groups.
    pub groups: Vec<Id>,
    /// Connector groups that serve it.
    pub connector_groups: Vec<Id>,
    /// It is on the internet, so the action is `egress`.
    pub internet: bool,
    /// The networks that its names must resolve to; any if empty.
    pub confined_to: Vec<IpNet>,
    /// It is disabled.
    pub disabled: bool,
    /// Only a lead has disabled it.
    pub disabled_by_lead: bool,
    /// Restrictions on it do not cover its addresses.
    pub shares_address: bool,
    /// A team lead or a join rule may have chosen its hosts.
    pub is_teams: bool,
}

/// A segment that has the host, and whether it matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Considered {
    /// The segment.
    pub segment: Id,
    /// Its name.
    pub name: String,
    /// The host pattern or network that covers the host.
    pub by: String,
    /// Less specific segments are also tried.
    pub inclusive: bool,
    /// Whether it matched, or why not.
    pub fate: Fate,
}

/// Whether an application that covers the host matched, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// It includes the port and is not overridden.
    Matched,
    /// It does not include the port.
    LacksPort,
    /// Overridden by a more specific application that is exclusive, or of the other kind.
    Hidden,
}

/// Lookup index of segments and zones. Built once per policy revision.
#[derive(Clone, Debug, Default)]
pub struct SegmentIndex {
    revision: u64,
    lookup: Arc<Lookup>,
    locations: Arc<locations::Locations>,
    /// Set in a view for the requests through an exit.
    exit: Option<exit::View>,
}

#[derive(Debug, Default)]
struct Lookup {
    /// The segments, zones and web applications that it was built from.
    tables: [TableSnapshot; 3],
    segments: Vec<Entry>,
    exact: BTreeMap<String, Vec<usize>>,
    below: BTreeMap<String, Vec<usize>>,
    networks: BTreeMap<IpNet, Vec<usize>>,
    prefixes_v4: BTreeSet<u8>,
    prefixes_v6: BTreeSet<u8>,
    /// The segments with `exit`, which are in none of the maps above, each with its hosts and networks.
    exits: Vec<(usize, BTreeSet<Target>)>,
    /// Each zone, and whether it is set to `pass`.
    zones: BTreeMap<String, bool>,
    /// The private segments, by their own IDs and those of their groups.
    private: BTreeMap<Id, Vec<usize>>,
    /// Those of them that are disabled.
    disabled: Vec<usize>,
    /// The ports of those with a network, a wildcard or a team's name: these can lead to other applications' servers.
    open_ports: BTreeSet<(i32, u32, u32)>,
    /// Where web applications with `identity_headers` lead, each with its segment.
    portal_only: Vec<(Endpoint, usize)>,
}

#[derive(Clone, Debug)]
struct Entry {
    id: Id,
    name: String,
    ports: Vec<rows::PortRange>,
    confined_to: Vec<IpNet>,
    inclusive: bool,
    groups: Vec<Id>,
    connector_groups: Vec<Id>,
    internet: bool,
    disabled: bool,
    disabled_by_lead: bool,
    shares_address: bool,
    is_teams: bool,
    /// Its host names without wildcards.
    names: Vec<String>,
}

impl Entry {
    fn matched_by(&self, by: String) -> Matched {
        Matched {
            segment: self.id,
            name: self.name.clone(),
            by,
            groups: self.groups.clone(),
            connector_groups: self.connector_groups.clone(),
            internet: self.internet,
            confined_to: self.confined_to.clone(),
            disabled: self.disabled,
            disabled_by_lead: self.disabled_by_lead,
            shares_address: self.shares_address,
            is_teams: self.is_teams,
        }
    }

    fn has_port(&self, transport: Transport, port: u16) -> bool {
        self.ports
            .iter()
            .any(|range| range.transport == transport as i32 && (range.first..=range.last).contains(&u32::from(port)))
    }
}

impl Lookup {
    fn insert(&mut self, segment: rows::Segment) {
        let at = self.segments.len();
        let mut own = targets(&segment);
        if segment.exit {
            self.exits.push((at, std::mem::take(&mut own)));
        }
        for target in own {
            match target {
                Target::Host(Pattern::Exact(name)) => self.exact.entry(name).or_default().push(at),
                Target::Host(Pattern::Below(domain)) => self.below.entry(domain).or_default().push(at),
                Target::Network(network) => {
                    match network {
                        IpNet::V4(v4) => self.prefixes_v4.insert(v4.prefix_len()),
                        IpNet::V6(v6) => self.prefixes_v6.insert(v6.prefix_len()),
                    };
                    self.networks.entry(network).or_default().push(at);
                }
            }
        }
        let names = Vec::from_iter(segment.hosts.iter().filter(|host| !host.starts_with('*')).cloned());
        let is_teams = !segment.confined_to.is_empty() || !segment.published_by.is_empty();
        if !segment.internet {
            segment.groups.iter().chain(&segment.id).for_each(|id| self.private.entry(*id).or_default().push(at));
            self.disabled.extend(segment.disabled.then_some(at));
            if is_teams || !segment.networks.is_empty() || names.len() < segment.hosts.len() {
                self.open_ports.extend(segment.ports.iter().map(|range| (range.transport, range.first, range.last)));
            }
        }
        self.segments.push(Entry {
            id: segment.id(),
            name: segment.name,
            ports: segment.ports,
            confined_to: segment.confined_to.iter().filter_map(|network| parse_network(network)).collect(),
            inclusive: segment.inclusive,
            groups: segment.groups,
            connector_groups: segment.connector_groups,
            internet: segment.internet,
            disabled: segment.disabled,
            disabled_by_lead: segment.disabled_by_lead,
            shares_address: segment.shares_address,
            is_teams,
            names,
        });
    }
}

impl SegmentIndex {
    /// Indexes the segments and zones of a state.
    pub fn build(state: &State) -> Self {
        Self::default().rebuild(state)
    }

    /// The index of another state. Takes no time if segments and zones are unchanged.
    pub fn rebuild(&self, state: &State) -> Self {
        let revision = crate::policy::revision(state);
        let tables = [Table::Segment, Table::Zone, Table::WebApplication].map(|table| state.snapshot_of(table));
        let locations = self.locations_of(state);
        if self.lookup.tables.iter().zip(&tables).all(|(then, now)| then.is_same(now)) {
            return Self { revision, lookup: self.lookup.clone(), locations, exit: None };
        }
        let zones = state.rows::<rows::Zone>().map(|zone| (zone.name, zone.pass)).collect();
        let mut lookup = Lookup { tables, zones, ..Lookup::default() };
        state.rows().for_each(|segment| lookup.insert(segment));
        lookup.reserve_for_portals(state);
        Self { revision, lookup: Arc::new(lookup), locations, exit: None }
    }

    /// The policy revision that the index was built from.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The zone that contains a host: the longest one if zones are nested. Addresses are in no zone.
    pub fn zone_of(&self, host: &Host) -> Option<&str> {
        let Host::Name(name) = host else { return None };
        domains_from(name).find_map(|domain| self.lookup.zones.get_key_value(domain)).map(|(zone, _)| zone.as_str())
    }

    /// Returns true if the zone that contains a host is set to `pass`.
    pub fn passes(&self, host: &Host) -> bool {
        self.zone_of(host).is_some_and(|zone| self.lookup.zones[zone])
    }

    /// Returns true if a host is in a zone.
    pub fn in_zone(&self, host: &Host) -> bool {
        self.zone_of(host).is_some()
    }

    /// The segments that an endpoint matches, most specific first.
    pub fn matched(&self, endpoint: &Endpoint) -> Vec<Matched> {
        self.walk(endpoint)
            .into_iter()
            .filter(|step| step.fate == Fate::Matched)
            .map(|step| self.lookup.segments[step.at].matched_by(step.by))
            .collect()
    }

    /// The segments besides those `matched` that have the endpoint's port and contain `host`: its own, or the address that
    /// it resolves to.
    pub fn covering(&self, endpoint: &Endpoint, host: &Host, matched: &[Matched]) -> Vec<Matched> {
        let is_private = matches!(host, Host::Address(address) if crate::name::is_private(*address));
        self.covering_in(self.levels(host), endpoint, matched, is_private)
    }

    /// Like [`Self::covering`], for a name that may resolve to any address.
    pub fn covering_any_address(&self, endpoint: &Endpoint, matched: &[Matched]) -> Vec<Matched> {
        let levels = self.lookup.networks.iter().map(|(network, level)| (network.to_string(), &level[..]));
        self.covering_in(levels.collect(), endpoint, matched, false)
    }

    fn covering_in(
        &self,
        levels: Vec<(String, &[usize])>,
        endpoint: &Endpoint,
        matched: &[Matched],
        is_private: bool,
    ) -> Vec<Matched> {
        // A private application is not on the internet, whatever its name or address.
        let may_be_internet = !is_private && matched.first().is_some_and(|first| first.internet);
        let mut seen: BTreeSet<Id> = matched.iter().map(|one| one.segment).collect();
        let entries =
            levels.iter().flat_map(|(by, level)| level.iter().map(move |&at| (by, &self.lookup.segments[at])));
        entries
            .filter(|(_, entry)| {
                (may_be_internet || !entry.internet) && self.restricts(entry, endpoint) && seen.insert(entry.id)
            })
            .map(|(by, entry)| entry.matched_by(by.clone()))
            .collect()
    }

    /// Every segment that has a host, and the segment groups of those.
    pub fn having(&self, host: &Host) -> BTreeSet<Id> {
        let ordinary = self.levels(host).into_iter().flat_map(|(_, level)| level).copied();
        let entries = ordinary.chain(self.exits_having(host).map(|(at, _)| at)).map(|at| &self.lookup.segments[at]);
        entries.flat_map(|entry| entry.groups.iter().copied().chain([entry.id])).collect()
    }

    /// Every segment that has the endpoint's host, most specific first, and whether it matched.
    pub fn considered(&self, endpoint: &Endpoint) -> Vec<Considered> {
        self.walk(endpoint)
            .into_iter()
            .map(|step| {
                let entry = &self.lookup.segments[step.at];
                Considered {
                    segment: entry.id,
                    name: entry.name.clone(),
                    by: step.by,
                    inclusive: entry.inclusive,
                    fate: step.fate,
                }
            })
            .collect()
    }

    /// The name of a segment.
    pub fn name_of(&self, segment: Id) -> Option<&str> {
        self.lookup.segments.iter().find(|entry| entry.id == segment).map(|entry| entry.name.as_str())
    }

    fn walk(&self, endpoint: &Endpoint) -> Vec<Step> {
        if let Some(view) = self.exit {
            return self.walk_exit(view, endpoint);
        }
        let mut steps = Vec::new();
        let mut seen = BTreeSet::new();
        let (mut ended, mut internet) = (false, None);
        let is_private = matches!(endpoint.host, Host::Address(address) if crate::name::is_private(address));
        for (depth, (by, level)) in self.levels(&endpoint.host).into_iter().enumerate() {
            let level = level.iter().copied().filter(|&at| !(is_private && self.lookup.segments[at].internet));
            // A segment counts only at its most specific level.
            let level: Vec<usize> = level.filter(|&at| seen.insert(at)).collect();
            let has_port = |at: usize| self.lookup.segments[at].has_port(endpoint.transport, endpoint.port);
            // If any segment of this level has the port, only those that do decide whether the level is exclusive.
            let some_have_port = level.iter().any(|&at| has_port(at));
            let exclusive =
                level.iter().any(|&at| !self.lookup.segments[at].inclusive && (has_port(at) || !some_have_port));
            ended |= exclusive && depth > 0;
            steps.extend(level.into_iter().map(|at| {
                let fate = match has_port(at) {
                    _ if ended => Fate::Hidden,
                    true if *internet.get_or_insert(self.lookup.segments[at].internet)
                        == self.lookup.segments[at].internet =>
                    {
                        Fate::Matched
                    }
                    true => Fate::Hidden,
                    false => Fate::LacksPort,
                };
                Step { at, by: by.clone(), fate }
            }));
            ended |= exclusive;
        }
        steps
    }

    /// Segments that have this host, by level, most specific first.
    fn levels(&self, host: &Host) -> Vec<(String, &[usize])> {
        match host {
            Host::Name(name) => {
                let exact = self.lookup.exact.get(name).map(|level| (name.clone(), &level[..]));
                let below = domains_from(name).skip(1).filter_map(|domain| {
                    self.lookup.below.get(domain).map(|level| (format!("*.{domain}"), &level[..]))
                });
                exact.into_iter().chain(below).collect()
            }
            Host::Address(address) => {
                let prefixes = if address.is_ipv4() { &self.lookup.prefixes_v4 } else { &self.lookup.prefixes_v6 };
                prefixes
                    .iter()
                    .rev()
                    .filter_map(|&length| {
                        let network = IpNet::new(*address, length).ok()?.trunc();
                        self.lookup.networks.get(&network).map(|level| (network.to_string(), &level[..]))
                    })
                    .collect()
            }
        }
    }
}

struct Step {
    at: usize,
    by: String,
    fate: Fate,
}

/// `a.b.c`, `b.c`, `c`.
fn domains_from(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |rest| rest.split_once('.').map(|(_, parent)| parent))
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Host(Pattern),
    Network(IpNet),
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Host(pattern) => pattern.fmt(f),
            Self::Network(network) => network.fmt(f),
        }
    }
}

/// Hosts and networks of a segment in canonical form, in which equal ones compare equal. Invalid ones are skipped:
/// `decide` rejects them.
fn targets(segment: &rows::Segment) -> BTreeSet<Target> {
    let hosts = segment.hosts.iter().filter_map(|host| Pattern::parse(host).ok()).map(Target::Host);
    let networks = segment.networks.iter().filter_map(|network| parse_network(network)).map(Target::Network);
    hosts.chain(networks).collect()
}

/// Parses a port, or a range such as `8000-8099`, as its first and last port.
pub fn parse_ports(text: &str) -> Result<(u16, u16), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if first > 0 && first <= last => Ok((first, last)),
        _ => Err(format!("`{text}` is not a valid port or port range")),
    }
}

/// Parses an address or network, without host bits; IPv4-mapped networks become IPv4.
pub fn parse_network(text: &str) -> Option<IpNet> {
    let network = match text.parse::<IpNet>() {
        Ok(network) => network,
        Err(_) => IpNet::from(text.parse::<IpAddr>().ok()?),
    };
    let canonical = match network {
        IpNet::V6(v6) if v6.prefix_len() >= 96 => v6
            .addr()
            .to_ipv4_mapped()
            .and_then(|v4| Ipv4Net::new(v4, v6.prefix_len() - 96).ok())
            .map_or(network, IpNet::V4),
        _ => network,
    };
    Some(canonical.trunc())
}

/// Two segments that claim the same endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "applications `{}` and `{}` overlap: both include `{target}` with {} port {port}",
    .segments.0, .segments.1, transport_name(*.transport)
)]
pub struct Conflict {
    /// Their names.
    pub segments: (String, String),
    /// The host pattern or network that both have.
    pub target: String,
    /// The transport that both have.
    pub transport: Transport,
    /// The first port that both have.
    pub port: u32,
}

/// Finds two segments that share a host pattern or network, a transport and a port.
pub fn conflict(all: impl Iterator<Item = rows::Segment>) -> Option<Conflict> {
    let segments: Vec<rows::Segment> = all.filter(|segment| !segment.exit).collect();
    let mut owners: BTreeMap<Target, Vec<usize>> = BTreeMap::new();
    for (at, segment) in segments.iter().enumerate() {
        targets(segment).into_iter().for_each(|target| owners.entry(target).or_default().push(at));
    }
    // Services that share all their hosts are compared once, not once per host.
    let mut compared = BTreeSet::new();
    owners.iter().filter(|(_, owners)| owners.len() > 1 && compared.insert(*owners)).find_map(|(target, owners)| {
        let (ports, (one, other)) = common_ports(&segments, owners)?;
        Some(Conflict {
            segments: (segments[one].name.clone(), segments[other].name.clone()),
            target: target.to_string(),
            transport: ports.transport(),
            port: ports.first,
        })
    })
}

/// The first port range that overlaps with one of another segment, and the two segments.
fn common_ports(segments: &[rows::Segment], of: &[usize]) -> Option<(rows::PortRange, (usize, usize))> {
    let ports = of.iter().flat_map(|at| segments[*at].ports.iter().map(|ports| (*ports, *at)));
    let mut ports: Vec<(rows::PortRange, usize)> = ports.collect();
    ports.sort_unstable_by_key(|(ports, at)| (ports.transport, ports.first, ports.last, *at));
    // The range that ends last so far, and its segment. A range that overlaps with any earlier one also overlaps with
    // this one.
    let (mut latest, mut whose) = ports.first().copied()?;
    for (next, at) in ports {
        let is_within = next.transport == latest.transport && next.first <= latest.last;
        if is_within && at != whose {
            return Some((next, (at.min(whose), at.max(whose))));
        }
        if !is_within || next.last > latest.last {
            (latest, whose) = (next, at);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn segment(seq: u64, targets: &[&str], ports: &[u32], inclusive: bool) -> rows::Segment {
        let (networks, hosts): (Vec<&str>, Vec<&str>) =
            targets.iter().copied().partition(|t| parse_network(t).is_some());
        rows::Segment {
            id: Some(Id::new(1, seq)),
            name: format!("s{seq}"),
            hosts: hosts.into_iter().map(String::from).collect(),
            networks: networks.into_iter().map(String::from).collect(),
            ports: ports
                .iter()
                .map(|&port| rows::PortRange { transport: Transport::Tcp as i32, first: port, last: port })
                .collect(),
            inclusive,
            ..Default::default()
        }
    }

    fn index(segments: &[rows::Segment]) -> SegmentIndex {
        let mut lookup = Lookup::default();
        segments.iter().cloned().for_each(|segment| lookup.insert(segment));
        SegmentIndex { lookup: lookup.into(), ..SegmentIndex::default() }
    }

    fn endpoint(host: &str, port: u16) -> Endpoint {
        Endpoint { host: Host::parse(host).unwrap(), port, transport: Transport::Tcp }
    }

    fn names(index: &SegmentIndex, host: &str, port: u16) -> Vec<String> {
        index.matched(&endpoint(host, port)).into_iter().map(|m| m.name).collect()
    }

    const EXCLUSIVE: bool = false;
    const INCLUSIVE: bool = true;

    #[test]
    fn the_exact_name_beats_the_longer_wildcard_which_beats_the_shorter() {
        let index = index(&[
            segment(1, &["*.corp"], &[80], EXCLUSIVE),
            segment(2, &["*.eu.corp"], &[80], EXCLUSIVE),
            segment(3, &["crm.eu.corp"], &[80], EXCLUSIVE),
        ]);
        assert_eq!(names(&index, "crm.eu.corp", 80), ["s3"]);
        assert_eq!(names(&index, "hr.eu.corp", 80), ["s2"]);
        assert_eq!(names(&index, "a.b.eu.corp", 80), ["s2"]);
        assert_eq!(names(&index, "hr.us.corp", 80), ["s1"]);
        assert!(names(&index, "corp", 80).is_empty());
        assert!(names(&index, "xcorp", 80).is_empty());
    }

    #[test]
    fn the_longer_prefix_beats_the_shorter() {
        let index = index(&[
            segment(1, &["10.0.0.0/8"], &[80], EXCLUSIVE),
            segment(2, &["10.1.2.0/24"], &[80], EXCLUSIVE),
            segment(3, &["10.1.2.3"], &[80], EXCLUSIVE),
            segment(4, &["fd00::/8"], &[80], EXCLUSIVE),
        ]);
        assert_eq!(names(&index, "10.1.2.3", 80), ["s3"]);
        assert_eq!(names(&index, "10.1.2.4", 80), ["s2"]);
        assert_eq!(names(&index, "10.9.9.9", 80), ["s1"]);
        assert_eq!(names(&index, "::ffff:10.9.9.9", 80), ["s1"]);
        assert_eq!(names(&index, "fd00::1", 80), ["s4"]);
        assert!(names(&index, "11.0.0.1", 80).is_empty());
    }

    #[test]
    fn a_name_matches_only_names_and_an_address_only_addresses() {
        let index =
            index(&[segment(1, &["0.0.0.0/0", "::/0"], &[80], EXCLUSIVE), segment(2, &["*.corp"], &[80], EXCLUSIVE)]);
        assert_eq!(names(&index, "a.corp", 80), ["s2"]);
        assert!(names(&index, "a.other", 80).is_empty());
        assert_eq!(names(&index, "1.2.3.4", 80), ["s1"]);
    }

    #[test]
    fn a_port_that_the_exclusive_segment_lacks_is_not_tried_elsewhere() {
        let index = index(&[segment(1, &["*.corp"], &[22], EXCLUSIVE), segment(2, &["crm.corp"], &[80], EXCLUSIVE)]);
        assert!(names(&index, "crm.corp", 22).is_empty());
        let fates: Vec<Fate> = index.considered(&endpoint("crm.corp", 22)).into_iter().map(|c| c.fate).collect();
        assert_eq!(fates, [Fate::LacksPort, Fate::Hidden]);
    }

    #[test]
    fn segments_of_equal_specificity_are_told_apart_by_port() {
        let index = index(&[
            segment(1, &["crm.corp"], &[80], EXCLUSIVE),
            segment(2, &["crm.corp"], &[443], EXCLUSIVE),
            segment(3, &["*.corp"], &[22, 80, 443], EXCLUSIVE),
        ]);
        assert_eq!(names(&index, "crm.corp", 80), ["s1"]);
        assert_eq!(names(&index, "crm.corp", 443), ["s2"]);
        assert!(names(&index, "crm.corp", 22).is_empty());
    }

    #[test]
    fn an_inclusive_segment_lets_less_specific_ones_match_up_to_the_first_exclusive_one() {
        let index = index(&[
            segment(1, &["crm.a.b.corp"], &[80, 22], INCLUSIVE),
            segment(2, &["*.a.b.corp"], &[80], INCLUSIVE),
            segment(3, &["*.b.corp"], &[80], EXCLUSIVE),
            segment(4, &["*.corp"], &[80, 22], INCLUSIVE),
        ]);
        assert_eq!(names(&index, "crm.a.b.corp", 80), ["s1", "s2"]);
        assert_eq!(names(&index, "crm.a.b.corp", 22), ["s1"], "an exclusive one ends the search even without the port");
        assert_eq!(names(&index, "x.b.corp", 80), ["s3"]);
        assert_eq!(names(&index, "x.corp", 22), ["s4"]);
    }

    #[test]
    fn an_inclusive_segment_without_the_port_is_skipped() {
        let index = index(&[segment(1, &["crm.corp"], &[80], INCLUSIVE), segment(2, &["*.corp"], &[22], INCLUSIVE)]);
        assert_eq!(names(&index, "crm.corp", 22), ["s2"]);
    }

    #[test]
    fn the_transport_is_part_of_the_port() {
        let index = index(&[segment(1, &["crm.corp"], &[53], EXCLUSIVE)]);
        let udp = Endpoint { transport: Transport::Udp, ..endpoint("crm.corp", 53) };
        assert!(index.matched(&udp).is_empty());
    }

    #[test]
    fn the_same_name_transport_and_port_in_two_segments_conflict() {
        let first = segment(1, &["crm.corp", "*.x", "10.1.2.0/24"], &[80], EXCLUSIVE);
        let with =
            |target, ports: &[u32]| conflict([first.clone(), segment(2, &[target], ports, EXCLUSIVE)].into_iter());
        for target in ["crm.corp", "*.x", "10.1.2.99/24", "::ffff:10.1.2.0/120"] {
            assert!(with(target, &[79, 80]).is_some(), "{target}");
            assert!(with(target, &[81]).is_none(), "{target}");
        }
        for target in ["x", "a.x", "10.1.2.0/25", "10.1.2.3"] {
            assert!(with(target, &[80]).is_none(), "{target}");
        }
        let twice = segment(1, &["crm.corp"], &[80, 80], EXCLUSIVE);
        assert!(conflict([twice].into_iter()).is_none(), "a segment does not conflict with itself");
        let found = with("CRM.corp", &[80]).unwrap();
        assert_eq!(found.to_string(), "applications `s1` and `s2` overlap: both include `crm.corp` with tcp port 80");
    }

    #[test]
    fn a_thousand_hosts_with_a_hundred_services_are_compared_once() {
        let hosts: Vec<String> = (0..1_000).map(|host| format!("h{host}")).collect();
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let ports = |service: u32| (0..100).map(|port| 1 + service * 100 + port).collect::<Vec<_>>();
        let services = (0..100).map(|service| segment(service.into(), &hosts, &ports(service), EXCLUSIVE));
        let all: Vec<rows::Segment> = services.chain([segment(100, &["other", "h7"], &[20_000], EXCLUSIVE)]).collect();
        assert!(conflict(all.iter().cloned()).is_none());
        let late = segment(101, &["h7"], &[1_234], EXCLUSIVE);
        let found = conflict(all.into_iter().chain([late])).unwrap();
        assert_eq!((found.segments, found.port), (("s12".to_owned(), "s101".to_owned()), 1_234));
    }

    #[test]
    fn a_zone_contains_its_domain_and_everything_below() {
        let mut index = SegmentIndex::default();
        Arc::get_mut(&mut index.lookup).unwrap().zones.insert("corp.example".into(), false);
        for (host, inside) in [
            ("corp.example", true),
            ("a.b.corp.example", true),
            ("example", false),
            ("xcorp.example", false),
            ("10.0.0.1", false),
        ] {
            assert_eq!(index.in_zone(&Host::parse(host).unwrap()), inside, "{host}");
        }
    }

    /// The rules of specificity, without an index.
    fn naive(segments: &[rows::Segment], endpoint: &Endpoint) -> Vec<Id> {
        let specificity = |segment: &rows::Segment| -> Option<usize> {
            match &endpoint.host {
                Host::Name(name) => segment
                    .hosts
                    .iter()
                    .filter_map(|host| match Pattern::parse(host).unwrap() {
                        Pattern::Exact(exact) => (exact == *name).then_some(1_000),
                        Pattern::Below(domain) => name.ends_with(&format!(".{domain}")).then_some(domain.len()),
                    })
                    .max(),
                Host::Address(address) => segment
                    .networks
                    .iter()
                    .map(|network| network.parse::<IpNet>().unwrap())
                    .filter(|network| network.contains(address))
                    .map(|network| usize::from(network.prefix_len()))
                    .max(),
            }
        };
        let has_port =
            |segment: &rows::Segment| segment.ports.iter().any(|range| range.first == u32::from(endpoint.port));
        let mut levels: BTreeMap<usize, Vec<&rows::Segment>> = BTreeMap::new();
        for segment in segments {
            if let Some(specificity) = specificity(segment) {
                levels.entry(specificity).or_default().push(segment);
            }
        }
        let mut matched = Vec::new();
        for (depth, level) in levels.values().rev().enumerate() {
            let with_port: Vec<&rows::Segment> = level.iter().copied().filter(|s| has_port(s)).collect();
            let standing = if with_port.is_empty() { level.clone() } else { with_port.clone() };
            let exclusive = standing.iter().any(|s| !s.inclusive);
            if !exclusive || depth == 0 {
                matched.extend(with_port.iter().map(|s| s.id()));
            }
            if exclusive {
                break;
            }
        }
        matched
    }

    /// Compares every port of every pair of segments.
    fn conflicts(segments: &[rows::Segment]) -> bool {
        let meet = |one: &rows::Segment, other: &rows::Segment| {
            let ports = |of: &rows::Segment| -> BTreeSet<(i32, u32)> {
                of.ports.iter().flat_map(|r| (r.first..=r.last).map(|port| (r.transport, port))).collect()
            };
            !targets(one).is_disjoint(&targets(other)) && !ports(one).is_disjoint(&ports(other))
        };
        segments.iter().enumerate().any(|(at, one)| segments[..at].iter().any(|other| meet(one, other)))
    }

    const TARGETS: [&str; 12] = [
        "a",
        "b.a",
        "c.b.a",
        "d.c.b.a",
        "*.a",
        "*.b.a",
        "*.c.b.a",
        "10.0.0.0/8",
        "10.1.0.0/16",
        "10.1.1.0/24",
        "10.1.1.1/32",
        "0.0.0.0/0",
    ];
    const HOSTS: [&str; 9] = ["a", "b.a", "c.b.a", "d.c.b.a", "e.d.c.b.a", "x.a", "10.1.1.1", "10.1.1.2", "10.1.2.1"];

    proptest! {
        #[test]
        fn segments_conflict_if_two_have_the_same_port_of_the_same_target(
            drawn in prop::collection::vec(
                (prop::collection::btree_set(0..4usize, 1..3), prop::collection::vec((1..3i32, 1..60u32, 0..12u32), 1..4)), 0..5),
        ) {
            let segments: Vec<rows::Segment> = drawn.into_iter().enumerate().map(|(seq, (targets, ranges))| {
                let targets: Vec<&str> = targets.into_iter().map(|t| TARGETS[t]).collect();
                let ports = ranges.into_iter().map(|(transport, first, more)| rows::PortRange { transport, first, last: first + more });
                rows::Segment { ports: ports.collect(), ..segment(seq as u64, &targets, &[], EXCLUSIVE) }
            }).collect();
            prop_assert_eq!(conflict(segments.iter().cloned()).is_some(), conflicts(&segments));
        }

        #[test]
        fn the_index_agrees_with_a_naive_implementation(
            drawn in prop::collection::vec((prop::collection::btree_set(0..TARGETS.len(), 1..3), prop::collection::btree_set(1..4u32, 1..3), any::<bool>()), 0..8),
            host in 0..HOSTS.len(),
            port in 1..5u16,
        ) {
            let mut segments: Vec<rows::Segment> = Vec::new();
            for (seq, (targets, ports, inclusive)) in drawn.into_iter().enumerate() {
                let targets: Vec<&str> = targets.into_iter().map(|t| TARGETS[t]).collect();
                let candidate = segment(seq as u64 + 1, &targets, &ports.into_iter().collect::<Vec<_>>(), inclusive);
                segments.push(candidate);
                if conflict(segments.iter().cloned()).is_some() {
                    segments.pop();
                }
            }
            let endpoint = endpoint(HOSTS[host], port);
            let found: Vec<Id> = index(&segments).matched(&endpoint).into_iter().map(|m| m.segment).collect();
            prop_assert_eq!(found, naive(&segments, &endpoint));
        }
    }
}
