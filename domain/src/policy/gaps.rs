//! Finds denies that a caller can get around: by address, or by `egress`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;

use super::PolicyIndex;
use super::index::{Loaded, Scope};
use crate::id::Id;
use crate::name::{Host, Pattern};
use crate::rows::{Group, Members, Segment, User};
use crate::segment::{Endpoint, SegmentIndex, parse_network};
use crate::state::State;

/// A way around a deny.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Which way.
    pub kind: GapKind,
    /// Name of the policy that denies.
    pub policy: String,
    /// What gets through.
    pub message: String,
    /// How to close it.
    pub advice: String,
}

/// The ways around a deny.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapKind {
    /// The denied hosts can be reached by their addresses.
    Address,
    /// The deny is not about `egress`.
    Egress,
}

/// Finds at most one gap of each kind for every enforced deny. A gap needs a permit for somebody whom the deny names.
pub fn gaps(state: &State, index: &SegmentIndex, policies: &PolicyIndex) -> Vec<Gap> {
    let (denies, permits): (Vec<&Loaded>, Vec<&Loaded>) =
        policies.all().map(AsRef::as_ref).filter(|loaded| !loaded.is_simulated()).partition(|loaded| loaded.forbids());
    if denies.is_empty() {
        return Vec::new();
    }
    let segments: Vec<Segment> = state.rows().collect();
    let mut search = Search { state, segments: &segments, permits: BTreeMap::new(), members: RefCell::default() };
    for permit in permits {
        let is_egress = permit.row.template.contains("\"egress\"");
        let limit = policies.limited_to(permit.row.id());
        for within in limit.map_or_else(|| vec![None], |ids| ids.into_iter().map(Some).collect()) {
            search.permits.entry((within, is_egress)).or_default().push(permit);
        }
    }
    let overlaps = overlaps(index, &segments);
    let mut gaps = Vec::new();
    for deny in denies {
        let limit = policies.limited_to(deny.row.id());
        let denied = segments.iter().filter(|segment| is_within(segment, limit.as_deref()));
        let denied: BTreeMap<Id, &Segment> = denied.map(|segment| (segment.id(), segment)).collect();
        let is_connect_only = serde_json::from_str::<Value>(&deny.row.template).is_ok_and(|template| {
            template["action"]["op"] != "All" && !template["action"].to_string().contains("egress")
        });
        gaps.extend(search.by_address(deny, &denied));
        if is_connect_only {
            gaps.extend(search.by_egress(deny, limit.is_some(), &denied, &overlaps));
        }
    }
    gaps
}

/// A segment with a host or network that a broader one also contains, and a common port.
struct Overlap<'a> {
    narrower: &'a Segment,
    broader: &'a Segment,
}

struct Search<'a> {
    state: &'a State,
    segments: &'a [Segment],
    /// By the segment or segment group to which they are limited, and whether they are about `egress`.
    permits: BTreeMap<(Option<Id>, bool), Vec<&'a Loaded>>,
    /// Numbers of the users who are, or are in, an entity.
    members: RefCell<BTreeMap<Id, Rc<BTreeSet<u32>>>>,
}

impl Search<'_> {
    fn by_address(&self, deny: &Loaded, denied: &BTreeMap<Id, &Segment>) -> Option<Gap> {
        let has_networks = |segment: &&Segment| !segment.networks.is_empty();
        let open: Vec<&Segment> =
            self.segments.iter().filter(has_networks).filter(|it| !denied.contains_key(&it.id())).collect();
        let closed: Vec<&Segment> = denied.values().copied().filter(has_networks).collect();
        let mut only_named = denied.values().filter(|named| !named.hosts.is_empty() && named.networks.is_empty());
        let (named, other, permit) = only_named.find_map(|named| {
            // Whoever also denies a part of the network, with these ports, has thought of the addresses.
            let closed: Vec<_> = closed.iter().filter(|closed| share_ports(named, closed)).collect();
            let leads_there = |other: &&&Segment| {
                let shares_connectors =
                    other.connector_groups.iter().any(|group| named.connector_groups.contains(group));
                named.internet == other.internet
                    && (named.internet || shares_connectors)
                    && share_ports(named, other)
                    && !closed.iter().any(|closed| share_addresses(closed, other))
            };
            open.iter().filter(leads_there).find_map(|other| Some((named, other, self.permit(deny, other)?)))
        })?;
        let (policy, named, other) = (deny.row.name.clone(), &named.name, &other.name);
        Some(Gap {
            kind: GapKind::Address,
            message: format!(
                "policy `{policy}` denies the host names of application `{named}`, but policy `{permit}` may \
                 allow their addresses through application `{other}`"
            ),
            advice: format!(
                "add the addresses of these hosts to the `networks` of application `{named}`, and set `inclusive: \
                 true` on it and on `{other}`, so that others keep their access"
            ),
            policy,
        })
    }

    fn by_egress(
        &self,
        deny: &Loaded,
        is_limited: bool,
        denied: &BTreeMap<Id, &Segment>,
        overlaps: &[Overlap<'_>],
    ) -> Option<Gap> {
        // In the short form, whoever writes `action: connect` for every application means it.
        if !is_limited && deny.row.deny.is_some() {
            return None;
        }
        let below = overlaps
            .iter()
            .filter(|overlap| denied.contains_key(&overlap.broader.id()))
            .map(|overlap| overlap.narrower);
        let mut outside = denied.values().copied().chain(below).filter(|segment| segment.internet);
        let (segment, permit) = outside.find_map(|segment| Some((&segment.name, self.permit(deny, segment)?)))?;
        let policy = deny.row.name.clone();
        let advice = if deny.row.deny.is_some() {
            "remove `action` from the policy"
        } else {
            "write `action` alone in the policy's scope"
        };
        Some(Gap {
            kind: GapKind::Egress,
            message: format!(
                "policy `{policy}` denies only `connect`, but policy `{permit}` allows `egress` to application \
                 `{segment}`"
            ),
            advice: advice.to_owned(),
            policy,
        })
    }

    /// The name of a permit that may open a segment to somebody whom a deny names.
    fn permit(&self, deny: &Loaded, segment: &Segment) -> Option<&str> {
        let within = segment.groups.iter().copied().chain([segment.id()]).map(Some).chain([None]);
        let mut permits = within.filter_map(|within| self.permits.get(&(within, segment.internet))).flatten();
        let is_for_denied = |permit: &&&Loaded| {
            let only_workloads = segment.internet && !permit.body().is_ok_and(|body| body.names_user_egress);
            let is_denied =
                |one: &Scope| deny.principals().iter().any(|other| self.overlap(one, other, only_workloads));
            permit.principals().iter().any(is_denied)
        };
        permits.find(is_for_denied).map(|permit| permit.row.name.as_str())
    }

    /// Returns true if somebody is in both scopes.
    fn overlap(&self, one: &Scope, other: &Scope, only_workloads: bool) -> bool {
        let kind = |scope: &Scope| match scope {
            Scope::Any => None,
            Scope::Entity(_, "Group") => Some("User"),
            Scope::Kind(kind) | Scope::Entity(_, kind) => Some(*kind),
        };
        let kinds: BTreeSet<&str> =
            [kind(one), kind(other), only_workloads.then_some("Workload")].into_iter().flatten().collect();
        match (one, other) {
            _ if kinds.len() > 1 => false,
            (Scope::Entity(one, _), Scope::Entity(other, _)) => {
                one == other || !self.members(*one).is_disjoint(&self.members(*other))
            }
            _ => true,
        }
    }

    fn members(&self, entity: Id) -> Rc<BTreeSet<u32>> {
        let find = || match self.state.by_id::<Group>(entity) {
            Some(group) => {
                self.state.rows_under::<Members>(&group.number.to_be_bytes()).flat_map(|chunk| chunk.users).collect()
            }
            None => self.state.by_id::<User>(entity).map(|user| user.number).into_iter().collect(),
        };
        self.members.borrow_mut().entry(entity).or_insert_with(|| Rc::new(find())).clone()
    }
}

fn is_within(segment: &Segment, limit: Option<&[Id]>) -> bool {
    limit.is_none_or(|limit| limit.contains(&segment.id()) || segment.groups.iter().any(|group| limit.contains(group)))
}

fn overlaps<'a>(index: &SegmentIndex, segments: &'a [Segment]) -> Vec<Overlap<'a>> {
    let by_id: BTreeMap<Id, &Segment> = segments.iter().map(|segment| (segment.id(), segment)).collect();
    let mut overlaps = Vec::new();
    for narrower in segments {
        for host in narrower.hosts.iter().chain(&narrower.networks).filter_map(|target| sample(target)) {
            let any_port = Endpoint { host, port: 0, transport: crate::rows::Transport::Tcp };
            let considered = index.considered(&any_port);
            for broader in considered.iter().skip_while(|one| one.segment != narrower.id()).skip(1) {
                let Some(broader) = by_id.get(&broader.segment) else { continue };
                if share_ports(narrower, broader) {
                    overlaps.push(Overlap { narrower, broader });
                }
            }
        }
    }
    overlaps
}

/// A host that a pattern or network contains.
fn sample(target: &str) -> Option<Host> {
    if let Some(network) = parse_network(target) {
        return Some(Host::Address(network.network()));
    }
    Some(Host::Name(match Pattern::parse(target).ok()? {
        Pattern::Exact(name) => name,
        // No segment has a host of this name.
        Pattern::Below(domain) => format!("*.{domain}"),
    }))
}

fn share_addresses(one: &Segment, other: &Segment) -> bool {
    let networks = |segment: &Segment| segment.networks.iter().filter_map(|it| parse_network(it)).collect::<Vec<_>>();
    let others = networks(other);
    networks(one).iter().any(|one| others.iter().any(|other| one.contains(other) || other.contains(one)))
}

fn share_ports(one: &Segment, other: &Segment) -> bool {
    let mut pairs = one.ports.iter().flat_map(|one| other.ports.iter().map(move |other| (one, other)));
    pairs.any(|(one, other)| one.transport == other.transport && one.first <= other.last && other.first <= one.last)
}
