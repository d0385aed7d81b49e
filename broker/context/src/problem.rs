//! Errors as API clients see them: `application/problem+json` with a code from a closed set.
//!
//! **Source** RFC 9457.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use selvedge_api::problem::Problem as Body;
use selvedge_cluster::ProposeError;
use selvedge_domain::{Rejected, RejectedCode};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// Why a request failed: `code` for programs, `title` and `detail` for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Error code from a closed set: `invalid`, `not_found`, `conflict`, `unauthenticated`, ...
    pub code: &'static str,
    /// Short description of the code.
    pub title: &'static str,
    /// What went wrong with this request.
    pub detail: String,
    /// HTTP status code.
    pub status: u16,
    /// `unknown` if the change may have been applied, or may still be.
    pub outcome: Option<&'static str>,
    /// Sent as the `Retry-After` header.
    pub retry_after_s: Option<u64>,
}

impl Problem {
    /// Creates a problem without `outcome` and `Retry-After`.
    pub fn new(status: StatusCode, code: &'static str, title: &'static str, detail: impl Into<String>) -> Self {
        Self { code, title, detail: detail.into(), status: status.as_u16(), outcome: None, retry_after_s: None }
    }

    /// 400: the request cannot be parsed.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "malformed", "malformed request", detail)
    }

    /// 401.
    pub fn unauthenticated(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthenticated", "authentication required", detail)
    }

    /// 403.
    pub fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", "permission denied", detail)
    }

    /// 404.
    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", "not found", detail)
    }

    /// 409.
    pub fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "conflict", "conflict with the current state", detail)
    }

    /// 413.
    pub fn too_large(limit_bytes: usize) -> Self {
        let detail = format!("the request body exceeds the limit of {limit_bytes} bytes");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", "request body too large", detail)
    }

    /// 422.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", "invalid value", detail)
    }

    /// 429.
    pub fn too_many(retry_after_s: u64) -> Self {
        let detail = format!("too many requests; retry in {retry_after_s} s");
        Self {
            retry_after_s: Some(retry_after_s),
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, "too_many", "too many requests", detail)
        }
    }

    /// 429 for a shed request. Unlike 503, it makes directories retry, and load balancers keep the broker.
    pub fn overloaded(retry_after: Duration) -> Self {
        let retry_after_s = retry_after.as_secs_f64().ceil() as u64;
        let detail = format!("the broker is overloaded; retry in {retry_after_s} s");
        Self { code: "overloaded", title: "broker overloaded", detail, ..Self::too_many(retry_after_s) }
    }

    /// 503.
    pub fn unavailable(code: &'static str, detail: impl Into<String>) -> Self {
        Self {
            retry_after_s: Some(1),
            ..Self::new(StatusCode::SERVICE_UNAVAILABLE, code, "temporarily unavailable", detail)
        }
    }

    /// 503 from a broker without a lease.
    pub fn cut_off() -> Self {
        let detail = "this broker has lost contact with the cluster and may miss revocations; try another broker, or \
                      `sudo selvedge --read stale` on this one if none has a quorum";
        Self::unavailable("stale", detail)
    }

    /// 500: a bug or a failing machine. Details go to the log only.
    pub fn internal(error: &dyn std::error::Error) -> Self {
        let mut chain = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            chain = format!("{chain}: {cause}");
            source = cause.source();
        }
        tracing::error!(error = %chain, "web request failed");
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "internal error",
            "internal error; see the broker's log",
        )
    }
}

impl From<Rejected> for Problem {
    fn from(rejected: Rejected) -> Self {
        let (status, title) = match rejected.code {
            RejectedCode::Invalid | RejectedCode::None => (StatusCode::UNPROCESSABLE_ENTITY, "invalid value"),
            RejectedCode::NotFound => (StatusCode::NOT_FOUND, "not found"),
            RejectedCode::Conflict | RejectedCode::InUse => (StatusCode::CONFLICT, "conflict with the current state"),
            RejectedCode::VersionMismatch => (StatusCode::PRECONDITION_FAILED, "modified by another request"),
            RejectedCode::Forbidden => (StatusCode::FORBIDDEN, "permission denied"),
            RejectedCode::Unauthenticated => (StatusCode::UNAUTHORIZED, "authentication required"),
            RejectedCode::Limit => (StatusCode::UNPROCESSABLE_ENTITY, "limit reached"),
            RejectedCode::KeyUnknown
            | RejectedCode::KeyVoid
            | RejectedCode::KeyExhausted
            | RejectedCode::KeyMismatch => (StatusCode::FORBIDDEN, "join token rejected"),
            RejectedCode::NotInitialised => (StatusCode::SERVICE_UNAVAILABLE, "the cluster is not initialised"),
            _ => (StatusCode::CONFLICT, "refused"),
        };
        Self::new(status, rejected_code(rejected.code), title, rejected.message)
    }
}

impl From<ProposeError> for Problem {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(rejected) => rejected.into(),
            ProposeError::Unknown => Self {
                outcome: Some("unknown"),
                ..Self::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "outcome_unknown",
                    "the change may have been applied, or may still be",
                    "the change was not confirmed in time: check whether it was applied before you repeat it",
                )
            },
            ProposeError::Busy { retry_after_ms } => Self {
                retry_after_s: Some(retry_after_ms.div_ceil(1_000).max(1)),
                ..Self::unavailable("busy", "too many changes are queued; nothing was changed")
            },
            ProposeError::NoRoom => Self::new(
                StatusCode::INSUFFICIENT_STORAGE,
                "SE0110",
                "disk nearly full",
                "the leader's disk is nearly full; nothing was changed",
            ),
            ProposeError::Unavailable => {
                Self::unavailable("no_leader", "cannot reach a leader with a quorum; nothing was changed")
            }
        }
    }
}

impl From<selvedge_cluster::Error> for Problem {
    fn from(error: selvedge_cluster::Error) -> Self {
        match error {
            selvedge_cluster::Error::Unavailable | selvedge_cluster::Error::TimedOut => {
                Self::unavailable("no_leader", "cannot reach a leader with a quorum")
            }
            selvedge_cluster::Error::Compacted { upto } => Self::new(
                StatusCode::GONE,
                "compacted",
                "events no longer available",
                format!("events up to {upto} were compacted; read everything again"),
            ),
            selvedge_cluster::Error::Reset { position } => Self::new(
                StatusCode::GONE,
                "reset",
                "the log started a new epoch",
                format!("the log started a new epoch and is at {position}; read everything again"),
            ),
            selvedge_cluster::Error::Elsewhere { upto, brokers } => {
                let brokers: Vec<String> = brokers.iter().map(ToString::to_string).collect();
                let have =
                    if brokers.is_empty() { "no broker reports having".into() } else { brokers.join(", ") + " have" };
                let detail = format!("this broker does not have the events up to {upto} yet; {have} them");
                Self::unavailable("elsewhere", detail)
            }
            selvedge_cluster::Error::Behind { position, seen } => {
                let detail =
                    format!("this broker is at {position} and has not applied {seen} yet; retry or try another broker");
                Self::unavailable("stale", detail)
            }
            selvedge_cluster::Error::Slow { resume } => {
                Self::unavailable("slow", format!("the client read too slowly; resume from {resume}"))
            }
            selvedge_cluster::Error::Refused(rejected) => rejected.into(),
            selvedge_cluster::Error::Membership(message) => Self::conflict(message),
            other => Self::internal(&other),
        }
    }
}

/// API code of a rejection.
pub(crate) fn rejected_code(code: RejectedCode) -> &'static str {
    match code {
        RejectedCode::None => "none",
        RejectedCode::Invalid => "invalid",
        RejectedCode::NotFound => "not_found",
        RejectedCode::Conflict => "conflict",
        RejectedCode::VersionMismatch => "version_mismatch",
        RejectedCode::Forbidden => "forbidden",
        RejectedCode::Unauthenticated => "unauthenticated",
        RejectedCode::Limit => "limit",
        RejectedCode::KeyUnknown => "key_unknown",
        RejectedCode::KeyVoid => "key_void",
        RejectedCode::KeyExhausted => "key_exhausted",
        RejectedCode::KeyMismatch => "key_mismatch",
        RejectedCode::InUse => "in_use",
        RejectedCode::Before => "refused_before",
        RejectedCode::NotInitialised => "not_initialised",
        RejectedCode::AlreadyInitialised => "already_initialised",
        RejectedCode::DedupeUnknown | RejectedCode::DedupeWindow => "retry_unknown",
    }
}

impl PartialSchema for Problem {
    fn schema() -> RefOr<Schema> {
        Body::schema()
    }
}

impl ToSchema for Problem {}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let retry_after_s = self.retry_after_s;
        let body = Body {
            code: self.code.to_owned(),
            title: self.title.to_owned(),
            detail: self.detail,
            status: self.status,
            outcome: self.outcome.map(str::to_owned),
            retry_after_s,
        };
        let mut response = (status, Json(body)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(seconds) = retry_after_s {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"selvedge\""));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rejection_has_its_status() {
        for (code, status) in [
            (RejectedCode::Invalid, 422),
            (RejectedCode::NotFound, 404),
            (RejectedCode::Conflict, 409),
            (RejectedCode::InUse, 409),
            (RejectedCode::VersionMismatch, 412),
            (RejectedCode::Forbidden, 403),
            (RejectedCode::Unauthenticated, 401),
            (RejectedCode::Limit, 422),
            (RejectedCode::KeyExhausted, 403),
            (RejectedCode::KeyUnknown, 403),
            (RejectedCode::NotInitialised, 503),
        ] {
            assert_eq!(Problem::from(Rejected::new(code, "x")).status, status, "{code:?}");
        }
    }

    #[test]
    fn an_unknown_outcome_is_reported_and_a_missing_leader_sets_retry_after() {
        let unknown = Problem::from(ProposeError::Unknown);
        assert_eq!((unknown.status, unknown.outcome), (504, Some("unknown")));
        let answer = Problem::from(ProposeError::Unavailable).into_response();
        assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(answer.headers()[header::RETRY_AFTER], "1");
        assert_eq!(answer.headers()[header::CONTENT_TYPE], "application/problem+json");
    }
}
