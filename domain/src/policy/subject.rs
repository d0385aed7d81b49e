//! The principal of a request, with the groups, attributes and inherited restrictions that policies see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::entity::EntityKind;
use super::evaluate::resource_scopes;
use super::loaded::{Loaded, Scope};
use super::{Context, PolicyIndex, Principal, Reason, Verdict, claims};
use crate::id::Id;
use crate::rows;
use crate::state::{IndexKey, State, Table};

/// The principal, as policies see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subject {
    pub kind: EntityKind,
    pub id: Id,
    pub name: String,
    pub groups: Vec<Id>,
    /// The users or workloads whose restrictions it inherits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Id>,
    /// Groups whose restrictions it inherits. They count where a policy takes access away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_groups: Vec<Id>,
    /// IDs and names of the user's disabled groups. They are among `former_groups` instead of `groups`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_groups: Vec<(Id, String)>,
    /// Further values of the attribute `groups`, which count only where it takes access away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group_aliases: Vec<String>,
    /// The attributes of a person, or the claims that a workload has joined with.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, Vec<String>>,
    /// Name of a user's directory, in lower case.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub directory: String,
    /// On a phone: the only segments and segment groups that it can reach, if they are limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phone_applications: Option<Vec<Id>>,
    /// The next end date of the user or one of their memberships.
    #[serde(skip)]
    pub until_ms: Option<u64>,
}

impl Subject {
    /// Finds the principal, with the reason if it is barred from access.
    pub fn find(state: &State, principal: Principal) -> Option<(Self, Option<Reason>)> {
        Self::find_at(state, principal, state.time_ms())
    }

    /// The same, with the end dates that have passed by this time.
    pub fn find_at(state: &State, principal: Principal, now_ms: u64) -> Option<(Self, Option<Reason>)> {
        let subject = |kind, id, name, groups| Self {
            kind,
            id,
            name,
            groups,
            predecessors: Vec::new(),
            former_groups: Vec::new(),
            disabled_groups: Vec::new(),
            group_aliases: Vec::new(),
            tags: BTreeMap::new(),
            directory: String::new(),
            phone_applications: None,
            until_ms: None,
        };
        let held = |id, vouched_epoch| state.is_held(id, vouched_epoch).then_some(Reason::Restored);
        match principal {
            Principal::User(id) => {
                let user = state.by_id::<rows::User>(id)?.at(now_ms);
                let until_ms = user.end_dates(state).min();
                let directory = directory_name(state, &user);
                let group_of = |number: &u32| state.find_id(Table::Group, &IndexKey::Number(*number));
                let groups: Vec<Id> = user.groups.iter().filter_map(group_of).collect();
                let barred =
                    (!user.is_enabled()).then_some(Reason::PrincipalInactive).or_else(|| held(id, user.vouched_epoch));
                let mut found = Self { directory, until_ms, ..subject(EntityKind::User, id, user.user_name, groups) };
                found.inherit(state);
                found.set_aside_disabled(state);
                Some((found, barred))
            }
            Principal::Workload(id) => {
                let workload: rows::Workload = state.by_id(id)?;
                let barred = workload.revoked.then_some(Reason::PrincipalRevoked);
                let barred = barred.or_else(|| held(id, workload.vouched_epoch));
                let mut found = subject(EntityKind::Workload, id, workload.name, Vec::new());
                found.inherit(state);
                Some((found, barred))
            }
            Principal::Device(id) => {
                let device: rows::Device = state.by_id(id)?;
                let barred =
                    (device.revoked || device.disabled || device.unapproved).then_some(Reason::PrincipalRevoked);
                let barred = barred.or_else(|| held(id, device.vouched_epoch));
                Some((subject(EntityKind::Device, id, device.name, Vec::new()), barred))
            }
            Principal::Anonymous(id) => {
                let application: rows::WebApplication = state.by_id(id)?;
                Some((subject(EntityKind::Anonymous, id, application.spec.name, Vec::new()), None))
            }
        }
    }

    /// Reads from the name register whose restrictions apply too.
    pub fn inherit(&mut self, state: &State) {
        let inherited = state.inherited(self.id, &self.groups);
        (self.predecessors, self.former_groups) = (inherited.predecessors, inherited.groups);
    }

    pub fn inherits(&self) -> bool {
        !self.predecessors.is_empty() || !self.former_groups.is_empty()
    }

    /// Adds the attributes that policies read, or all.
    pub fn with_tags(mut self, state: &State, context: &Context, wanted: Option<&BTreeSet<String>>) -> Self {
        if wanted.is_some_and(BTreeSet::is_empty) {
            return self;
        }
        if self.kind == EntityKind::Workload {
            self.tags.clone_from(&context.claims);
        } else if let Some(user) = (self.kind == EntityKind::User).then(|| state.by_id::<rows::User>(self.id)).flatten()
        {
            let user = user.at(context.now_ms);
            self.tags = claims::of(state, &user, context, wanted);
            let left = state.former_groups_of(self.predecessors.iter().copied().chain([self.id]));
            if !left.is_empty() && wanted.is_none_or(|names| names.iter().any(|name| claims::is_groups(name))) {
                if !self.tags.keys().any(|name| claims::is_groups(name)) {
                    self.tags.insert(claims::GROUPS.to_owned(), Vec::new());
                }
                self.group_aliases.extend(left.into_iter().flat_map(|group| state.attribute_values_of(group)));
            }
            if self.tags.keys().any(|name| claims::is_groups(name)) {
                for group in state.groups_of(&user) {
                    self.group_aliases.extend(group.aliases().map(str::to_owned));
                }
            }
        }
        self
    }

    /// Finds the principal, unless it is barred from access, or its device is.
    pub fn standing(state: &State, principal: Principal, context: &Context) -> Result<Self, Reason> {
        let (subject, barred) = Self::find_at(state, principal, context.now_ms).ok_or(Reason::PrincipalUnknown)?;
        if let Some(reason) = barred {
            return Err(reason);
        }
        let Some(id) = context.device else { return Ok(subject) };
        match state.by_id::<rows::Device>(id).filter(|device| !device.revoked && !device.disabled) {
            None => Err(Reason::DeviceRevoked),
            Some(device) if device.unapproved => Err(Reason::DeviceUnapproved),
            Some(device) if state.is_held(id, device.vouched_epoch) => Err(Reason::Restored),
            Some(device) => subject.on_device(state, &device),
        }
    }

    pub fn scopes(&self) -> Vec<Scope> {
        let own = [Scope::Any, Scope::Kind(self.kind), Scope::Entity(self.id, self.kind)];
        own.into_iter().chain(self.groups.iter().map(|&group| Scope::Entity(group, EntityKind::Group))).collect()
    }

    /// The policies that can apply to a request of this principal, ordered by ID.
    pub fn candidates<'i>(&self, policies: &'i PolicyIndex, verdict: &Verdict) -> Vec<&'i Arc<Loaded>> {
        let mut principals = self.scopes();
        let mut found = policies.candidates(&principals, &resource_scopes(&verdict.matched));
        if self.inherits() || !verdict.covering.is_empty() {
            principals.extend(self.predecessors.iter().map(|&id| Scope::Entity(id, self.kind)));
            principals.extend(self.former_groups.iter().map(|&group| Scope::Entity(group, EntityKind::Group)));
            let resources = resource_scopes(&[&verdict.matched[..], &verdict.covering].concat());
            found.extend(policies.candidates(&principals, &resources).into_iter().filter(|loaded| loaded.forbids()));
            found.sort_by_key(|loaded| loaded.row.id());
            found.dedup_by_key(|loaded| loaded.row.id());
        }
        found.retain(|loaded| super::delegated::is_in_scope(loaded, &verdict.matched));
        found
    }

    /// Gives attributes the names by which policies ask for them, where these differ in case only.
    pub fn spell_tags_as(&mut self, wanted: &BTreeSet<String>) {
        for name in wanted {
            let other = self.tags.iter().find(|(own, _)| own.eq_ignore_ascii_case(name));
            if let Some(values) = other.filter(|_| !self.tags.contains_key(name)).map(|(_, values)| values.clone()) {
                self.tags.insert(name.clone(), values);
            }
        }
    }
}

/// Empty for the user of a policy's test, who has no directory.
pub(super) fn directory_name(state: &State, user: &rows::User) -> String {
    user.directory.and_then(|id| state.directory_label(id)).map_or_else(String::new, |it| it.name.to_lowercase())
}
