//! Users, groups and local accounts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::Role;
use crate::change::ChangedInfo;
use crate::list;

/// A user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UserView {
    /// ID of the user.
    pub id: String,
    /// Name of the directory.
    pub directory: String,
    /// `userName` in the directory.
    pub user_name: String,
    /// `displayName` in the directory.
    pub display_name: String,
    /// `active` in the directory.
    pub active: bool,
    /// True if `active` is false because the directory asked for that during an outage, and has not repeated it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// True if an administrator has disabled the user.
    pub disabled: bool,
    /// True if quarantined after a restore. The quarantine ends when the directory provisions the user again.
    pub held: bool,
    /// Names of the user's groups.
    pub groups: Vec<String>,
    /// Number of devices that are not revoked.
    pub devices: usize,
    /// Number of devices on which the user is signed in.
    pub logins: usize,
    /// Increases when the user is disabled, deleted or revoked.
    pub generation: u64,
    /// For local users: `invited`, `unsent` or `undeliverable` (the invitation's mail),
    /// `expired` (needs a new invitation), `passkey`, `password` or `locked`.
    pub account: Option<String>,
    /// True if the user's account has the role `owner`.
    pub owner: bool,
    /// Administrator roles of the user's groups, such as `admin` or `team lead of payments`, by the name of the group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub group_roles: BTreeMap<String, String>,
    /// True if the user is enabled, and has yet to accept an invitation.
    pub pending: bool,
    /// End date: cluster time in milliseconds.
    pub expires_ms: Option<u64>,
    /// True once the end date has passed.
    pub expired: bool,
    /// End dates of memberships, by the name of the group: cluster time in milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub membership_ends: BTreeMap<String, u64>,
    /// Administrator roles, such as `owner`, `admin` or `lead`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// When one of the user's devices was last connected, or a current sign-in began: cluster time in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seen_ms: Option<u64>,
}

impl UserView {
    /// Why the user has no access at all, if that is so.
    pub fn blocked(&self) -> Option<&'static str> {
        if self.disabled {
            Some("disabled by an administrator")
        } else if self.expired {
            Some("expired")
        } else if self.suspended {
            Some("suspended by the directory during an outage")
        } else if !self.active {
            Some("disabled by the directory")
        } else {
            self.held.then_some("quarantined after a restore")
        }
    }

    /// The user's status in a few words.
    pub fn status(&self) -> &'static str {
        self.blocked().unwrap_or(match self.account.as_deref() {
            Some("invited") => "invited",
            Some("unsent") => "invitation not sent yet",
            Some("undeliverable") => "invitation undeliverable",
            Some("locked") => "locked",
            _ if self.pending => "invitation expired",
            _ => "active",
        })
    }
}

/// A page of users.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UserList {
    /// With `sort`: the number of matches on all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<usize>,
    /// Users, ordered by ID unless `sort` is given.
    pub users: Vec<UserView>,
    /// True if there are more.
    pub more: bool,
    /// Pass it as `after` to get the next page; null on the last page.
    pub next: Option<String>,
}

list!(UserList, users, UserView);

/// A group.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    /// ID of the group.
    pub id: String,
    /// Name of the directory.
    pub directory: String,
    /// `displayName` in the directory.
    pub display_name: String,
    /// Number of members.
    pub members: usize,
    /// The administrator's role of its members, or `none`. Team leads get `hidden`.
    pub role: String,
    /// True if it was created here, and false if a directory owns it.
    pub created_here: bool,
    /// True if it is disabled, and so grants no access.
    pub disabled: bool,
    /// Its name, as `directory/name` if another group has the same one.
    pub unique_name: String,
}

/// A page of groups.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupList {
    /// With `sort`: the number of matches on all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<usize>,
    /// Groups, ordered by ID.
    pub groups: Vec<GroupView>,
    /// True if there are more.
    pub more: bool,
    /// Pass it as `after` to get the next page; null on the last page.
    pub next: Option<String>,
}

list!(GroupList, groups, GroupView);

/// A group and the administrator's role of its members.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupRole {
    /// ID of the group. A name is not accepted: whoever controls a directory can reuse one.
    pub group: String,
    /// `auditor`, `helpdesk`, `enroller`, `admin`, or null for none.
    pub role: Option<Role>,
}

/// A user to invite.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The name to sign in with, usually an e-mail address.
    pub user_name: String,
    /// Display name.
    #[serde(default)]
    pub display_name: String,
    /// Local groups, which are created if they are missing.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The user's end date: a time in RFC 3339, or the last day in UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// Gives the account the role `owner`.
    #[serde(default)]
    pub owner: bool,
    /// How long the invitation is valid, in seconds; three days by default.
    pub life_s: Option<u64>,
    /// Send no mail, even if a mail server is configured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_mail: bool,
    /// What the user is to an earlier holder of the name. By default they inherit that one's restrictions, and no access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settle: Option<crate::names::Settlement>,
}

/// A local user to reset.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserReset {
    /// `userName` or ID.
    pub user: String,
    /// Whether the account has the role `owner` from now on; unchanged if omitted.
    pub owner: Option<bool>,
    /// How long the invitation is valid, in seconds; three days by default.
    pub life_s: Option<u64>,
    /// Send no mail, even if a mail server is configured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_mail: bool,
}

/// New names for a local user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRename {
    /// Current `userName`, or ID.
    pub user: String,
    /// The name to sign in with, usually an e-mail address; unchanged if omitted.
    pub user_name: Option<String>,
    /// Display name; unchanged if omitted.
    pub display_name: Option<String>,
}

/// Changes to the groups of a local user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserGroups {
    /// `userName` or ID.
    pub user: String,
    /// Groups to join, which are created if they are missing.
    #[serde(default)]
    pub add: Vec<String>,
    /// Groups to leave.
    #[serde(default)]
    pub remove: Vec<String>,
}

/// A local user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WhichLocalUser {
    /// `userName` or ID.
    pub user: String,
}

/// Gives a local user the role `owner`, or removes it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserOwner {
    /// `userName` or ID.
    pub user: String,
    /// Whether they are an owner from now on.
    pub owner: bool,
}

/// A local user, and the directory's user who replaces them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserMerge {
    /// The local user's `userName` or ID.
    pub user: String,
    /// `directory/userName` or ID; by default, the twin that `health` reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
}

/// A new invitation.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Invited {
    /// ID of the user.
    pub id: String,
    /// The link at which the user chooses a passkey or a password. It is shown only once.
    pub invitation: String,
    /// The address to which the link is also mailed.
    pub mail_to: Option<String>,
    /// Expiry: cluster time in milliseconds.
    pub expires_ms: u64,
    /// The user is disabled, so the link is not mailed, and works only once they are enabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// If the user inherits from an earlier holder of the name: the name to settle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsettled: Option<String>,
    /// Side effects and next steps, such as a group that was created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,

    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// The same change to several users.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UsersChange {
    /// IDs of the users; at most 200.
    pub users: Vec<String>,
    /// What happens to each.
    pub action: UserAction,
    /// For `add_to_group` and `remove_from_group`: the name of an existing group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
}

/// What can be done to several users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserAction {
    /// As `POST /api/v1/disable`.
    Disable,
    /// As `POST /api/v1/enable`.
    Enable,
    /// As `POST /api/v1/users/delete`.
    Delete,
    /// As `add` of `POST /api/v1/users/groups`.
    AddToGroup,
    /// As `remove` of `POST /api/v1/users/groups`.
    RemoveFromGroup,
}

/// What a change to several users would do.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UsersPreview {
    /// Who would gain and who would lose access.
    pub access: crate::effects::AccessEffects,
    /// Why the change would be refused for a user, by the user's ID.
    pub refused: BTreeMap<String, String>,
}

/// A change of a user's groups.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Regrouped {
    /// True if the user was already in every added group, and in none of the removed ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// Who gains and who loses access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<crate::effects::AccessEffects>,
    /// Side effects and next steps, such as a group that was created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// What to disable or enable.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Which {
    /// `user/ann@corp.example`, `user/1-42`, `device/laptop` or `device/1-43`: a unique name, or an ID.
    pub subject: String,
}
