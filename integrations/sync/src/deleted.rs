//! Tells deleted users from users who are only outside the selection. No I/O.
//!
//! **Invariant:** a user counts as deleted only if a complete search without filters lacks them, and finds other users of
//! the cluster by their IDs. Another directory or another mapping of IDs therefore deletes nobody.

use std::collections::BTreeSet;

use crate::listing::Listing;
use crate::plan::doubts::is_mass_removal;
use crate::plan::names::composed;
use crate::stored::StoredUser;

/// The cluster's active users, whom the source should still have.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expected {
    users: Vec<ExpectedUser>,
    /// How many of them the source must have, before the absence of the others means anything.
    found_min: usize,
}

#[derive(Clone, Debug)]
struct ExpectedUser {
    id: String,
    folded_name: String,
}

/// All accounts of a source, selected or not.
#[derive(Default)]
pub(crate) struct Accounts {
    ids: BTreeSet<String>,
    folded_names_without_id: BTreeSet<String>,
}

impl Expected {
    /// `users` must have been read before the source. `accepted` is the scope of the last applied run, or empty.
    pub fn new(users: &[StoredUser], scope: &str, accepted: &str) -> Self {
        // Before the first run, users may have come from somewhere else.
        if accepted.is_empty() {
            return Self::default();
        }
        let active = users.iter().filter(|user| user.active && !user.external_id.is_empty());
        let users = Vec::from_iter(
            active.map(|user| ExpectedUser { id: user.external_id.clone(), folded_name: folded(&user.name) }),
        );
        // Under another mapping, a few IDs can match by chance.
        let found_min = if scope == accepted { 1 } else { users.len() / 2 + 1 };
        Self { users, found_min }
    }
}

impl Accounts {
    pub fn add(&mut self, id: Option<String>, name: &str) {
        match id {
            Some(id) => self.ids.insert(id),
            None => self.folded_names_without_id.insert(folded(name)),
        };
    }
}

impl Listing {
    /// Takes the result of a complete search for all accounts.
    pub(crate) fn find_deleted(&mut self, accounts: &Accounts) {
        let Expected { users, found_min } = &self.expected;
        if users.iter().filter(|user| accounts.ids.contains(&user.id)).count() < *found_min {
            return;
        }
        let exists = |user: &&ExpectedUser| {
            accounts.ids.contains(&user.id) || accounts.folded_names_without_id.contains(&user.folded_name)
        };
        let missing = Vec::from_iter(self.unlisted().filter(|user| !exists(user)).map(|user| user.id.clone()));
        if !missing.is_empty() && accounts.folded_names_without_id.contains("") {
            let reason = "an account has neither a readable ID nor a name; check the permissions and the mapping";
            self.warnings.push(format!("cannot check whether absent users were deleted: {reason}"));
            return;
        }
        self.deleted = missing;
        if is_mass_removal(self.deleted.len(), users.len()) {
            self.warnings.push(format!(
                "{} of {} active users no longer exist in the source, and lose their access without confirmation; \
                 if they were not deleted, check the account's permissions",
                self.deleted.len(),
                users.len()
            ));
        }
    }

    /// Returns true if a search for all accounts could find deleted users.
    pub(crate) fn lacks_users(&self) -> bool {
        self.unlisted().next().is_some()
    }

    fn unlisted(&self) -> impl Iterator<Item = &ExpectedUser> {
        let listed = BTreeSet::from_iter(self.users.iter().map(|user| &user.id).chain(&self.disabled));
        self.expected.users.iter().filter(move |user| !listed.contains(&user.id))
    }
}

fn folded(name: &str) -> String {
    composed(name).to_lowercase()
}
