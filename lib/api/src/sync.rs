//! Directory synchronisation: what `selvedge directory sync` tells the brokers, and what administrators see of it.
//!
//! Unlike other requests, those of a sync may have unknown fields: it is upgraded apart from the brokers, and must
//! still be able to disable users.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How long a report keeps other instances from synchronising the directory.
pub const LEASE_MS: u64 = 30_000;
/// Most held changes, and most warnings, that brokers keep of a run.
pub const LINES_MAX: usize = 50;
/// Most users in a [`SyncPreview`].
pub const PREVIEW_USERS_MAX: usize = 200;

/// Takes or renews the lease, and reports the last run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReport {
    /// Random ID of the process.
    pub instance: String,
    /// Host name of its machine.
    pub host: String,
    /// Description of the source, such as `ldap`.
    pub source: String,
    /// Digest of the settings that select and identify users and groups.
    pub scope: String,
    /// Seconds between runs.
    pub interval_s: u32,
    /// The last run that this process finished.
    pub last_run: Option<SyncRun>,
    /// True if the process is ending, and gives up the lease.
    pub release: bool,
}

/// What a sync needs to know before a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncState {
    /// Name of the directory.
    pub directory: String,
    /// Host of another instance that has the lease.
    pub holder: Option<String>,
    /// The accepted scope; empty until a run has been applied.
    pub scope: String,
    /// Digest of the plan that an administrator has confirmed; empty if there is none.
    pub confirmed: String,
}

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SyncRun {
    /// Counts the runs of one process.
    pub number: u64,
    /// How long it took.
    pub duration_ms: u64,
    /// How it ended.
    pub outcome: SyncOutcome,
    /// Why it failed, or why changes are held.
    pub message: String,
    /// Digest of its plan, if that was held or confirmed; otherwise empty.
    pub plan: String,
    /// Users in the source.
    pub users: u64,
    /// Groups in the source.
    pub groups: u64,
    /// Changes made.
    pub changed: u64,
    /// The first 50 held changes.
    pub pending: Vec<String>,
    /// Number of held changes.
    pub pending_count: u64,
    /// Problems that did not stop the run.
    pub warnings: Vec<String>,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SyncOutcome {
    /// The cluster matches the source.
    Applied,
    /// Some changes wait for an administrator's confirmation.
    Held,
    /// The source could not be read completely, or changes could not be written.
    #[default]
    #[serde(other)]
    Failed,
}

/// The synchronisation of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SyncStatus {
    /// Name of the directory.
    pub directory: String,
    /// True if the cluster expects regular runs. If false, the other fields are empty.
    pub expected: bool,
    /// Description of the source.
    pub source: String,
    /// Seconds between runs.
    pub interval_s: u32,
    /// Host that has the lease, or else made the last run.
    pub host: Option<String>,
    /// True if an instance has the lease.
    pub running: bool,
    /// Hosts of other instances, which wait for the lease.
    pub standby: Vec<String>,
    /// True if a run is overdue.
    pub late: bool,
    /// The last run; null if none was reported since the brokers started.
    pub last_run: Option<SyncRun>,
    /// When the last run ended: cluster time in milliseconds.
    pub last_run_ms: Option<u64>,
    /// Digest of the plan that an administrator has confirmed for the next run; empty if there is none.
    pub confirmed: String,
}

/// Confirms held changes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmSync {
    /// The `plan` of the last run.
    pub plan: String,
}

/// Users as they would be after a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SyncPreview {
    /// At most [`PREVIEW_USERS_MAX`] users.
    pub users: Vec<PreviewUser>,
}

/// A user after a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PreviewUser {
    /// SCIM `id`; none for a new user.
    pub id: Option<String>,
    /// SCIM `userName`.
    pub user_name: String,
    /// SCIM `active`.
    pub active: bool,
    /// All of the user's groups that have an `externalId`. Other memberships stay as they are.
    pub groups: Vec<PreviewGroup>,
    /// The SCIM resource; null leaves the other attributes as they are.
    pub attributes: serde_json::Value,
    /// Names of attributes that the user no longer has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<String>,
}

/// A group after a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PreviewGroup {
    /// SCIM `id`; none for a new group.
    pub id: Option<String>,
    /// SCIM `externalId` of a new group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub external_id: String,
    /// SCIM `displayName`.
    pub name: String,
}

/// The answer to a [`SyncPreview`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncAccess {
    /// The users whose access would change.
    pub users: Vec<UserAccessChange>,
}

/// How a user's access would change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserAccessChange {
    /// SCIM `userName` after the run.
    pub user_name: String,
    /// Applications and administrator roles that the user would gain.
    pub gains: Vec<String>,
    /// Applications and administrator roles that the user would lose.
    pub loses: Vec<String>,
}
