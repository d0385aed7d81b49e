//! Whom the names in an earlier revision meant.

use std::collections::{BTreeMap, BTreeSet};

use crate::Id;
use crate::command::{Rejected, RejectedCode};
use crate::register::NamingObject;
use crate::rows::{Delegation, Policy, Reference, Segment};
use crate::rows::{Group, Revision};
use crate::spec::{Key, Kind};
use crate::state::{IndexKey, State};
use crate::state::{Table, decoded};

/// The revision that a transaction returns to.
pub(crate) struct Rollback {
    pub then: State,
    /// The last end dates that later revisions have replaced: of policies by name, and of members by group and user.
    policy_dates: BTreeMap<IndexKey, u64>,
    member_dates: BTreeMap<(IndexKey, Id), u64>,
}

impl Rollback {
    pub fn to(state: &State, number: u64) -> Result<Self, Rejected> {
        let missing =
            || Rejected::new(RejectedCode::NotFound, format!("revision {number} is not in the retained history"));
        let then = state.at_revision(number).ok_or_else(missing)?;
        let mut rollback = Self { then, policy_dates: BTreeMap::new(), member_dates: BTreeMap::new() };
        let later = state.rows::<Revision>().filter(|revision| revision.number > number);
        for replaced in later.flat_map(|revision| revision.replaced).filter(|replaced| !replaced.row.is_empty()) {
            let name = IndexKey::name(&replaced.name);
            if replaced.table == Table::Policy as u32 {
                rollback.policy_dates.insert(name, decoded::<Policy>(&replaced.row).expires_ms);
            } else if replaced.table == Table::Group as u32 {
                let users = decoded::<Group>(&replaced.row).users.into_iter();
                rollback
                    .member_dates
                    .extend(users.filter_map(|user| Some(((name.clone(), user.id?), user.expires_ms))));
            }
        }
        Ok(rollback)
    }

    /// The end date that a policy had when it was deleted.
    pub fn last_policy_date(&self, name: &str) -> Option<u64> {
        self.policy_dates.get(&IndexKey::name(name)).copied()
    }

    /// The same for a member who was removed from a list.
    pub fn last_member_date(&self, group: &str, user: Id) -> Option<u64> {
        self.member_dates.get(&(IndexKey::name(group), user)).copied()
    }

    /// The state with the configuration of that revision.
    pub fn state(&self) -> &State {
        &self.then
    }

    /// The references that an object had; none if it did not exist then. A name that was waiting keeps the holder that it got since.
    pub fn references(&self, now: &State, kind: Kind, name: &str) -> Option<Vec<Reference>> {
        let mut references = references(&self.then, kind, name)?;
        if references.iter().any(|reference| reference.id.is_none()) {
            let stored = self::references(now, kind, name).unwrap_or_default();
            let bound =
                BTreeMap::from_iter(stored.iter().map(|it| ((it.kind.clone(), IndexKey::name(&it.name)), it.id)));
            for waiting in references.iter_mut().filter(|reference| reference.id.is_none()) {
                waiting.id = bound.get(&(waiting.kind.clone(), IndexKey::name(&waiting.name))).copied().flatten();
            }
        }
        Some(references)
    }
}

fn references(state: &State, kind: Kind, name: &str) -> Option<Vec<Reference>> {
    match kind {
        Kind::Policy => state.find::<Policy>(IndexKey::name(name)).map(|row| row.references),
        Kind::Group => state.listed_group(name).map(|row| row.users),
        Kind::Delegation => state.find::<Delegation>(IndexKey::name(name)).map(|row| row.leads),
        Kind::Segment => state.find::<Segment>(IndexKey::name(name)).map(|row| row.owners),
        _ => None,
    }
}

impl State {
    /// The objects of an earlier revision whose names mean other users, groups or workloads now. A rollback has to apply
    /// them even if their text is the same.
    pub fn rebound_since(&self, then: &Self) -> Vec<Key> {
        let lists = then.listed_groups().map(|row| (then.unique_name(&row), NamingObject::List(row)));
        let others = (then.rows().map(NamingObject::Policy))
            .chain(then.rows().map(NamingObject::Delegation))
            .chain(then.rows().map(NamingObject::Segment));
        let holders = |references: &[Reference]| {
            let principals = references.iter().filter(|reference| reference.holder_kind().is_some());
            BTreeSet::from_iter(principals.flat_map(Reference::holders))
        };
        let changed = |(name, object): (String, NamingObject)| {
            let kind = object.key().kind;
            (holders(&references(self, kind, &name)?) != holders(object.references())).then_some(Key { kind, name })
        };
        lists.chain(others.map(|object| (object.key().name, object))).filter_map(changed).collect()
    }
}
