//! Errors: of a whole request, and in the middle of a stream.

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Open;

/// Why a request failed: `code` for programs, `title` and `detail` for people.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// Error code from a closed set: `invalid`, `not_found`, `conflict`, `unauthenticated`, ...
    pub code: String,
    /// Short description of the code.
    pub title: String,
    /// What went wrong with this request.
    pub detail: String,
    /// HTTP status code.
    pub status: u16,
    /// `unknown` if the change may have been applied, or may still be.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// Seconds to wait before retrying, as in the `Retry-After` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

/// The last line of a stream that cannot continue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StreamEnd {
    /// What went wrong.
    pub error: String,
    /// Error code, such as `slow`.
    pub code: String,
    /// Where the stream can be resumed, if it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Resume>)]
    pub resume: Option<Open<Resume>>,
}

/// Where to resume a stream.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Resume {
    /// ID of the next event.
    Event(Id),
    /// Sequence number of the next audit record.
    Record(u64),
}
