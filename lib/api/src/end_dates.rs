//! End dates of users, memberships and policies.

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::{ChangedInfo, EnforcedInfo};
use crate::list;

/// Removes an end date.
pub const NEVER: &str = "never";

/// The end date of a user, or of one of their memberships.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewEndDate {
    /// `userName` or ID.
    pub user: String,
    /// A time in RFC 3339, the last day in UTC such as `2030-03-31`, or `never`.
    pub expires: String,
    /// End only the membership of this local group.
    pub group: Option<String>,
    /// Add the user to that group in the same change.
    #[serde(default)]
    pub add: bool,
    /// Only return the warnings.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of setting an end date, or its preview.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndDateSet {
    /// The end date: cluster time in milliseconds. Null for none.
    pub expires_ms: Option<u64>,
    /// Consequences that may be unintended, such as a deny that will be lifted.
    pub warnings: Vec<String>,
    /// Log position after the change. Null in a preview.
    #[schema(value_type = Option<String>)]
    pub position: Option<Id>,
    /// With `Prefer: enforced`: which brokers enforce the change.
    pub enforced: Option<EnforcedInfo>,
}

impl EndDateSet {
    /// The change; none for a preview.
    pub fn changed(&self) -> Option<ChangedInfo> {
        Some(ChangedInfo { position: self.position?, enforced: self.enforced.clone() })
    }
}

/// End dates that have not been reached.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EndDateList {
    /// Earliest first.
    pub end_dates: Vec<EndDateView>,
    /// How many later ones were left out.
    pub more: usize,
}
list!(EndDateList, end_dates, EndDateView);

/// Something that will expire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct EndDateView {
    /// When: cluster time in milliseconds.
    pub expires_ms: u64,
    /// `user`, `membership` or `policy`.
    pub kind: String,
    /// Name of the user or policy.
    pub name: String,
    /// ID of the user or policy.
    pub id: String,
    /// For a membership: the name of the group.
    pub group: Option<String>,
    /// True if somebody may gain access at that time.
    pub lifts_deny: bool,
}
