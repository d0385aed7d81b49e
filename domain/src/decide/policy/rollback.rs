//! Whom the names in an earlier revision meant.
//!
//! **Invariant:** a rollback never gives the place of a deleted user or workload to a namesake, nor that of a group to one
//! of another directory.

use std::collections::{BTreeMap, BTreeSet};

use crate::Id;
use crate::command::{Rejected, RejectedCode};
use crate::policy::{Effects, is_there};
use crate::rows::{Delegation, Group, Policy, Reference, Revision, Row};
use crate::spec::{Key, Kind};
use crate::state::{IndexKey, State, Table, decoded};

/// The revision that a transaction returns to.
pub(crate) struct Rollback {
    pub then: State,
    /// The stored rows that later revisions have replaced, by table and name, oldest first.
    later: BTreeMap<(u32, String), Vec<Vec<u8>>>,
}

impl Rollback {
    pub fn to(state: &State, number: u64) -> Result<Self, Rejected> {
        let then = state.at_revision(number);
        let then = then.ok_or_else(|| {
            Rejected::new(RejectedCode::NotFound, format!("revision {number} is not in the retained history"))
        })?;
        let mut later: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let revisions = state.rows::<Revision>().filter(|revision| revision.number > number);
        for one in revisions.flat_map(|revision| revision.replaced).filter(|one| !one.row.is_empty()) {
            later.entry((one.table, one.name)).or_default().push(one.row);
        }
        Ok(Self { then, later })
    }

    /// The state with the configuration of that revision.
    pub fn state(&self) -> &State {
        &self.then
    }

    /// The references of a policy; none if it did not exist then.
    pub fn policy(&self, now: &State, name: &str) -> Option<Vec<Reference>> {
        let then = self.then.find::<Policy>(IndexKey::name(name))?;
        let template = then.template.clone();
        let current = now.find(IndexKey::name(name));
        let mut references = self.references(now, name, (then, current), |policy: Policy| policy.references);
        let effects = Effects::of(&template);
        for (at, reference) in references.iter_mut().enumerate() {
            // Of a group that was deleted while no policy named it, the directory is not known. If it could be another
            // one than that of a namesake, the reference waits in a directory that does not exist.
            let is_lost =
                reference.kind == "Group" && reference.directory.is_none() && !is_there(&self.then, reference);
            if is_lost && reference.id.is_some() && now.count(Table::Directory) > 1 && !effects.excludes(at) {
                reference.directory = reference.id.take();
            }
        }
        Some(references)
    }

    /// The users of a list; none if it did not exist then.
    pub fn list(&self, now: &State, name: &str) -> Option<Vec<Reference>> {
        let (then, current) = (self.then.listed_group(name)?, now.listed_group(name));
        let stored_name = if then.is_local { then.display_name.clone() } else { name.to_owned() };
        let mut users = self.references(now, &stored_name, (then, current.clone()), |group: Group| group.users);
        // A name that a member has given up since goes on denying whoever has it now.
        let renamed = current.into_iter().flat_map(|it| it.users).filter(|it| !it.former_names.is_empty());
        let renamed = BTreeMap::from_iter(renamed.map(|it| (it.id, it)));
        for listed in &mut users {
            if let Some(later) = renamed.get(&listed.id) {
                listed.directory = later.directory.or(listed.directory);
                later.former_names.iter().for_each(|name| listed.remember(name));
                listed.last_name = later.awaited().to_owned();
            }
        }
        Some(users)
    }

    /// The references of a row as they were, with what later revisions learnt about them: whom a name was bound to
    /// after it had waited, and the directory and last name of what was deleted.
    fn references<R: Row>(
        &self,
        now: &State,
        name: &str,
        (then, current): (R, Option<R>),
        of: impl Fn(R) -> Vec<Reference>,
    ) -> Vec<Reference> {
        let mut references = of(then);
        let replaced = self.later.get(&(R::TABLE as u32, name.to_owned())).into_iter().flatten();
        let mut versions = replaced.map(|row| decoded::<R>(row)).chain(current);
        let mut missing = Vec::from_iter(references.iter_mut().filter(|reference| !is_there(now, reference)));
        while !missing.is_empty()
            && let Some(version) = versions.next().map(&of)
        {
            let mut by_name: BTreeMap<(&str, &str), Vec<&Reference>> = BTreeMap::new();
            for later in &version {
                by_name.entry((&later.kind, &later.name)).or_default().push(later);
            }
            missing.retain_mut(|reference| {
                let continues = |later: &&Reference| {
                    reference.id.is_none() || later.id == reference.id || (later.id.is_none() && later.kind == "Group")
                };
                let namesakes = by_name.get(&(reference.kind.as_str(), reference.name.as_str()));
                let Some(later) = namesakes.into_iter().flatten().copied().find(continues).cloned() else {
                    return true;
                };
                **reference = later;
                !is_there(now, reference)
            });
        }
        references
    }
}

impl State {
    /// The objects of an earlier revision whose names mean other users, groups or workloads now. A rollback has to apply
    /// them even if their text is the same.
    pub fn rebound_since(&self, then: &Self) -> Vec<Key> {
        let mut keys = Vec::new();
        let mut compare = |kind: Kind, name: String, then: &[Reference], now: Option<Vec<Reference>>| {
            if now.is_some_and(|now| principals(&now) != principals(then)) {
                keys.push(Key { kind, name });
            }
        };
        for group in then.listed_groups() {
            let name = then.unique_name(&group);
            let now = self.listed_group(&name).map(|it| it.users);
            compare(Kind::Group, name, &group.users, now);
        }
        for policy in then.rows::<Policy>() {
            let now = self.find::<Policy>(IndexKey::name(&policy.name)).map(|it| it.references);
            compare(Kind::Policy, policy.name, &policy.references, now);
        }
        for delegation in then.rows::<Delegation>() {
            let now = self.find::<Delegation>(IndexKey::name(&delegation.name)).map(|it| it.leads);
            compare(Kind::Delegation, delegation.name, &delegation.leads, now);
        }
        keys
    }
}

fn principals(references: &[Reference]) -> BTreeSet<Id> {
    let is_principal = |it: &&Reference| matches!(it.kind.as_str(), "User" | "Group" | "Workload");
    references.iter().filter(is_principal).filter_map(|it| it.id).collect()
}
