//! The parts of the console that team leads get.
//!
//! **Invariant:** a page or form field is closed to leads unless it is listed here. A listed page shows only what the
//! admin API answers to the lead, or what lies within their scope.

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Redirect, Response};

use crate::frame::stopped;
use crate::team;

/// The pages that a team lead may open.
pub const PAGES: &[&str] = &[
    team::PATH,
    "/console/act",
    "/console/audit",
    "/console/audit/export",
    "/console/audit/record",
    crate::bulk::PATH,
    "/console/edit",
    "/console/edit/preview",
    "/console/find",
    "/console/lifecycle",
    "/console/live",
    "/console/names",
    "/console/policies",
    "/console/policies/apply",
    "/console/policies/edit",
    "/console/policies/review",
    "/console/requests",
    "/console/requests/answer",
    "/console/requests/new",
    "/console/sessions",
    "/console/sessions/session",
    "/console/sign-out",
    "/console/why",
];

/// Of applications and policies.
const FIELDS: &[&str] = &[
    "name",
    "hosts",
    "networks",
    "tcp",
    "udp",
    "connector_groups",
    "health_checks",
    "idle_timeout_s",
    "absolute_timeout_s",
    "hold_s",
    "effect",
    "expires",
    "everybody",
    "simulate",
    "rule.groups",
    "rule.users",
    "rule.directories",
    "rule.workloads",
    "rule.segments",
    "rule.segment_groups",
];

/// The response that a lead gets in place of a closed page.
pub(super) fn instead_of(uri: &Uri) -> Option<Response> {
    match uri.path() {
        path if PAGES.contains(&path) => None,
        // Shared pages and forms lead to these.
        "/console" | "/console/applications" | "/console/policies/history" => {
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            Some(Redirect::to(&format!("{}{query}", team::PATH)).into_response())
        }
        _ => Some(stopped(
            StatusCode::FORBIDDEN,
            "This page is for administrators",
            "As a team lead, you manage your own applications and their policies.",
        )),
    }
}

pub(super) fn has_field(key: &str) -> bool {
    FIELDS.contains(&key) || key.starts_with("rule.when.") || key.starts_with("rule.unless.")
}
