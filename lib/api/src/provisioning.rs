//! Whether a directory's SCIM requests succeed.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The successes and failures of a directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ProvisioningStatus {
    /// Its last successful write: cluster time in milliseconds.
    pub last_write_ms: Option<u64>,
    /// Its latest failure, even if that has been repeated successfully or dismissed.
    pub last_failure: Option<FailedRequestView>,
    /// The failures that have been neither repeated successfully nor dismissed, oldest first.
    pub failures: Vec<FailedRequestView>,
    /// True if more requests have failed than are kept; the audit log has the others.
    pub overflowed: bool,
    /// For how many seconds it may send no successful request.
    pub silence_limit_s: Option<u32>,
    /// True if it has been silent for longer.
    pub silent: bool,
}

/// A SCIM request that failed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FailedRequestView {
    /// Time of the latest attempt: cluster time in milliseconds.
    pub at_ms: u64,
    /// What the directory asked for, such as ``disable user `ann` ``.
    pub request: String,
    /// ID of the user or group, if the request had one.
    pub target: Option<String>,
    /// The HTTP status that the directory got.
    pub status: u32,
    /// The reason that it got.
    pub reason: String,
    /// For a leaver or a change of members: what that means for access now, such as ``not removed: `ann` ``.
    pub consequence: Option<String>,
}

/// Which failed requests to dismiss.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DismissFailures {
    /// Keeps those after this time: cluster time in milliseconds. By default, all are dismissed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upto_ms: Option<u64>,
}

/// A directory's limit for silence.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SilenceLimit {
    /// From 10 seconds to 366 days, in seconds; 0 for no limit.
    pub limit_s: u32,
}
