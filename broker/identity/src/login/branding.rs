//! The organisation's logo.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use selvedge_broker_context::Problem;
use selvedge_domain::logo::Logo;

use crate::IdentityContext;

/// An SVG that is opened directly must not act as a page of this origin.
const LOGO_POLICY: &str = "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:";

pub(super) async fn logo(State(context): State<Arc<IdentityContext>>) -> Result<Response, Problem> {
    let branding = context.cluster.state().organisation().filter(|branding| !branding.logo.is_empty());
    let branding = branding.ok_or_else(|| Problem::not_found("the organisation has no logo"))?;
    let logo = Logo::parse(&branding.logo).map_err(|error| Problem::internal(&error))?;
    let headers = [
        (header::CONTENT_TYPE, logo.media_type),
        (header::CONTENT_SECURITY_POLICY, LOGO_POLICY),
        (header::CONTENT_DISPOSITION, "attachment"),
    ];
    Ok((headers, logo.bytes).into_response())
}
