//! Which groups describe the users of an application.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::id::Id;
use crate::policy::Principal;
use crate::rows::{Members, User};
use crate::state::{IndexKey, State};

use super::Use;

/// Users of an application that a group must have before the whole group is proposed, unless it has no other members.
const MEMBERS_MIN: usize = 2;

/// Groups of everybody who used anything.
pub(super) struct Groups<'a> {
    state: &'a State,
    /// Members of each group who used anything. Others say nothing about what the group needs.
    active: BTreeMap<u32, BTreeSet<Id>>,
}

impl<'a> Groups<'a> {
    pub(super) fn new(state: &'a State, uses: &[Use]) -> Self {
        let people: BTreeSet<Id> = uses.iter().filter_map(|one| user_of(one.principal)).collect();
        let mut active: BTreeMap<u32, BTreeSet<Id>> = BTreeMap::new();
        for user in people.into_iter().filter_map(|id| state.by_id::<User>(id)) {
            for group in state.groups_of(&user).filter(|group| !group.disabled) {
                active.entry(group.number).or_default().insert(user.id());
            }
        }
        Self { state, active }
    }

    /// Groups most of whose active members are among these users, and the users who are in none of them.
    pub(super) fn describing(&self, users: &BTreeSet<Id>) -> (Vec<u32>, BTreeSet<Id>) {
        let (mut left, mut chosen) = (users.clone(), Vec::new());
        let fitting = |(number, active): (&u32, &BTreeSet<Id>)| {
            let others = active.difference(users).count();
            (others < active.intersection(users).count()).then_some((*number, others))
        };
        let fitting: Vec<(u32, usize)> = self.active.iter().filter_map(fitting).collect();
        loop {
            let value = |(number, others): &(u32, usize)| {
                let gained = self.active[number].intersection(&left).count();
                let is_enough = gained >= MEMBERS_MIN || (gained == 1 && self.size(*number) == 1);
                (is_enough && gained > *others).then(|| (gained - others, Reverse(self.size(*number)), *number))
            };
            let Some((_, _, best)) = fitting.iter().filter_map(value).max() else { break };
            left.retain(|user| !self.active[&best].contains(user));
            chosen.push(best);
        }
        (chosen, left)
    }

    /// Number of a group's members, active or not.
    fn size(&self, number: u32) -> usize {
        self.state.rows_under::<Members>(&number.to_be_bytes()).map(|row| row.users.len()).sum()
    }

    /// Members of a group who may use anything at all.
    pub(super) fn members(&self, number: u32) -> BTreeSet<Id> {
        let key = number.to_be_bytes();
        let numbers = self.state.rows_under::<Members>(&key).flat_map(|row| row.users);
        let users = numbers.filter_map(|number| self.state.find::<User>(IndexKey::Number(number)));
        users.filter(User::is_enabled).map(|user| user.id()).collect()
    }
}

pub(super) fn user_of(principal: Principal) -> Option<Id> {
    match principal {
        Principal::User(id) => Some(id),
        Principal::Workload(_) | Principal::Device(_) | Principal::Anonymous(_) => None,
    }
}
