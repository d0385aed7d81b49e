//! Requests for access that somebody has to approve.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::list;

/// A request for access, and the answer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RequestView {
    /// ID.
    pub id: String,
    /// Name of the user.
    pub user: String,
    /// The requested application, as `host:port`.
    pub target: String,
    /// Name of its segment.
    pub segment: String,
    /// Why, in the user's words.
    pub reason: String,
    /// When it was requested: cluster time in milliseconds.
    pub asked_ms: u64,
    /// For how long, in milliseconds.
    pub life_ms: u64,
    /// `open`, `approved`, `refused`, or `ended` if somebody ended an approval early.
    pub answer: String,
    /// Who answered.
    pub answered_by: String,
    /// Why, in their words.
    pub comment: String,
    /// When it was answered.
    pub answered_ms: u64,
    /// When the approval ends, or ended.
    pub until_ms: u64,
    /// True if access is approved now.
    pub in_force: bool,
    /// True if it is the caller's own request.
    pub own: bool,
    /// True if the caller may answer it.
    pub can_answer: bool,
}

/// Requests for access.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RequestList {
    /// Newest first, at most 1,000.
    pub requests: Vec<RequestView>,
}

list!(RequestList, requests, RequestView);

/// What somebody wants to use, and why.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRequest {
    /// The application, as `host:port`.
    pub target: String,
    /// Why, for whoever answers.
    pub reason: String,
    /// For how long, in milliseconds: 8 hours if omitted, at most 30 days.
    #[serde(default)]
    pub life_ms: u64,
}

/// The request that was made.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Requested {
    /// Its ID.
    pub request: String,
}

/// The answer to a request for access.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnswerRequest {
    /// ID of the request.
    pub request: String,
    /// True to approve it, false to refuse it or to end an approval.
    pub approved: bool,
    /// For how long, in milliseconds: as long as requested if omitted, at most 30 days.
    #[serde(default)]
    pub life_ms: u64,
    /// Why.
    #[serde(default)]
    pub comment: String,
}
