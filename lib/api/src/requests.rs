//! Requests for access that somebody has to approve.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::list;

/// An access request and its decision.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RequestView {
    /// ID.
    pub id: String,
    /// Name of the user.
    pub user: String,
    /// The requested application, as `host:port`.
    pub target: String,
    /// Name of its application.
    pub segment: String,
    /// Reason given by the user.
    pub reason: String,
    /// When it was requested: cluster time in milliseconds.
    pub asked_ms: u64,
    /// For how long, in milliseconds.
    pub life_ms: u64,
    /// `open`, `approved`, `refused`, or `ended` if somebody ended an approval early.
    pub answer: String,
    /// Who approved or denied it.
    pub answered_by: String,
    /// The approver's comment.
    pub comment: String,
    /// When it was approved or denied.
    pub answered_ms: u64,
    /// When the approval ends or ended, or policies stop accepting it if that is earlier.
    pub until_ms: u64,
    /// True if access is approved now.
    pub in_force: bool,
    /// True if it is the caller's own request.
    pub own: bool,
    /// True if the caller may approve or deny it.
    pub can_answer: bool,
    /// True if the caller can end the approval.
    #[serde(default)]
    pub can_revoke: bool,
}

/// Access requests.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RequestList {
    /// Newest first, at most 1,000.
    pub requests: Vec<RequestView>,
}

list!(RequestList, requests, RequestView);

/// An access request to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRequest {
    /// The application, as `host:port`.
    pub target: String,
    /// Reason, shown to approvers.
    pub reason: String,
    /// For how long, in milliseconds: 8 hours if omitted, at most 30 days.
    #[serde(default)]
    pub life_ms: u64,
}

/// The new access request.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Requested {
    /// Its ID.
    pub request: String,
}

/// A decision on an access request.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnswerRequest {
    /// ID of the request.
    pub request: String,
    /// True to approve it, false to deny it or to revoke an approval.
    pub approved: bool,
    /// For how long, in milliseconds: as long as requested if omitted, at most 30 days.
    #[serde(default)]
    pub life_ms: u64,
    /// Reason for the decision.
    #[serde(default)]
    pub comment: String,
}

/// What the caller can request access to.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RequestableList {
    /// By name, at most 1,000.
    pub applications: Vec<Requestable>,
}

list!(RequestableList, applications, Requestable);

/// A host that the caller could reach with an approval.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Requestable {
    /// Name of its application.
    pub segment: String,
    /// The `target` of a request, as `host:port`.
    pub target: String,
    /// The host is a wildcard or a network, and a request must name one host of it.
    pub is_range: bool,
}
