//! The host names that connectors resolve in the background, and what restrictions close through their addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::PolicyIndex;
use super::same_server::is_listed;
use crate::name::Host;
use crate::rows::{PortRange, Segment};
use crate::segment::{Matched, SegmentIndex};
use crate::{Id, State};

/// A name whose addresses can decide a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedName {
    /// The name.
    pub name: String,
    /// Their connectors resolve it.
    pub connector_groups: BTreeSet<Id>,
    /// A restriction covers its addresses. Other names are resolved so that a new restriction holds at once.
    pub is_restricted: bool,
    confined_to: Vec<IpNet>,
}

impl WatchedName {
    /// None if the name's addresses do not matter.
    pub fn of(segments: &SegmentIndex, policies: &PolicyIndex, name: &str) -> Option<Self> {
        let host = Host::Name(name.to_owned());
        let hosting = segments.hosting(&host);
        let is_restricted = hosting.iter().any(|(segment, _)| restricts(segments, policies, &host, segment));
        let is_exposed = hosting.iter().any(|(segment, ports)| is_listed(&host, segment) && segments.is_exposed(ports));
        (is_restricted || is_exposed).then(|| Self {
            name: name.to_owned(),
            connector_groups: hosting.iter().flat_map(|(segment, _)| &segment.connector_groups).copied().collect(),
            is_restricted,
            confined_to: hosting.iter().flat_map(|(segment, _)| &segment.confined_to).copied().collect(),
        })
    }

    /// Every watched name, in order.
    pub fn all<'a>(segments: &'a SegmentIndex, policies: &'a PolicyIndex) -> impl Iterator<Item = Self> + 'a {
        let reserved = segments.portal_only().map(|(endpoint, _)| &endpoint.host);
        let others = policies.denied().hosts.hosts.iter().chain(reserved);
        let others = others.filter_map(|host| if let Host::Name(name) = host { Some(name) } else { None });
        let names = BTreeSet::from_iter(segments.exact_names().chain(others));
        names.into_iter().filter_map(|name| Self::of(segments, policies, name))
    }

    /// Returns false outside a team's allotment, so that a lead's DNS record closes nothing there.
    pub fn admits(&self, address: IpAddr) -> bool {
        self.confined_to.is_empty() || self.confined_to.iter().any(|network| network.contains(&address.to_canonical()))
    }
}

/// Returns true if a change of a name's addresses may change a verdict.
pub(crate) fn is_near_restriction(segments: &SegmentIndex, policies: &PolicyIndex, name: &str) -> bool {
    let host = Host::Name(name.to_owned());
    let denied = policies.denied();
    // The name may also have left a denied network, which only opens access.
    let is_restricted = |host: &Host| {
        segments.having(host).iter().any(|id| denied.names(id))
            || segments.hosting(host).iter().any(|(segment, _)| segment.disabled)
            || segments.portal_only().any(|(reserved, _)| reserved.host == *host)
            || denied.hosts.has(host)
    };
    let neighbours =
        |address: &IpAddr| segments.names_at(*address).iter().cloned().map(Host::Name).chain([Host::Address(*address)]);
    is_restricted(&host) || segments.addresses_of(&host).iter().flat_map(neighbours).any(|host| is_restricted(&host))
}

/// What the restrictions on one application do beyond its names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Closure {
    /// Name of the restricted application.
    pub application: String,
    /// The other applications that lead to its servers, or may through a wildcard.
    pub closes: BTreeSet<String>,
    /// Its wildcards, and the names that have never resolved, if another application may lead to their servers.
    pub uncovered: BTreeSet<String>,
}

impl Closure {
    /// A sentence about [`Self::closes`]; none if that is empty.
    pub fn closes_text(&self) -> Option<String> {
        let (name, others) = (&self.application, quoted(&self.closes)?);
        Some(format!(
            "the restrictions on application `{name}` also cover its servers when they are reached through {others}"
        ))
    }

    /// The same about [`Self::uncovered`].
    pub fn uncovered_text(&self) -> Option<String> {
        let (name, hosts) = (&self.application, quoted(&self.uncovered)?);
        Some(format!(
            "application `{name}` is restricted, but no addresses are known for {hosts}, so a network or wildcard may lead there"
        ))
    }
}

/// One for each restricted application that another one may lead to.
pub fn closures(state: &State, segments: &SegmentIndex, policies: &PolicyIndex) -> Vec<Closure> {
    let private = Vec::from_iter(state.rows::<Segment>().filter(|row| !row.internet));
    let is_wide = |row: &&Segment| !row.networks.is_empty() || row.hosts.iter().any(|host| host.starts_with('*'));
    let wide = Vec::from_iter(private.iter().filter(is_wide).filter(|row| !row.disabled));
    let denied = policies.denied();
    let closure = |row: &Segment| {
        let reserved = Vec::from_iter(segments.portal_only().filter(|(_, own)| own.segment == row.id()));
        let is_denied = row.groups.iter().chain(&row.id).any(|id| denied.names(id));
        let hosts = match row.disabled || is_denied {
            true => row.hosts.clone(),
            false => reserved.iter().map(|(endpoint, _)| endpoint.host.to_string()).collect(),
        };
        if hosts.is_empty() {
            return None;
        }
        let ways =
            Vec::from_iter(wide.iter().filter(|other| other.id != row.id && share_port(&row.ports, &other.ports)));
        let mut closure = Closure { application: row.name.clone(), ..Closure::default() };
        for text in hosts {
            let host = Host::parse(&text).ok();
            let addresses = host.as_ref().map_or(&[][..], |host| segments.addresses_of(host));
            if addresses.is_empty() && !ways.is_empty() {
                closure.uncovered.insert(text);
            }
            for address in addresses {
                let networks = segments.having(&Host::Address(*address));
                let has_wildcard = |other: &Segment| other.hosts.iter().any(|host| host.starts_with('*'));
                let leading = ways.iter().filter(|other| networks.contains(&other.id()) || has_wildcard(other));
                closure.closes.extend(leading.map(|other| other.name.clone()));
                let named =
                    segments.names_at(*address).iter().flat_map(|name| segments.hosting(&Host::Name(name.clone())));
                let is_closed = |(other, ports): &(Matched, &[PortRange])| {
                    other.segment != row.id()
                        && (other.is_teams || !reserved.is_empty())
                        && share_port(&row.ports, ports)
                };
                closure.closes.extend(named.filter(is_closed).map(|(other, _)| other.name));
            }
        }
        (!closure.closes.is_empty() || !closure.uncovered.is_empty()).then_some(closure)
    };
    private.iter().filter(|row| !row.shares_address).filter_map(closure).collect()
}

fn restricts(segments: &SegmentIndex, policies: &PolicyIndex, host: &Host, segment: &Matched) -> bool {
    let denied = policies.denied();
    !segment.shares_address
        && (denied.hosts.has(host)
            || segments.portal_only().any(|(reserved, _)| reserved.host == *host)
            || (is_listed(host, segment) && (segment.disabled || denied.has(segment, true))))
}

fn quoted(names: &BTreeSet<String>) -> Option<String> {
    (!names.is_empty()).then(|| crate::words::some_of(&Vec::from_iter(names.iter().map(|name| format!("`{name}`")))))
}

fn share_port(one: &[PortRange], other: &[PortRange]) -> bool {
    let mut pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    pairs.any(|(one, other)| one.transport == other.transport && one.first <= other.last && other.first <= one.last)
}
