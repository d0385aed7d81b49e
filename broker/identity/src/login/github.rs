//! Sign-in with GitHub, after it has sent the browser back.

use axum::http::HeaderMap;
use axum::response::Response;
use selvedge_broker_context::Problem;
use selvedge_domain::command::GithubMember;
use selvedge_domain::rows::Directory;

use super::browser::{Stop, proceed};
use super::openid::Callback;
use super::{ForPolicies, Strength, Verified, Visit, client_secret};
use crate::IdentityContext;
use crate::oidc::github::Tokens;
use crate::oidc::{Error, Start};

/// Continues with a member of the directory's organisation, and stops anyone else.
pub(super) async fn returned(
    context: &IdentityContext,
    headers: &HeaderMap,
    directory: &Directory,
    visit: &Visit,
    back: Callback,
) -> Result<Response, Stop> {
    let stop = |error: Error| Stop::at_provider(&directory.name, &error);
    if let Some(error) = back.error {
        return Err(stop(Error::Refused(back.error_description.unwrap_or(error))));
    }
    let github = context.providers.github(directory).map_err(stop)?;
    let secret = client_secret(context, directory)?;
    let start = Start { redirect_uri: &visit.redirect_uri, verifier: &visit.verifier, ..Start::default() };
    let tokens = github.exchange(secret.as_deref(), &back.code, back.iss.as_deref(), &start).await.map_err(stop)?;
    let member = github.member(&tokens).await.map_err(|error| stop(error.into()))?;
    let now_ms = context.cluster.now_ms();
    let verified = Verified {
        request: visit.request.clone(),
        directory: visit.directory,
        subject: member.id.to_string(),
        local: None,
        provider_session: None,
        address: None,
        name: None,
        refresh_token: Some(tokens.encode()),
        claims: ForPolicies::default(),
        login_ms: now_ms,
        // GitHub says neither when nor how the user authenticated.
        lacks_time: true,
        strength: Strength::default(),
        at_ms: now_ms,
    };
    proceed(context, headers, directory, verified).await
}

/// The membership to commit with a sign-in; none in other kinds of directories.
///
/// Asks GitHub again, because users can keep a verified sign-in for minutes, and finish it after they were removed.
pub(super) async fn current_member(
    context: &IdentityContext,
    verified: &Verified,
) -> Result<Option<GithubMember>, Problem> {
    let directory = context.cluster.state().by_id::<Directory>(verified.directory).filter(Directory::is_github);
    let (Some(directory), Some(tokens)) = (directory, &verified.refresh_token) else { return Ok(None) };
    member(context, &directory, tokens).await.map(Some).map_err(|error| {
        tracing::warn!(directory = directory.name, %error, "a sign-in failed at the identity provider");
        match error {
            Error::Refused(_) => Problem::forbidden(error.to_string()),
            _ => Problem::conflict(error.to_string()),
        }
    })
}

async fn member(context: &IdentityContext, directory: &Directory, tokens: &str) -> Result<GithubMember, Error> {
    let tokens = Tokens::decode(tokens.as_bytes())?;
    Ok(context.providers.github(directory)?.member(&tokens).await?)
}
