//! Inviting many users at once.

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::csv;
use crate::import_columns::ImportColumn;
use crate::review::time;

/// Users to create and invite.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UserImport {
    /// E-mail addresses, or CSV with the column `Email` or `User name`, and optionally `Name`, `Groups` and `End date`.
    pub list: String,
    /// Groups that all of them join, which are created if they are missing.
    pub groups: Vec<String>,
    /// How long the invitations are valid, in seconds; three days by default.
    pub life_s: Option<u64>,
    /// How to read these columns, instead of going by their titles.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<ImportColumn>,
    /// What the new users are to earlier holders of their names. By default they inherit those holders' restrictions, and no access.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settle: Option<crate::names::Settlement>,
    /// Return all links, even if mail is configured.
    pub no_mail: bool,
    /// Only return a preview.
    pub dry_run: bool,
}

/// Existing users without a passkey or password, who get an invitation in place of any earlier one.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UserResend {
    /// Each is a `userName` or ID.
    pub users: Vec<String>,
    /// Instead of `users`: the members of this group (name or ID) who need an invitation and have no valid one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Instead of `users`: all who have not accepted, up to the 10,000 whose invitations expire first.
    pub all: bool,
    /// Instead of `users`: all whose invitation mail is waiting, was lost or was rejected.
    pub unsent: bool,
    /// How long the invitations are valid, in seconds; three days by default.
    pub life_s: Option<u64>,
    /// Return all links, even if mail is configured.
    pub no_mail: bool,
    /// Only return a preview.
    pub dry_run: bool,
}

/// The result of an import or a resend, or its preview.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Invitations {
    /// Who is invited.
    pub users: Vec<Invitee>,
    /// Who is left out, and why.
    pub skipped: Vec<String>,
    /// In a preview: the bad rows, which prevent the whole import.
    pub problems: Vec<String>,
    /// Side effects, such as new groups and ignored columns.
    pub notes: Vec<String>,
    /// The number of new users who inherit from an earlier holder of their name. `notes` says what.
    #[serde(default)]
    pub unsettled: usize,
    /// How each column of a table was read.
    #[serde(default)]
    pub columns: Vec<ImportColumn>,
    /// Expiry: cluster time in milliseconds. Null if nothing was changed.
    pub expires_ms: Option<u64>,
    /// Log position after the change. Null if nothing was changed.
    #[schema(value_type = Option<String>)]
    pub position: Option<Id>,
}

/// An invited user.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Invitee {
    /// The name to sign in with.
    pub user_name: String,
    /// Display name.
    pub display_name: String,
    /// The address from their directory, or else their user name if that is one.
    pub address: Option<String>,
    /// The user's end date, in RFC 3339.
    pub end_date: Option<String>,
    /// Names of the user's groups.
    pub groups: Vec<String>,
    /// The address to which the invitation is mailed.
    pub mail_to: Option<String>,
    /// The link, unless it is mailed or this is a preview. It is shown only once.
    pub invitation: Option<String>,
}

/// How far the caller's running import or resend is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ImportProgress {
    /// The current step in words; empty if nothing is running at this broker.
    pub step: String,
    /// Rows that this step has finished.
    pub done: usize,
    /// Rows of this step; 0 if it handles all at once.
    pub total: usize,
}

impl Invitations {
    /// Number of invitations that are mailed.
    pub fn mailed(&self) -> usize {
        self.users.len() - self.links()
    }

    /// Number of links that the administrator has to pass on.
    pub fn links(&self) -> usize {
        self.users.iter().filter(|user| user.mail_to.is_none()).count()
    }

    /// Those links as a table, for a mail merge.
    pub fn csv(&self) -> String {
        let expires = self.expires_ms.map(time).unwrap_or_default();
        let row = |it: &Invitee| {
            let address = it.address.clone().unwrap_or_default();
            Some(csv::line([&it.user_name, &it.display_name, it.invitation.as_ref()?, &expires, &address]))
        };
        let head = [csv::BOM.to_owned(), csv::line(["User name", "Name", "Invitation", "Expires", "Address"])];
        head.into_iter().chain(self.users.iter().filter_map(row)).collect()
    }
}

/// Returns true if text that was given as one user's name is a list of addresses, or a part of one: `Ann <ann@example.com>`.
pub fn is_list(name: &str) -> bool {
    let addresses = name.split_whitespace().filter(|word| word.contains('@')).count();
    addresses > 1 || (addresses == 1 && (name.contains([',', ';']) || name.ends_with('>')))
}
