//! Finds the entries of a group's list whose names other users have by now.

use std::collections::BTreeSet;

use super::local_group;
use crate::decide::policy::reference;
use crate::rows::{Group, Reference, User};
use crate::{Id, State};

/// Users of one directory, who may have the names of deleted or renamed members.
pub(super) struct Successors {
    directory: Option<Id>,
    /// In lower case.
    names: BTreeSet<String>,
}

impl Successors {
    pub fn new(state: &State, users: &[&User]) -> Self {
        let directory = users.first().and_then(|user| user.directory);
        let names = users.iter().flat_map(|user| reference::names_of(state, directory, &user.user_name));
        Self { directory, names: names.map(|name| name.to_ascii_lowercase()).collect() }
    }

    /// Returns true if an entry has given up a name that one of these users has.
    pub fn follow(&self, entry: &Reference) -> bool {
        entry.directory == self.directory && entry.names().any(|name| self.has(name))
    }

    /// Takes their names away from renamed members, so that the group's denies no longer cover them. A file that still has
    /// such a name goes on meaning the member.
    pub fn take_names(&self, state: &State, list: &mut Group) {
        let mut former = Vec::new();
        for entry in list.users.iter_mut().filter(|entry| self.follow(entry)) {
            let Some(member) = entry.id.and_then(|id| state.by_id::<User>(id)) else { continue };
            former.push(entry.clone());
            entry.name = member.user_name;
            entry.last_name.clear();
            entry.former_names.retain(|name| !self.has(name));
        }
        former.into_iter().for_each(|entry| local_group::remember(list, entry));
    }

    fn has(&self, name: &str) -> bool {
        self.names.contains(&name.to_ascii_lowercase())
    }
}
