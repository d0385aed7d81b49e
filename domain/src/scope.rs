//! What a team lead may see and change. `decide/delegation/` enforces the limits on changes.

use std::collections::BTreeSet;

use crate::rows::{Delegation, Group, Login, Policy, Revision, Row, Segment, SegmentGroup, User};
use crate::spec::{Key, Kind, Object};
use crate::state::{IndexKey, Shared, Table, decoded};
use crate::{Actor, Id, Permission, Rejected, State};

/// The delegations that one user leads.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The delegations, oldest first.
    pub delegations: Vec<Delegation>,
}

impl Scope {
    /// Returns true if a segment is in one of the delegated groups.
    pub fn has_segment(&self, segment: &Segment) -> bool {
        self.delegation_of(segment).is_some()
    }

    /// The segments of the delegated groups.
    pub fn segments(&self, state: &State) -> Vec<Segment> {
        state.rows::<Segment>().filter(|segment| self.has_segment(segment)).collect()
    }

    /// Returns true if a lead of one of the delegations wrote a policy.
    pub fn has_policy(&self, policy: &Policy) -> bool {
        self.delegations.iter().any(|it| policy.scope == Some(it.segment_group))
    }

    /// Returns true for an existing segment or policy of this scope.
    pub fn manages(&self, state: &State, key: &Key) -> bool {
        let name = IndexKey::name(&key.name);
        match key.kind {
            Kind::Segment => state.find::<Segment>(name).is_some_and(|row| self.has_segment(&row)),
            Kind::Policy => state.find::<Policy>(name).is_some_and(|row| self.has_policy(&row)),
            _ => false,
        }
    }

    /// Returns true if the lead may read an object.
    pub fn shows(&self, state: &State, key: &Key) -> bool {
        let any = |table: Table, has: fn(&Delegation, Id) -> bool| {
            let id = state.find_id(table, &IndexKey::name(&key.name));
            id.is_some_and(|id| self.delegations.iter().any(|it| has(it, id)))
        };
        match key.kind {
            Kind::Delegation => any(Table::Delegation, |it, id| it.id() == id),
            Kind::SegmentGroup => any(Table::SegmentGroup, |it, id| it.segment_group == id),
            Kind::ConnectorGroup => any(Table::ConnectorGroup, |it, id| it.connector_groups.contains(&id)),
            _ => self.manages(state, key),
        }
    }

    /// The value of `delegated_to` for a segment: the name of its delegated group, or empty.
    pub fn group_name_of(&self, state: &State, segment: &Segment) -> String {
        state.delegated_to(self.delegation_of(segment).map(|it| it.segment_group))
    }

    /// The scopes of all leads together.
    pub fn all(state: &State) -> Self {
        Self { delegations: state.rows().collect() }
    }

    pub(crate) fn delegation_of(&self, segment: &Segment) -> Option<&Delegation> {
        self.delegations.iter().find(|it| segment.groups.contains(&it.segment_group))
    }
}

impl State {
    /// The scope that limits an actor; none if a role gives them the permission for the whole cluster.
    ///
    /// **Errors** like [`State::need`] if the actor has no such role and is no lead.
    pub fn scope_of(&self, actor: &Actor, permission: Permission) -> Result<Option<Scope>, Rejected> {
        let Err(refused) = self.need(actor, permission) else { return Ok(None) };
        let login = actor.id.filter(|_| self.need(actor, Permission::Lead).is_ok());
        let user = login.and_then(|id| self.user_in(&self.by_id::<Login>(id)?));
        user.and_then(|user| self.scope_of_user(&user)).map(Some).ok_or(refused)
    }

    /// The delegations that name a user or one of their groups, if any do.
    pub fn scope_of_user(&self, user: &User) -> Option<Scope> {
        let leads = BTreeSet::from_iter(self.leads_among(user));
        let ids = leads.iter().flat_map(|lead| self.ids_sharing(Table::Delegation, &Shared::Named(*lead)));
        let delegations = BTreeSet::from_iter(ids).into_iter().filter_map(|id| self.by_id::<Delegation>(id));
        let delegations = Vec::from_iter(delegations.filter(|it| leads.iter().any(|lead| it.names(*lead))));
        (!delegations.is_empty()).then_some(Scope { delegations })
    }

    /// The value of `delegated_to` for a segment group; empty for none.
    pub fn delegated_to(&self, group: Option<Id>) -> String {
        group.and_then(|id| self.by_id::<SegmentGroup>(id)).map_or_else(String::new, |row| row.name)
    }

    /// Prepares an administrator's objects for `apply`. Removes those that their leads have deleted or renamed
    /// since they were exported, with the leads' policies that name those, and returns their keys.
    pub fn drop_deleted_by_leads(&self, objects: &mut Vec<Object>) -> Vec<Key> {
        let delegated = Scope::all(self);
        let is_deleted = |object: &mut Object| {
            let table = if matches!(object, Object::Policy(_)) { Table::Policy } else { Table::Segment };
            let group = object.delegated_to_mut().filter(|name| !name.is_empty()).cloned();
            let exists = |key: Key| self.find_id(table, &IndexKey::name(&key.name)).is_some();
            group.is_some_and(|name| delegated.shows(self, &Key { kind: Kind::SegmentGroup, name }))
                && !exists(object.key())
                && !object.renamed_from().is_some_and(exists)
        };
        let mut deleted = Vec::from_iter(objects.extract_if(.., is_deleted).map(|object| object.key()));
        let applications = deleted.iter().filter(|key| key.kind == Kind::Segment);
        let applications = BTreeSet::from_iter(applications.map(|key| key.name.to_lowercase()));
        let names_one = |object: &mut Object| {
            let Object::Policy(policy) = object else { return false };
            let mut named = policy.allow.iter().chain(&policy.deny).flat_map(|rule| &rule.segments);
            !policy.delegated_to.is_empty() && named.any(|name| applications.contains(&name.to_lowercase()))
        };
        deleted.extend(objects.extract_if(.., names_one).map(|object| object.key()));
        deleted
    }

    /// The versions of policies or segments that users have replaced who are not administrators, as far as revisions are kept.
    pub fn replaced_by_leads<R: Row>(&self) -> Vec<R> {
        let is_administrator = |user: User| self.roles_of(&user).any(|it| it.permits(Permission::Manage));
        let is_by_lead = |it: &Revision| {
            it.actor == "user" && !it.actor_id.and_then(|id| self.by_id(id)).is_some_and(is_administrator)
        };
        let replaced = self.rows::<Revision>().filter(is_by_lead).flat_map(|it| it.replaced);
        replaced.filter(|it| it.table == R::TABLE as u32 && !it.row.is_empty()).map(|it| decoded(&it.row)).collect()
    }

    /// Returns true if the members of a group are leads.
    pub fn is_lead_group(&self, group: &Group) -> bool {
        self.is_lead(group.id())
    }

    /// Returns true if a delegation names this user or group.
    pub fn is_lead(&self, id: Id) -> bool {
        self.count(Table::Delegation) > 0
            && self
                .ids_sharing(Table::Delegation, &Shared::Named(id))
                .any(|found| self.by_id::<Delegation>(found).is_some_and(|it| it.names(id)))
    }

    /// Of a user and their enabled groups, those that a delegation names.
    pub(crate) fn leads_among<'a>(&'a self, user: &'a User) -> impl Iterator<Item = Id> + 'a {
        let ids = (self.count(Table::Delegation) > 0).then(|| self.group_ids_of(user).chain(user.id));
        ids.into_iter().flatten().filter(|id| self.is_lead(*id) && !self.is_disabled_group(*id))
    }

    /// The oldest delegation of any of a segment's groups.
    pub(crate) fn delegation_of(&self, segment: &Segment) -> Option<Delegation> {
        let ids = segment.groups.iter().flat_map(|group| self.ids_sharing(Table::Delegation, &Shared::Owner(*group)));
        let mut delegations = BTreeSet::from_iter(ids).into_iter().filter_map(|id| self.by_id::<Delegation>(id));
        delegations.find(|it| segment.groups.contains(&it.segment_group))
    }
}
