//! Requests for access that somebody has to approve.

use crate::id::Id;

/// See [`super::Body::RequestAccess`](super::Body::RequestAccess).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RequestAccess {
    /// User.
    #[prost(message, required, tag = "1")]
    pub user: Id,
    /// Segment.
    #[prost(message, required, tag = "2")]
    pub segment: Id,
    /// The requested application, as `host:port`.
    #[prost(string, tag = "3")]
    pub target: String,
    /// Why, in the user's words.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// For how long, in milliseconds; 0 for the default.
    #[prost(uint64, tag = "5")]
    pub life_ms: u64,
}

/// See [`super::Body::AnswerAccess`](super::Body::AnswerAccess).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AnswerAccess {
    /// Request.
    #[prost(message, required, tag = "1")]
    pub request: Id,
    /// True to approve it, false to refuse it or to end an approval.
    #[prost(bool, tag = "2")]
    pub approved: bool,
    /// For how long, in milliseconds; 0 for as long as requested.
    #[prost(uint64, tag = "3")]
    pub life_ms: u64,
    /// Why.
    #[prost(string, tag = "4")]
    pub comment: String,
}
