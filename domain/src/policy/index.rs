//! The policies of a state, indexed by what their scopes can match.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use cedar_policy::pst::Var;
use imbl::{OrdMap, OrdSet};

use super::PolicyRef;
use super::denied_hosts::DeniedHosts;
use super::entity::EntityKind;
use super::loaded::{Broken, Loaded, Scope};
use super::reads::Tags;
use crate::id::Id;
use crate::rows;
use crate::segment::Matched;
use crate::state::{State, Table, TableSnapshot};

/// The policies of a state, indexed by what their scopes can match. Built once per policy revision.
#[derive(Clone, Debug, Default)]
pub struct PolicyIndex {
    revision: u64,
    rows: TableSnapshot,
    by_id: OrdMap<Id, Arc<Loaded>>,
    /// By principal, then by resource.
    by_scope: BTreeMap<Scope, Arc<ByResource>>,
    tags: Tags,
    /// Policies about `talk`, which only agents evaluate.
    talk: OrdMap<Id, rows::Policy>,
    /// Policies that have tests.
    tested: OrdSet<Id>,
    denied: OnceLock<Denied>,
}

/// What policies take access away from.
#[derive(Clone, Debug, Default)]
pub(super) struct Denied {
    /// Segments and segment groups, each with whether an administrator's policy names it.
    resources: BTreeMap<Id, bool>,
    /// Only those in administrators' policies.
    pub hosts: DeniedHosts,
}

impl Denied {
    pub fn all_resources(&self) -> impl Iterator<Item = Id> {
        self.resources.keys().copied()
    }

    pub fn names(&self, resource: &Id) -> bool {
        self.resources.contains_key(resource)
    }

    /// Returns true if an administrator denies a segment or one of its groups, or with `or_lead` anybody.
    pub fn has(&self, segment: &Matched, or_lead: bool) -> bool {
        let mut found = segment.groups.iter().chain([&segment.segment]).filter_map(|id| self.resources.get(id));
        found.any(|by_administrator| or_lead || *by_administrator)
    }
}

type ByResource = BTreeMap<Scope, Vec<Arc<Loaded>>>;

impl PolicyIndex {
    /// Indexes the policies of a state.
    pub fn build(state: &State) -> Self {
        Self::default().rebuild(state)
    }

    /// Builds the index of another state; unchanged policies are not read again.
    pub fn rebuild(&self, state: &State) -> Self {
        let rows = state.snapshot_of(Table::Policy);
        let (gone, new) = (self.rows.rows_not_in::<rows::Policy>(&rows), rows.rows_not_in(&self.rows));
        let mut index = Self { revision: super::revision(state), rows, denied: OnceLock::new(), ..self.clone() };
        let gone: Vec<Arc<Loaded>> = gone.iter().filter_map(|row| index.remove(row.id())).collect();
        if gone.iter().any(|loaded| loaded.tags != Tags::default()) {
            index.tags = Tags::default();
            index.by_id.values().for_each(|loaded| index.tags.extend(&loaded.tags));
        }
        new.into_iter().for_each(|row| index.insert(row));
        index
    }

    /// An index of other policies, for the same revision.
    pub(super) fn with_only(&self, rows: impl Iterator<Item = rows::Policy>) -> Self {
        let mut index = Self { revision: self.revision, ..Self::default() };
        rows.for_each(|row| index.insert(row));
        index
    }

    /// The same for policies that are loaded already, and are not about `talk`.
    pub(super) fn with_loaded(&self, policies: impl Iterator<Item = Arc<Loaded>>) -> Self {
        let mut index = self.with_only(std::iter::empty());
        policies.for_each(|loaded| index.insert_loaded(loaded));
        index
    }

    /// The same without its denies.
    pub fn only_permits(&self) -> Self {
        self.with_loaded(self.all().filter(|loaded| !loaded.forbids()).cloned())
    }

    pub(super) fn by_id(&self, policy: Id) -> Option<&Arc<Loaded>> {
        self.by_id.get(&policy)
    }

    fn insert(&mut self, row: rows::Policy) {
        if !row.tests.is_empty() {
            self.tested.insert(row.id());
        }
        if super::is_about_talk(&row) {
            self.talk.insert(row.id(), row);
            return;
        }
        self.insert_loaded(Arc::new(Loaded::new(row)));
    }

    fn insert_loaded(&mut self, loaded: Arc<Loaded>) {
        self.tags.extend(&loaded.tags);
        for principal in loaded.principals() {
            let by_resource = Arc::make_mut(self.by_scope.entry(principal.clone()).or_default());
            for resource in loaded.resources() {
                by_resource.entry(resource.clone()).or_default().push(loaded.clone());
            }
        }
        self.by_id.insert(loaded.row.id(), loaded);
    }

    fn remove(&mut self, id: Id) -> Option<Arc<Loaded>> {
        self.talk.remove(&id);
        self.tested.remove(&id);
        let loaded = self.by_id.remove(&id)?;
        for principal in loaded.principals() {
            let Some(by_resource) = self.by_scope.get_mut(principal).map(Arc::make_mut) else { continue };
            for resource in loaded.resources() {
                let mut others = by_resource.remove(resource).unwrap_or_default();
                others.retain(|other| !Arc::ptr_eq(other, &loaded));
                by_resource.extend((!others.is_empty()).then(|| (resource.clone(), others)));
            }
            if by_resource.is_empty() {
                self.by_scope.remove(principal);
            }
        }
        Some(loaded)
    }

    /// The policies about `talk`, ordered by ID.
    pub fn about_talk(&self) -> impl Iterator<Item = &rows::Policy> {
        self.talk.values()
    }

    /// What policies take access away from.
    pub(super) fn denied(&self) -> &Denied {
        let find = || {
            let mut denied = Denied::default();
            for loaded in self.all().filter(|loaded| loaded.row.allow.is_none() && !loaded.row.expired) {
                let row = &loaded.row;
                let effects = loaded.effects();
                let places = row.references.iter().enumerate().filter(|(_, it)| it.kind.starts_with("Segment"));
                for id in places.filter(|(at, _)| !effects.admits(*at)).filter_map(|(_, reference)| reference.id) {
                    *denied.resources.entry(id).or_default() |= row.scope.is_none();
                }
                denied.hosts.extend(loaded.denied_hosts());
            }
            denied
        };
        self.denied.get_or_init(find)
    }

    /// Returns true if any policy has tests.
    pub fn has_tests(&self) -> bool {
        !self.tested.is_empty()
    }

    /// The policies that have tests, ordered by ID.
    pub(super) fn tested(&self) -> impl Iterator<Item = Id> {
        self.tested.iter().copied()
    }

    /// The segments and segment groups outside which no policy permits these principals anything; `None` if one might anywhere.
    pub(super) fn applications_permitted_to(&self, principals: &[Scope]) -> Option<BTreeSet<Id>> {
        let id = |scope: &Scope| match scope {
            Scope::Entity(id, EntityKind::Segment | EntityKind::SegmentGroup) => Some(*id),
            _ => None,
        };
        self.permitted_to(principals).map(id).collect()
    }

    /// Returns true if any policy has this scope for its principal.
    pub(super) fn has_scope(&self, principal: &Scope) -> bool {
        self.by_scope.contains_key(principal)
    }

    /// The resources of the permits that can match these principals.
    pub(super) fn permitted_to<'a>(&'a self, principals: &'a [Scope]) -> impl Iterator<Item = &'a Scope> {
        let entries = principals.iter().filter_map(|principal| self.by_scope.get(principal)).flat_map(|it| it.iter());
        entries.filter(|(_, policies)| !policies.iter().all(|loaded| loaded.forbids())).map(|(resource, _)| resource)
    }

    /// Segments and segment groups to which a policy is limited; none if it can apply to every application.
    pub fn limited_to(&self, policy: Id) -> Option<Vec<Id>> {
        let only = |scope: &Scope| match scope {
            Scope::Entity(id, EntityKind::Segment | EntityKind::SegmentGroup) => Some(*id),
            _ => None,
        };
        let loaded = self.by_id.get(&policy)?;
        match loaded.resources() {
            // Or it has too many entries for the index.
            [Scope::Any] => loaded.among(&Var::Resource)?.iter().map(only).collect(),
            scopes => scopes.iter().map(only).collect(),
        }
    }

    /// Every policy, ordered by ID.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Loaded>> {
        self.by_id.values()
    }

    /// Tags that any of the policies reads.
    pub(super) fn tags(&self) -> &Tags {
        &self.tags
    }

    /// Returns true if a policy reads any attribute of the principal.
    pub fn reads_attributes(&self) -> bool {
        !self.tags.attributes.is_empty()
    }

    /// Returns true if a policy reads the names of the principal's groups as an attribute.
    pub fn reads_group_names(&self) -> bool {
        self.tags.attributes.iter().any(|name| name.eq_ignore_ascii_case(super::claims::GROUPS))
    }

    /// Returns true if a policy may permit access that somebody has approved.
    pub fn asks_for_approvals(&self) -> bool {
        self.tags.approvals
    }

    /// The policy revision that the index was built from.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Number of policies.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns true if there are no policies.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Policies that cannot be loaded, and so deny everything they could match. Loads all.
    pub fn broken(&self) -> impl Iterator<Item = (PolicyRef, &Broken)> {
        self.by_id.values().filter_map(|loaded| Some((loaded.policy_ref(), loaded.body().err()?)))
    }

    #[cfg(test)]
    pub(super) fn loaded(&self) -> usize {
        self.by_id.values().filter(|policy| policy.is_loaded()).count()
    }

    /// Policies whose scopes can both match, ordered by ID.
    pub(super) fn candidates(&self, principals: &[Scope], resources: &[Scope]) -> Vec<&Arc<Loaded>> {
        let by_resource = principals.iter().filter_map(|principal| self.by_scope.get(principal));
        Self::of_resources(by_resource, resources)
    }

    /// Policies whose resource scope can match, ordered by ID.
    pub(super) fn about(&self, resources: &[Scope]) -> Vec<&Arc<Loaded>> {
        Self::of_resources(self.by_scope.values(), resources)
    }

    fn of_resources<'a>(
        by_resource: impl Iterator<Item = &'a Arc<ByResource>>,
        resources: &[Scope],
    ) -> Vec<&'a Arc<Loaded>> {
        let mut found: Vec<&Arc<Loaded>> = by_resource
            .flat_map(|by_resource| resources.iter().filter_map(|resource| by_resource.get(resource)).flatten())
            .collect();
        found.sort_by_key(|loaded| loaded.row.id());
        found.dedup_by_key(|loaded| loaded.row.id());
        found
    }
}
