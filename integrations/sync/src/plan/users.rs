//! Matches listed users with stored ones.

use std::collections::{BTreeMap, BTreeSet};

use super::Withheld;
use super::names::{self, Claim, Naming};
use crate::attributes::Profile;
use crate::listing::{Listing, User};
use crate::stored::StoredUser;

/// A user of the cluster, the source or both.
#[derive(Debug, Default)]
pub(crate) struct UserPlan<'a> {
    pub stored: Option<&'a StoredUser>,
    pub listed: Option<&'a User>,
    pub naming: Naming,
    /// True if this run cannot make the user's memberships match the source.
    pub is_blocked: bool,
    /// True if the user could not be added to a denied group.
    pub lacks_deny: bool,
    /// True if the source says that the account is disabled or deleted.
    pub is_disabled: bool,
    /// True if the user is to be added to a denied group.
    pub joins_denied_group: bool,
}

impl UserPlan<'_> {
    /// The name after the run; empty for a user who is skipped.
    pub fn name(&self) -> &str {
        self.naming.name.as_deref().unwrap_or_default()
    }

    pub fn is_active(&self) -> bool {
        self.stored.is_some_and(|user| user.active)
    }

    /// Returns true if any write that does not disable the user would give them access again.
    pub fn is_quarantined(&self) -> bool {
        self.stored.is_some_and(|user| user.active && user.revision.meta.quarantined)
    }

    pub(super) fn is_absent(&self) -> bool {
        self.listed.is_none() && self.stored.is_some_and(|user| !user.external_id.is_empty())
    }

    /// Returns true if the user would be disabled only for being absent.
    pub(super) fn has_vanished(&self) -> bool {
        self.is_absent() && self.is_active() && !self.is_disabled
    }

    pub(super) fn is_listed_active(&self) -> bool {
        self.listed.is_some() && !self.is_disabled
    }

    /// Returns true for the synchronised users whose removal matters: all but those known to be disabled.
    pub(super) fn is_guarded(&self) -> bool {
        self.stored.is_some() && (self.is_listed_active() || self.has_vanished())
    }

    pub(super) fn is_leaver(&self, withheld: &Withheld) -> bool {
        self.is_disabled || (self.is_absent() && (!withheld.removals || !self.is_active()))
    }

    /// The attributes that the user has in the cluster, but not in the source.
    pub fn lost_attributes(&self) -> impl Iterator<Item = &'static str> {
        self.stored.zip(self.listed).into_iter().flat_map(|(stored, listed)| {
            stored
                .profile
                .paths()
                .filter(|path| listed.attributes.iter().all(|(key, value)| key != path || value.is_empty()))
        })
    }

    pub(super) fn loses_any(&self, attributes: &BTreeSet<&str>) -> bool {
        !attributes.is_empty() && self.lost_attributes().any(|path| attributes.contains(path))
    }

    pub(super) fn is_outdated(&self) -> bool {
        let both = self.stored.zip(self.listed);
        both.is_some_and(|(stored, listed)| stored.name != self.name() || stored.profile != Profile::of_listed(listed))
    }
}

/// Returns the stored users in their order, followed by the new ones.
pub(super) fn plan<'a>(
    stored: &'a [StoredUser],
    listing: &'a Listing,
    withheld: &Withheld,
    warnings: &mut Vec<String>,
) -> Vec<UserPlan<'a>> {
    let mut listed: BTreeMap<&str, &User> = BTreeMap::new();
    for user in &listing.users {
        if user.id.is_empty() {
            warnings.push(format!("skipped user `{}`, who has no ID", user.user_name));
        } else {
            listed.insert(&user.id, user);
        }
    }
    let mut users: Vec<_> = stored.iter().map(|user| UserPlan { stored: Some(user), ..UserPlan::default() }).collect();
    // SCIM lets users share an `externalId`. The oldest active one is matched, and the others count as absent.
    for active in [true, false] {
        for (user, stored) in users.iter_mut().zip(stored).filter(|(_, stored)| stored.active == active) {
            user.listed = listed.remove(stored.external_id.as_str());
        }
    }
    users.extend(listed.into_values().map(|user| UserPlan { listed: Some(user), ..UserPlan::default() }));
    let disabled = listing.leaver_ids();
    for user in &mut users {
        let id = user.listed.map(|it| &it.id).or(user.stored.map(|it| &it.external_id));
        user.is_disabled = id.is_some_and(|id| disabled.contains(id.as_str()));
    }

    let claims = users.iter().map(|user| Claim {
        current: user.stored.map(|user| user.name.as_str()),
        wanted: user.listed.and_then(|user| names::valid(&user.user_name)),
        yields: user.is_leaver(withheld),
        id: user.stored.map(|user| user.revision.id),
    });
    let namings = names::assign(&claims.collect::<Vec<_>>());
    for (user, naming) in users.iter_mut().zip(namings) {
        if let Some(User { id, user_name, .. }) = user.listed.filter(|user| user.active && !naming.is_granted) {
            let verb = if user.stored.is_some() { "rename" } else { "create" };
            let reason = if names::valid(user_name).is_some() {
                "is used by another user; rename one of them"
            } else {
                "is not valid"
            };
            warnings.push(format!("cannot {verb} the user with ID `{id}`: the name `{user_name}` {reason}"));
        }
        user.naming = naming;
    }
    users
}
