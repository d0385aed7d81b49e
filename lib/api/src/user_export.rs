//! Users with their last activity.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::csv;
use crate::review::time;

/// Which users to export; all by default.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UserFilter {
    /// Only users whose `userName`, `displayName` or address contains this text, ignoring case.
    pub find: String,
    /// Only members of the group with this ID.
    pub group: Option<String>,
    /// Only users who have not accepted their invitation.
    pub pending: bool,
    /// Only users with this status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<UserStatus>,
    /// Only administrators with this role, or with `any`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
}

/// Whether a user can have access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserStatus {
    /// Neither pending nor blocked.
    Active,
    /// The user has not accepted their invitation.
    Pending,
    /// Disabled, expired or quarantined.
    Blocked,
}

/// Exported users.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UserExport {
    /// Users, ordered by ID.
    pub users: Vec<ExportedUser>,
    /// Brokers whose records are missing or not up to date, so that users may have been active later.
    pub missing: Vec<String>,
    /// Other limits of the last activity, such as removed brokers.
    #[serde(default)]
    pub caveats: Vec<String>,
}

/// An exported user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ExportedUser {
    /// ID of the user.
    pub id: String,
    /// `userName` in the directory.
    pub user_name: String,
    /// `displayName` in the directory.
    pub display_name: String,
    /// The address from their directory, or else their user name if that is one.
    pub address: Option<String>,
    /// Name of the directory.
    pub directory: String,
    /// Names of the user's groups.
    pub groups: Vec<String>,
    /// As in the console, such as `active`, `invited` or `invitation expired`.
    pub status: String,
    /// Creation: cluster time in milliseconds.
    pub created_ms: u64,
    /// The last sign-in or session within 400 days: cluster time in milliseconds.
    pub last_activity_ms: Option<u64>,
    /// End date: cluster time in milliseconds.
    pub expires_ms: Option<u64>,
}

impl UserExport {
    /// Says which records are missing, if any are.
    pub fn warning(&self) -> Option<String> {
        let brokers = self.missing.join(", ");
        (!brokers.is_empty()).then(|| format!("Last activity is incomplete: records of {brokers} are missing."))
    }

    /// The users as a table. The first row has the warning.
    pub fn csv(&self) -> String {
        let head = [
            "User name",
            "Name",
            "Groups",
            "Directory",
            "Status",
            "Created",
            "Last activity",
            "End date",
            "ID",
            "Notes",
            // Not `Email`, which an import would take for the user name.
            "Address",
        ];
        let mut warning = Some(Vec::from_iter(self.warning().into_iter().chain(self.caveats.clone())).join(" "));
        let rows = self.users.iter().map(|it| {
            csv::line([
                &it.user_name,
                &it.display_name,
                &it.groups.join(", "),
                &it.directory,
                &it.status,
                &time(it.created_ms),
                &it.last_activity_ms.map(time).unwrap_or_default(),
                &it.expires_ms.map(time).unwrap_or_default(),
                &format!("user/{}", it.id),
                &warning.take().unwrap_or_default(),
                &it.address.clone().unwrap_or_default(),
            ])
        });
        [csv::BOM.to_owned(), csv::line(head)].into_iter().chain(rows).collect()
    }
}
