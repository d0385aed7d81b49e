//! Whom a change of policies and segments concerns, so that brokers can leave everybody else alone.
//!
//! **Invariant:** whoever is not in the audience is allowed the same before, during and after the change. In doubt, it
//! concerns everybody.

use std::collections::BTreeSet;

use super::entity::EntityKind;
use super::loaded::{Loaded, Scope};
use super::reach::members;
use super::{PolicyIndex, Principal};
use crate::decide::policy::delegation::destinations::{DestinationSet, Destinations};
use crate::event::Event;
use crate::id::Id;
use crate::name::{Host, Pattern};
use crate::rows::{Policy, Revision, Segment};
use crate::segment::SegmentIndex;
use crate::state::{IndexKey, State, Table, decoded};

/// With more principals than this, listing them costs more than it saves.
const PRINCIPALS_MAX: usize = 5_000;

/// Every version of the policies and segments that a series of events has changed.
#[derive(Default)]
pub struct Edits {
    policies: Vec<Policy>,
    segments: Vec<Segment>,
    /// Changed objects whose earlier versions the next revision has.
    awaited: BTreeSet<Id>,
}

/// Those whom edits concern.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Audience {
    /// Their access may have changed.
    pub principals: BTreeSet<Principal>,
    /// Their segments have changed.
    pub connector_groups: BTreeSet<Id>,
    /// A policy that may take access away has changed.
    pub has_restrictions: bool,
}

impl Edits {
    /// Takes the next of the events that led to a state. Returns false if it is about something else.
    pub fn take(&mut self, state: &State, event: &Event) -> bool {
        let id = match event {
            Event::PolicyPut(row) => self.policies.push_mut(row.clone()).id(),
            Event::SegmentPut(row) => self.segments.push_mut(row.clone()).id(),
            Event::Deleted(gone) if [Table::Policy as u32, Table::Segment as u32].contains(&gone.table) => {
                gone.id.unwrap_or_default()
            }
            // After an edit, this only counts the revision.
            Event::ClusterPut(row) if !self.awaited.is_empty() => {
                return state.row(&row.policy_revision.to_be_bytes()).is_some_and(|revision| self.complete(revision));
            }
            _ => return false,
        };
        self.awaited.insert(id);
        true
    }

    /// Administrators' deny rules that an approval can lift, for [`Self::concern`].
    pub(crate) fn denies_with_approvals(state: &State) -> Self {
        let by_administrators = state.rows::<Policy>().filter(|row| row.scope.is_none()).map(Loaded::new);
        let denies = by_administrators.filter(|it| it.reads_approvals() && it.forbids());
        Self { policies: denies.map(|it| it.row).collect(), ..Self::default() }
    }

    /// Returns true if no event was about a policy or segment.
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.segments.is_empty() && self.awaited.is_empty()
    }

    /// Whom the edits concern in the state after them, with that state's indexes; `None` for everybody. Leaves out users who
    /// have left a group meanwhile: that is an event of its own.
    pub fn audience(self, state: &State, segments: &SegmentIndex, policies: &PolicyIndex) -> Option<Audience> {
        if !self.awaited.is_empty() {
            return None;
        }
        let mut scopes = BTreeSet::new();
        let mut audience = Audience::default();
        for loaded in self.policies.into_iter().map(Loaded::new) {
            // Connectors must learn which names to resolve.
            audience.has_restrictions |= loaded.row.allow.is_none();
            let mut principals = loaded.principals().to_vec();
            if loaded.forbids() {
                for scope in loaded.principals() {
                    let &Scope::Entity(id, kind) = scope else { continue };
                    principals.extend(state.heirs([id]).into_iter().map(|heir| Scope::Entity(heir, kind)));
                }
                // A list also takes access away from the heirs of its members.
                if principals.iter().any(|scope| is_list(state, scope)) {
                    return None;
                }
            }
            scopes.extend(principals);
        }
        let mut resources = BTreeSet::new();
        for segment in &self.segments {
            resources.extend(resources_around(state, segment, segments)?);
            audience.connector_groups.extend(&segment.connector_groups);
        }
        let permits = policies.about(&Vec::from_iter(resources)).into_iter().filter(|loaded| !loaded.forbids());
        scopes.extend(permits.flat_map(|loaded| loaded.principals()).cloned());
        for scope in scopes {
            let principals = &mut audience.principals;
            match scope {
                Scope::Entity(id, EntityKind::Group) => {
                    principals.extend(state.former_members(id).into_iter().map(Principal::User));
                    principals.extend(members(state, id).take(PRINCIPALS_MAX + 1).map(Principal::User));
                }
                Scope::Entity(id, EntityKind::User) => _ = principals.insert(Principal::User(id)),
                Scope::Entity(id, EntityKind::Workload) => _ = principals.insert(Principal::Workload(id)),
                _ => return None,
            }
            if principals.len() > PRINCIPALS_MAX {
                return None;
            }
        }
        Some(audience)
    }

    /// Returns true if the edits may have changed who reaches these applications.
    pub(crate) fn concern(&self, state: &State, applications: &BTreeSet<Id>) -> bool {
        let mut own = DestinationSet::default();
        applications.iter().filter_map(|id| state.by_id(*id)).for_each(|it| own.add(&Destinations::of(&it)));
        let overlaps =
            |it: &Segment| applications.contains(&it.id()) || Destinations::of(it).first_shared(&own).is_some();
        // A deny on a network also covers the names that resolve into it, and one on a name its addresses.
        let may_cover = |it: &Segment| overlaps(it) || !it.networks.is_empty() || is_located(state, it);
        let has_bearing = |loaded: Loaded| {
            let is_related = |it: &Segment| if loaded.forbids() { may_cover(it) } else { overlaps(it) };
            loaded.resources().iter().any(|scope| match scope {
                Scope::Entity(id, EntityKind::Segment) => state.by_id(*id).is_some_and(|it| is_related(&it)),
                Scope::Entity(id, EntityKind::SegmentGroup) => {
                    state.rows::<Segment>().any(|it| it.groups.contains(id) && is_related(&it))
                }
                _ => true,
            })
        };
        !self.awaited.is_empty()
            || self.segments.iter().any(may_cover)
            || self.policies.iter().cloned().map(Loaded::new).any(has_bearing)
    }

    /// Takes the earlier versions from a revision. Returns false if that has changed anything else too.
    fn complete(&mut self, revision: Revision) -> bool {
        for replaced in revision.replaced {
            let before = Some(&replaced.row[..]).filter(|row| !row.is_empty());
            match u8::try_from(replaced.table).ok().and_then(Table::from_number) {
                _ if !replaced.id.is_some_and(|id| self.awaited.remove(&id)) => return false,
                Some(Table::Policy) => self.policies.extend(before.map(decoded)),
                Some(Table::Segment) => self.segments.extend(before.map(decoded)),
                _ => return false,
            }
        }
        revision.version_before == 0 && self.awaited.is_empty()
    }
}

fn is_located(state: &State, segment: &Segment) -> bool {
    segment.hosts.iter().any(|host| state.find_id(Table::Location, &IndexKey::name(host)).is_some())
}

fn is_list(state: &State, scope: &Scope) -> bool {
    matches!(scope, Scope::Entity(id, EntityKind::Group) if state.group_without_users(*id).is_none_or(|row| !row.is_pushed()))
}

/// The resources through which a permit can reach a segment's hosts. `None` if it has wildcards, networks or known addresses, or is delegated,
/// which also bears on the hosts of other segments, or is on the internet.
fn resources_around(state: &State, segment: &Segment, index: &SegmentIndex) -> Option<Vec<Scope>> {
    if !segment.networks.is_empty() || !segment.confined_to.is_empty() || is_located(state, segment) || segment.internet
    {
        return None;
    }
    let mut ids: BTreeSet<Id> = segment.groups.iter().copied().chain([segment.id()]).collect();
    for host in &segment.hosts {
        let Ok(Pattern::Exact(name)) = Pattern::parse(host) else { return None };
        ids.extend(index.having(&Host::Name(name)));
    }
    let entities = ids
        .into_iter()
        .flat_map(|id| [Scope::Entity(id, EntityKind::Segment), Scope::Entity(id, EntityKind::SegmentGroup)]);
    Some(entities.chain([Scope::Any, Scope::Kind(EntityKind::Endpoint)]).collect())
}
