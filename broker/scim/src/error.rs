//! Errors in SCIM format.
//!
//! **Source** RFC 7644, section 3.12.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use selvedge_broker_context::Problem;
use selvedge_broker_context::shut_out::Unconfirmed;
use serde_json::json;

/// Why a SCIM request was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Error {
    /// HTTP status.
    pub status: StatusCode,
    /// `invalidFilter`, `uniqueness`, ...; none if the RFC defines none.
    pub scim_type: Option<&'static str>,
    /// Explanation for people.
    pub detail: String,
    /// Sent as the `Retry-After` header.
    pub retry_after_s: Option<u64>,
    /// The outcome in audit records.
    pub code: &'static str,
}

impl Error {
    fn new(status: StatusCode, code: &'static str, detail: String) -> Self {
        Self { status, scim_type: None, detail, retry_after_s: None, code }
    }

    pub fn bad(scim_type: &'static str, detail: impl Into<String>) -> Self {
        Self { scim_type: Some(scim_type), ..Self::new(StatusCode::BAD_REQUEST, "invalid", detail.into()) }
    }

    pub fn filter(detail: impl Into<String>) -> Self {
        Self::bad("invalidFilter", detail)
    }

    pub fn path(detail: impl Into<String>) -> Self {
        Self::bad("invalidPath", detail)
    }

    pub fn value(detail: impl Into<String>) -> Self {
        Self::bad("invalidValue", detail)
    }

    pub fn syntax(detail: impl Into<String>) -> Self {
        Self::bad("invalidSyntax", detail)
    }

    pub fn not_found(what: &str, id: &str) -> Self {
        let detail = format!("{what} `{}` not found", id.chars().take(64).collect::<String>());
        Self::new(StatusCode::NOT_FOUND, "not_found", detail)
    }

    pub fn precondition(tag: &str) -> Self {
        let detail = format!("version mismatch: the current version is {tag}");
        Self::new(StatusCode::PRECONDITION_FAILED, "version_mismatch", detail)
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let (status, scim_type) = match problem.code {
            "invalid" | "limit" => (400, Some("invalidValue")),
            "malformed" => (400, Some("invalidSyntax")),
            "conflict" => (409, Some("uniqueness")),
            // Okta and OneLogin retry only a 429, and leave every other failure to an administrator.
            _ if problem.is_temporary() => (429, None),
            _ => (problem.status, None),
        };
        let detail = match problem.outcome {
            Some(_) => format!("{}: {}", problem.title, problem.detail),
            // The advice for administrators means nothing to a directory.
            None if problem == Problem::cut_off() => {
                "this broker has lost contact with the cluster: try again".to_owned()
            }
            None => problem.detail,
        };
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let retry_after_s = problem.retry_after_s.or((status == StatusCode::TOO_MANY_REQUESTS).then_some(1));
        Self { scim_type, retry_after_s, ..Self::new(status, problem.code, detail) }
    }
}

impl Unconfirmed for Error {
    fn is_temporary(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS
    }

    fn adding(self, sentence: &str) -> Self {
        Self { detail: format!("{}; {sentence}", self.detail), ..self }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut body = json!({
            "schemas": ["urn:ietf:params:scim:api:messages:2.0:Error"],
            "status": self.status.as_u16().to_string(),
            "detail": self.detail,
        });
        if let Some(scim_type) = self.scim_type {
            body["scimType"] = scim_type.into();
        }
        let mut response = super::scim_json(self.status, &body);
        if let Some(seconds) = self.retry_after_s {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"selvedge scim\""));
        }
        // For the record of the failure.
        response.extensions_mut().insert(self);
        response
    }
}
