//! Which policies join which users and groups to which applications, for diagrams.
//!
//! This shows rules, not verdicts: conditions are not evaluated, and a deny is a path like any other.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::entitlement::{port_edges, sample_hosts, segments_of};
use super::entity::EntityKind;
use super::loaded::{Loaded, Scope};
use super::subject::Subject;
use super::{PolicyIndex, Principal};
use crate::Id;
use crate::end_date::has_passed;
use crate::rows::{Segment, User, Workload};
use crate::segment::SegmentIndex;
use crate::state::State;

/// What a map is about.
#[derive(Clone, Copy, Debug)]
pub enum Focus {
    /// What a user or workload reaches.
    Principal(Principal),
    /// What the members of a group reach.
    Group(Id),
    /// Who reaches an application.
    Application(Id),
}

/// Whom a policy names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Every principal of a kind, in words.
    All(&'static str),
    /// A group, by its unique name.
    Group(String),
    /// A user, by name.
    User(String, Id),
    /// A workload, by name.
    Workload(String, Id),
}

/// What a policy is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// Every application.
    All,
    /// An application, by name.
    Application(String),
}

/// One policy, with the part of its sources and destinations that concerns the focus.
#[derive(Debug, PartialEq, Eq)]
pub struct Path {
    /// The policy's name.
    pub policy: String,
    /// It denies.
    pub is_deny: bool,
    /// It has conditions or exceptions.
    pub is_conditional: bool,
    /// Not empty.
    pub sources: BTreeSet<Source>,
    /// Not empty.
    pub destinations: BTreeSet<Destination>,
}

/// The enforced policies around a focus: denies first, then by name.
pub fn paths(state: &State, index: &SegmentIndex, policies: &PolicyIndex, focus: Focus) -> Vec<Path> {
    let segments = match focus {
        Focus::Application(id) => Vec::from_iter(state.by_id::<Segment>(id)),
        _ => Vec::from_iter(state.rows::<Segment>().filter(|row| !row.is_withdrawn())),
    };
    let own = match focus {
        Focus::Principal(principal) => Some(Subject::find(state, principal).map_or_else(Vec::new, |it| it.0.scopes())),
        Focus::Group(id) => Some(vec![Scope::Any, Scope::Kind(EntityKind::User), Scope::Entity(id, EntityKind::Group)]),
        Focus::Application(_) => None,
    };
    // A deny of a wider application covers the hosts inside it.
    let wider = LazyCell::new(|| {
        BTreeMap::from_iter(segments.iter().map(|segment| (segment.id(), wider_than(index, segment))))
    });
    let path = |loaded: &Loaded| {
        let mut principals = loaded.principals().to_vec();
        principals.retain(|scope| own.as_ref().is_none_or(|own| own.contains(scope)));
        if principals.is_empty() || loaded.is_simulated() || has_passed(loaded.row.expires_ms, state.time_ms()) {
            return None;
        }
        let named = |segment: &Segment| Destination::Application(segment.name.clone());
        let destinations: BTreeSet<Destination> = match (policies.limited_to(loaded.row.id()), focus) {
            (Some(ids), _) => {
                let is_named = |segment: &&Segment| {
                    ids.iter().any(|id| {
                        *id == segment.id()
                            || segment.groups.contains(id)
                            || (loaded.forbids() && wider[&segment.id()].contains(id))
                    })
                };
                segments.iter().filter(is_named).map(named).collect()
            }
            (None, Focus::Application(_)) => segments.iter().map(named).collect(),
            (None, _) => [Destination::All].into(),
        };
        if destinations.is_empty() {
            return None;
        }
        let sources = BTreeSet::from_iter(principals.iter().filter_map(|scope| source(state, loaded, scope)));
        let path = Path {
            policy: loaded.row.name.clone(),
            is_deny: loaded.forbids(),
            is_conditional: loaded.has_conditions(),
            sources,
            destinations,
        };
        (!path.sources.is_empty()).then_some(path)
    };
    let mut paths = Vec::from_iter(policies.all().filter_map(|loaded| path(loaded)));
    paths.sort_by_cached_key(|path| (!path.is_deny, path.policy.to_lowercase()));
    paths
}

/// The other applications that contain one of an application's endpoints, and their groups.
fn wider_than(index: &SegmentIndex, segment: &Segment) -> BTreeSet<Id> {
    let endpoints = sample_hosts(segment).into_iter().flat_map(|host| port_edges(&host, [segment]));
    let overlaps = endpoints.map(|endpoint| segments_of(index, &endpoint));
    let own = overlaps.filter(|[matched, _]| matched.iter().any(|one| one.segment == segment.id()));
    own.flatten().flatten().flat_map(|other| other.groups.into_iter().chain([other.segment])).collect()
}

/// `None` for whoever no longer exists.
fn source(state: &State, loaded: &Loaded, scope: &Scope) -> Option<Source> {
    Some(match *scope {
        Scope::Any => Source::All("Everybody"),
        Scope::Kind(EntityKind::User) => Source::All("All users"),
        Scope::Kind(EntityKind::Workload) => Source::All("All workloads"),
        Scope::Kind(EntityKind::Anonymous) => Source::All("Anonymous callers"),
        Scope::Entity(id, EntityKind::Group) => {
            let group = state.group_without_users(id).filter(|group| loaded.forbids() || !group.disabled)?;
            Source::Group(state.unique_name(&group))
        }
        Scope::Entity(id, EntityKind::User) => Source::User(state.by_id::<User>(id)?.user_name, id),
        Scope::Entity(id, EntityKind::Workload) => Source::Workload(state.by_id::<Workload>(id)?.name, id),
        Scope::Kind(_) | Scope::Entity(..) => return None,
    })
}
