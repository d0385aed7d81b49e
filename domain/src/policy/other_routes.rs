//! What the review of one segment cannot see: other segments may lead to the same servers.

use super::PolicyIndex;
use super::entity::EntityKind;
use super::loaded::Scope;
use crate::State;
use crate::rows::{PortRange, Segment};
use crate::segment::parse_network;

/// The names of the other segments that a policy permits, that share a port with this one, and whose hosts may be its servers.
/// Only connectors know what names resolve to, so any network, wildcard or name of the same connectors may be.
pub fn other_routes(state: &State, policies: &PolicyIndex, segment: &Segment) -> Vec<String> {
    let overlap = |one: &PortRange, other: &PortRange| {
        one.transport == other.transport && one.first <= other.last && other.first <= one.last
    };
    let shares_port =
        |other: &Segment| segment.ports.iter().any(|own| other.ports.iter().any(|range| overlap(own, range)));
    let is_permitted = |other: &Segment| {
        let mut scopes =
            vec![Scope::Any, Scope::Kind(EntityKind::Endpoint), Scope::Entity(other.id(), EntityKind::Segment)];
        scopes.extend(other.groups.iter().map(|group| Scope::Entity(*group, EntityKind::SegmentGroup)));
        policies.about(&scopes).iter().any(|loaded| !loaded.forbids() && !loaded.is_simulated())
    };
    let others = state
        .rows::<Segment>()
        .filter(|other| other.id != segment.id && other.internet == segment.internet && other.exit == segment.exit);
    let mut routes: Vec<Segment> =
        others.filter(|other| shares_port(other) && may_share_servers(segment, other) && is_permitted(other)).collect();
    // The likeliest come first.
    routes.sort_by_key(|other| (other.networks.is_empty(), !has_wildcard(other)));
    routes.into_iter().map(|other| other.name).collect()
}

fn may_share_servers(one: &Segment, other: &Segment) -> bool {
    if one.hosts.is_empty() && other.hosts.is_empty() {
        let networks =
            |segment: &Segment| Vec::from_iter(segment.networks.iter().filter_map(|text| parse_network(text)));
        let others = networks(other);
        return networks(one).iter().any(|own| others.iter().any(|it| it.contains(own) || own.contains(it)));
    }
    let is_broad = |segment: &Segment| !segment.networks.is_empty() || has_wildcard(segment);
    is_broad(one) || is_broad(other) || one.connector_groups.iter().any(|group| other.connector_groups.contains(group))
}

fn has_wildcard(segment: &Segment) -> bool {
    segment.hosts.iter().any(|host| host.starts_with('*'))
}
