//! The users who left a denied group without an explicit word, and so stay denied.

use std::collections::BTreeSet;

use crate::rows::{Holder, HolderKind, User};
use crate::state::{Shared, Table};
use crate::words::some_of;
use crate::{Id, State};

/// Users that a note names.
const NAMED_MAX: usize = 10;

impl State {
    /// The former members of a group, including those who have joined it or its successor again.
    pub fn former_members(&self, group: Id) -> Vec<Id> {
        self.by_id::<Holder>(group).map_or_else(Vec::new, |row| row.former_members)
    }

    /// A sentence for each denied group whose former members are still denied.
    pub fn former_member_notes(&self) -> Vec<String> {
        let note = |group: Id| {
            let policy = self.denying(group)?;
            let present = self.follow(group);
            let users = self.former_members(group).into_iter().filter_map(|id| self.by_id::<User>(id));
            let users = Vec::from_iter(users.filter(|user| self.group_ids_of(user).all(|own| own != present)));
            let names = Vec::from_iter(users.iter().take(NAMED_MAX).map(|user| format!("`{}`", user.user_name)));
            let name = self.last_identity(HolderKind::Group, group)?.name;
            (!users.is_empty()).then(|| {
                format!(
                    "policy `{policy}` still denies former members of the group `{name}` ({}): {}; to release them, run \
                     `selvedge name settle '{name}' --release`",
                    users.len(),
                    some_of(&names)
                )
            })
        };
        self.ids_sharing(Table::Holder, &Holder::with_former_members()).filter_map(note).collect()
    }

    pub(crate) fn has_former_members(&self) -> bool {
        self.ids_sharing(Table::Holder, &Holder::with_former_members()).next().is_some()
    }

    /// The groups of which any of these users is a former member.
    pub(crate) fn former_groups_of(&self, users: impl Iterator<Item = Id>) -> BTreeSet<Id> {
        users.flat_map(|user| Vec::from_iter(self.ids_sharing(Table::Holder, &Shared::Namesake(user)))).collect()
    }

    /// The values that a group, which may be deleted, has added to the attribute `groups`.
    pub(crate) fn attribute_values_of(&self, group: Id) -> Vec<String> {
        match self.group_without_users(group) {
            Some(row) => [row.display_name.as_str(), &row.external_id]
                .into_iter()
                .chain(row.aliases())
                .map(str::to_owned)
                .collect(),
            None => self.by_id::<Holder>(group).map_or_else(Vec::new, |row| [row.names, row.external_ids].concat()),
        }
    }
}
