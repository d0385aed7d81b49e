//! For tests: the end of a sign-in, without an identity provider.

use std::sync::Arc;

use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use selvedge_domain::rows::Directory;

use super::browser::proceed;
use super::sealed::from_text;
use super::{ForPolicies, Strength, Verified};
use crate::IdentityContext;

/// Finishes the sign-in of a sealed request, for a user who authenticated `age_ms` ago.
pub async fn return_from_provider(
    context: &Arc<IdentityContext>,
    headers: &HeaderMap,
    directory: &Directory,
    request: &str,
    user: &str,
    age_ms: u64,
) -> Response {
    let verified = Verified {
        request: from_text(context, request).unwrap(),
        directory: directory.id(),
        subject: user.to_owned(),
        local: None,
        address: None,
        name: None,
        refresh_token: None,
        claims: ForPolicies::default(),
        login_ms: context.cluster.now_ms() - age_ms,
        lacks_time: false,
        provider_session: None,
        strength: Strength::default(),
        at_ms: context.cluster.now_ms(),
    };
    proceed(context, headers, directory, verified).await.into_response()
}
