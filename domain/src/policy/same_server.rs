//! A restriction protects the server, not its name.
//!
//! **Invariant:** denying or disabling an application covers the known addresses of its hosts, on its ports, for every way in that
//! no administrator has named exactly. An application with `shares_address` covers none.
//! **Invariant:** only portals reach a server that trusts identity headers, under any name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::subject::Subject;
use super::{Fact, PolicyIndex, Reason, Request, Verdict};
use crate::name::Host;
use crate::segment::{Endpoint, Matched, SegmentIndex, parse_network};
use crate::words::some_of;

/// In a verdict, by what a denied application covers a request for another of its server's names or addresses.
pub const SAME_SERVER: &str = "the same server";

/// Why a server is closed whatever policies say, with the name of the application that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClosedServer {
    /// The application is disabled.
    Disabled(String),
    /// It trusts identity headers, and the request does not come from a portal.
    PortalOnly(String),
}

/// Who has chosen where a request leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// An administrator has listed the name.
    Exact,
    /// A team lead or a join rule has, so only administrators' restrictions cover it.
    Team,
    /// A network or a wildcard.
    Wide,
}

impl Way {
    pub fn of(host: &Host, matched: &[Matched]) -> Self {
        if !matched.iter().all(|segment| is_listed(host, segment)) {
            Self::Wide
        } else if matched.iter().any(|segment| segment.is_teams) {
            Self::Team
        } else {
            Self::Exact
        }
    }
}

impl Verdict {
    /// For a denial, the restricted application or host that is the same server.
    pub fn same_server_cause(&self) -> Option<String> {
        let own = self.matched.first()?;
        let (ClosedServer::Disabled(name) | ClosedServer::PortalOnly(name)) = match &self.closed_server {
            Some(closed) => closed,
            None if matches!(self.reason, Reason::Forbidden { .. }) => {
                let denied = self.covering.iter().filter(|segment| segment.by == SAME_SERVER);
                let names = self.aliases.iter().map(Host::to_string).chain(denied.map(|segment| segment.name.clone()));
                let names = Vec::from_iter(names.map(|name| format!("`{name}`")));
                return (!names.is_empty()).then(|| format!("this is also a server of {}", some_of(&names)));
            }
            None => return None,
        };
        (*name != own.name).then(|| format!("this is also a server of `{name}`"))
    }
}

/// What an allowed verdict depends on while its name is not resolved: `, unless it is the same server as ...`.
pub(super) fn reservation(
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    request: &Request,
    verdict: &Verdict,
    subject: Option<&Subject>,
) -> String {
    let host = &request.endpoint.host;
    let is_unresolved = Way::of(host, &verdict.matched) != Way::Exact && segments.addresses_of(host).is_empty();
    let Some(subject) = subject.filter(|_| is_unresolved) else { return String::new() };
    let mut anywhere = request.clone();
    anywhere.context.unknown.insert(Fact::Address);
    let widest = Verdict::denial(segments, policies, &anywhere);
    let denies = Vec::from_iter(subject.candidates(policies, &widest).into_iter().filter(|policy| policy.forbids()));
    let named =
        BTreeSet::from_iter(denies.iter().flat_map(|policy| &policy.row.references).filter_map(|named| named.id));
    let is_denied = |segment: &&Matched| {
        segment.by == SAME_SERVER && segment.groups.iter().chain([&segment.segment]).any(|id| named.contains(id))
    };
    let hosts = widest.aliases.iter().filter(|host| denies.iter().any(|policy| policy.denied_hosts().has(host)));
    let names = widest.covering.iter().filter(is_denied).map(|segment| segment.name.clone());
    let names =
        names.chain(hosts.map(Host::to_string)).chain(segments.disabled_servers(&request.endpoint).map(str::to_owned));
    let names = Vec::from_iter(names.map(|name| format!("`{name}`")));
    if names.is_empty() { String::new() } else { format!(", unless it is the same server as {}", some_of(&names)) }
}

/// Adds to a verdict the restrictions on the servers that its request may reach.
pub(super) fn cover(segments: &SegmentIndex, policies: &PolicyIndex, request: &Request, verdict: &mut Verdict) {
    let Request { endpoint, context, .. } = request;
    let Some(first) = verdict.matched.first().cloned() else { return };
    let is_unknown = context.unknown.contains(&Fact::Address);
    let addresses = match context.resolved.filter(|_| !is_unknown) {
        Some(address) => vec![address.to_canonical()],
        None => segments.addresses_of(&endpoint.host).to_vec(),
    };
    if is_unknown {
        add(verdict, segments.covering_any_address(endpoint, &verdict.matched));
    }
    for address in &addresses {
        add(verdict, segments.covering(endpoint, &Host::Address(*address), &verdict.matched));
    }
    if !["", "browser"].contains(&context.client_type.as_str()) {
        verdict.closed_server = portal_only(segments, endpoint, &addresses).map(ClosedServer::PortalOnly);
    }
    let way = Way::of(&endpoint.host, &verdict.matched);
    if way == Way::Exact {
        return;
    }

    let names = addresses.iter().flat_map(|address| segments.names_at(*address)).cloned().map(Host::Name);
    let known = BTreeSet::from_iter(names.chain(addresses.iter().copied().map(Host::Address)));
    let possible = if is_unknown { possible_aliases(segments, policies, endpoint, &first) } else { BTreeSet::new() };
    let denied = policies.denied();
    for host in known.union(&possible).filter(|host| **host != endpoint.host) {
        let server = segments.server_at(host, endpoint);
        if server.as_ref().is_some_and(|server| server.shares_address) {
            continue;
        }
        let is_singled_out = denied.hosts.has(host);
        if is_singled_out {
            verdict.aliases.push(host.clone());
        }
        let Some(server) = server else { continue };
        let closes = match host {
            Host::Name(_) => is_listed(host, &server),
            // An allotment is more specific than a network that contains it.
            Host::Address(_) => !contains_allotment(&server, &first),
        };
        if closes && server.disabled && known.contains(host) && !(way == Way::Team && server.disabled_by_lead) {
            verdict.closed_server.get_or_insert_with(|| ClosedServer::Disabled(server.name.clone()));
        }
        if is_singled_out || (is_listed(host, &server) && denied.has(&server, way == Way::Wide)) {
            add(verdict, [Matched { by: SAME_SERVER.to_owned(), ..server }]);
        }
    }
}

/// Returns true if a restricted server may have this address, or any that the endpoint's name may resolve to.
pub fn may_be_restricted_server(
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    endpoint: &Endpoint,
    address: Option<IpAddr>,
) -> bool {
    let mut reserved = segments.portal_only().filter(|(reserved, _)| reserved.port == endpoint.port);
    if let Some(address) = address.map(|address| address.to_canonical()) {
        let host = Host::Address(address);
        let is_other = |name: &String| !matches!(&endpoint.host, Host::Name(own) if own == name);
        return segments.names_at(address).iter().any(is_other)
            || reserved.any(|(reserved, _)| reserved.host == host)
            || policies.denied().hosts.has(&host);
    }
    let is_denied_here = |name: &String| segments.server_at(&Host::Name(name.clone()), endpoint).is_some();
    let denied = policies.denied();
    Way::of(&endpoint.host, &segments.matched(endpoint)) != Way::Exact
        && (reserved.next().is_some()
            || segments.disabled_servers(endpoint).next().is_some()
            || !denied.hosts.is_empty()
            || denied.all_resources().flat_map(|id| segments.names_of(id)).any(is_denied_here))
}

/// The denied hosts that a request may lead to, if nothing is known about its address.
pub(super) fn possible_aliases(
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    endpoint: &Endpoint,
    first: &Matched,
) -> BTreeSet<Host> {
    let denied = policies.denied();
    let listed = denied.all_resources().flat_map(|id| segments.names_of(id));
    let alike =
        segments.exact_names().take_while(|_| !denied.hosts.is_empty()).filter(|name| denied.hosts.may_match(name));
    let hosts = listed.chain(alike).cloned().map(Host::Name).chain(denied.hosts.hosts.iter().cloned());
    let networks = match endpoint.host {
        Host::Address(_) => Vec::from_iter(parse_network(&first.by)),
        Host::Name(_) => first.confined_to.clone(),
    };
    let is_in_reach =
        |address: &IpAddr| networks.is_empty() || networks.iter().any(|network| network.contains(address));
    hosts.filter(|host| segments.addresses_of(host).iter().any(is_in_reach)).collect()
}

/// Returns true if a segment has this very name, not a wildcard or a network.
pub(super) fn is_listed(host: &Host, segment: &Matched) -> bool {
    matches!(host, Host::Name(name) if *name == segment.by)
}

fn add(verdict: &mut Verdict, segments: impl IntoIterator<Item = Matched>) {
    let mut seen = BTreeSet::from_iter(verdict.matched.iter().chain(&verdict.covering).map(|known| known.segment));
    verdict.covering.extend(segments.into_iter().filter(|new| seen.insert(new.segment)));
}

/// The name of the application whose server trusts identity headers, if an endpoint with these addresses is that server.
fn portal_only(segments: &SegmentIndex, endpoint: &Endpoint, addresses: &[IpAddr]) -> Option<String> {
    let is_same = |(reserved, segment): &(&Endpoint, Matched)| {
        let has_address = || segments.addresses_of(&reserved.host).iter().any(|own| addresses.contains(own));
        (reserved.transport, reserved.port) == (endpoint.transport, endpoint.port)
            && (reserved.host == endpoint.host || (!segment.shares_address && has_address()))
    };
    segments.portal_only().find(is_same).map(|(_, segment)| segment.name)
}

fn contains_allotment(server: &Matched, team: &Matched) -> bool {
    parse_network(&server.by).is_some_and(|network| team.confined_to.iter().any(|own| network.contains(own)))
}
