//! The users and groups of a source, in a form that all sources share.

use std::collections::BTreeSet;

use tokio::sync::mpsc;

use crate::deleted::Expected;

/// One reading of a source.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The selected users. A user may appear more than once.
    pub users: Vec<User>,
    /// The selected groups, and the groups that are nested in them.
    pub groups: Vec<Group>,
    /// IDs of disabled accounts, selected or not: leavers are often moved out of the selection as well.
    pub disabled: Vec<String>,
    /// Problems that leave the listing complete.
    pub warnings: Vec<String>,
    /// The users to look for.
    pub(crate) expected: Expected,
    /// IDs of the expected users who no longer exist.
    pub(crate) deleted: Vec<String>,
    /// Receives the IDs of the leavers before groups are read.
    pub(crate) on_users: Option<mpsc::Sender<BTreeSet<String>>>,
}

impl Listing {
    /// Sources call this between users and groups, which can take minutes, so that leavers are disabled meanwhile.
    pub(crate) fn finish_users(&self) {
        if let Some(sender) = &self.on_users {
            // If the queue is full, they are disabled when the listing ends.
            let _ = sender.try_send(self.leaver_ids());
        }
    }

    /// The IDs of all accounts that are deleted, or that any entry calls disabled. They count even after an error.
    pub(crate) fn leaver_ids(&self) -> BTreeSet<String> {
        let selected = self.users.iter().filter(|user| !user.active).map(|user| &user.id);
        selected.chain(&self.disabled).chain(&self.deleted).filter(|id| !id.is_empty()).cloned().collect()
    }
}

/// An account in the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The source's permanent ID, which becomes the SCIM `externalId`.
    pub id: String,
    /// The sign-in name. If it is empty, an existing user keeps their name and a new user is skipped.
    pub user_name: String,
    /// The full name, or empty.
    pub display_name: String,
    /// `false` only if the source says that the account is disabled or expired: no guard holds that back.
    pub active: bool,
    /// Values by SCIM path, such as `title` or `name.givenName`. Paths such as `emails` may repeat, primary value first.
    pub attributes: Vec<(String, String)>,
}

/// A group in the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The source's permanent ID, which becomes the SCIM `externalId`.
    pub id: String,
    /// The name that policies use.
    pub name: String,
    /// `false` for a group that is only needed to resolve nesting.
    pub selected: bool,
    /// Direct members, as indices into [`Listing::users`].
    pub users: Vec<u32>,
    /// Nested groups, as indices into [`Listing::groups`].
    pub groups: Vec<u32>,
    /// A member that does not exist, which may be the old name of a renamed user or group.
    pub missing_member: Option<String>,
    /// Why its members are unknown. The run goes on without changing them, and then fails.
    pub unreadable: Option<String>,
}
