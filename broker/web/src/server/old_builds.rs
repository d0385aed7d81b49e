//! Refuses programs that are older than the oldest supported release, by their `User-Agent`.
//!
//! An old CLI's `apply` would erase the settings that it does not know, and an old machine would use up a join token
//! without being able to connect. Downloads and renewals stay open, so that such a machine can still be upgraded and keeps
//! its identity. This prevents mistakes, and is no access control: callers choose their own header.

use axum::http::{HeaderMap, StatusCode, header};
use selvedge_broker_context::Problem;
use selvedge_proto::join::JOIN_PATH;
use selvedge_types::{Version, supported};

/// The routes with which an enrolment or a sign-in begins.
const ENROLMENT_PATHS: [&str; 4] = ["/enrol/v1", "/enrol/v1/site", JOIN_PATH, "/login/v1/begin"];

/// **Errors** 400, which every release prints without retrying. Old machines would take 403 for a revocation.
pub(super) fn check(path: &str, headers: &HeaderMap) -> Result<(), Problem> {
    let needs_support = path.starts_with("/api/") || ENROLMENT_PATHS.contains(&path);
    match build_of(headers) {
        Some(build) if needs_support => supported::check(build).map_err(|error| {
            Problem::new(StatusCode::BAD_REQUEST, "too_old", "unsupported version", error.to_string())
        }),
        _ => Ok(()),
    }
}

/// The version in `selvedge/VERSION`, which a comment may follow. None for other programs.
fn build_of(headers: &HeaderMap) -> Option<&str> {
    let product = headers.get(header::USER_AGENT)?.to_str().ok()?.split(' ').next()?;
    product.strip_prefix("selvedge/").filter(|build| build.parse::<Version>().is_ok())
}
