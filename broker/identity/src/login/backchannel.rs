//! The route at which OpenID providers report logouts (OpenID Connect Back-Channel Logout 1.0).
//!
//! **Invariant:** anybody can call it, so only a verified token that is not yet applied reaches the log or the audit journal.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::{FromRequest as _, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_broker_context::Problem;
use selvedge_broker_context::change::By;
use selvedge_broker_context::input::Whole;
use selvedge_broker_context::limit::{self, Who};
use selvedge_cluster::{Done, ProposeError};
use selvedge_domain::command::ProviderLogout;
use selvedge_domain::rows::{Directory, User};
use selvedge_domain::{Asker, Body};
use selvedge_proto::places::prefix;
use serde_json::json;

use crate::oidc;
use crate::oidc::logout_token::{self, Logout};
use crate::{IdentityContext, LOGINS_TOTAL};

/// The route's path.
pub const PATH: &str = "/login/backchannel-logout";
/// Largest form, in bytes. It stays in memory after its caller has disconnected.
const FORM_BYTES_MAX: usize = 8 * 1024;
/// How long a logout is proposed again. Providers need not resend it, so it has to outlast an election.
const RETRY_FOR: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the form must have exactly one `logout_token`")]
    Form,
    #[error("no directory has the token's issuer (`iss`) and client ID (`aud`)")]
    NoDirectory,
    #[error(transparent)]
    Provider(#[from] oidc::Error),
    #[error(transparent)]
    Commit(#[from] ProposeError),
}

pub(super) async fn receive(
    State(context): State<Arc<IdentityContext>>,
    request: Request,
) -> Result<Response, Problem> {
    let source = limit::limit_as(Who::ProviderLogouts, &context, &request)?;
    let Whole(form) = Whole::from_request(request, &()).await?;
    if form.len() > FORM_BYTES_MAX {
        return Err(Problem::too_large(FORM_BYTES_MAX));
    }
    // The logout must finish even if the provider stops waiting.
    let task = selvedge_proto::spawn(async move {
        match log_out(&context, source, &form).await {
            Ok(()) => StatusCode::OK.into_response(),
            Err(error) => failure(&context, source, error),
        }
    });
    task.await.map_err(|error| Problem::internal(&error))
}

async fn log_out(context: &IdentityContext, source: SocketAddr, form: &[u8]) -> Result<(), Error> {
    let token = token_in(form).ok_or(Error::Form)?;
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let directories: Vec<Directory> = context.cluster.state().rows::<Directory>().collect();
    // Directories can share a client, and a failure in one must not keep the users of another signed in.
    let mut results = Vec::new();
    for directory in &directories {
        match logout_token::verify(&context.providers, directory, &token, now_s).await {
            Ok(None) => {}
            Ok(Some(logout)) => results.push(apply(context, source, directory, logout).await),
            Err(error) => results.push(Err(error.into())),
        }
    }
    if results.is_empty() { Err(Error::NoDirectory) } else { results.into_iter().collect() }
}

fn token_in(form: &[u8]) -> Option<String> {
    let mut tokens = form_urlencoded::parse(form).filter(|(name, _)| name == "logout_token");
    let (_, token) = tokens.next()?;
    tokens.next().is_none().then(|| token.into_owned())
}

async fn apply(
    context: &IdentityContext,
    source: SocketAddr,
    directory: &Directory,
    logout: Logout,
) -> Result<(), Error> {
    let state = context.cluster.state();
    if state.has_logout(&logout.session) {
        return Ok(());
    }
    let named = logout.subject.and_then(|subject| state.user_of(directory, &subject).ok().flatten());
    let command = ProviderLogout { session: logout.session, user: named.as_ref().map(User::id) };
    let logins = state.logins_ended_by(&command);
    let result = propose(context, command).await;
    let (actor, name) = match named.or_else(|| state.by_id::<User>(logins.first()?.user?)) {
        Some(user) => {
            context.logouts.note(user.id(), context.cluster.now_ms());
            (format!("user/{}", user.id()), user.user_name)
        }
        None => (format!("directory/{}", directory.id()), directory.name.clone()),
    };
    let by = By { actor: &actor, name: &name, source: &source.to_string() };
    context.record(by, "logout.provider", &format!("Directory/{}", directory.name), &state, &result).await;
    result?;
    ::metrics::counter!(LOGINS_TOTAL, "outcome" => "ended").increment(logins.len() as u64);
    Ok(())
}

async fn propose(context: &IdentityContext, command: ProviderLogout) -> Result<Done, ProposeError> {
    let begun = Instant::now();
    loop {
        let result = context.cluster.propose(Asker::BROKER, Body::ProviderLogout(command.clone()), None).await;
        if matches!(result, Ok(_) | Err(ProposeError::Refused(_))) || begun.elapsed() >= RETRY_FOR {
            return result;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn failure(context: &IdentityContext, source: SocketAddr, error: Error) -> Response {
    if context.limits.rates.take(Who::FailedLogouts(prefix(source.ip())), Instant::now()).is_ok() {
        tracing::warn!(%source, %error, "a back-channel logout failed");
    }
    let description = match error {
        Error::Commit(error) => return Problem::from(error).into_response(),
        // The cause can name internal addresses.
        Error::Provider(oidc::Error::Unreachable(_)) => {
            return Problem::unavailable(oidc::issuer_token::UNREACHABLE, "cannot fetch the identity provider's keys")
                .into_response();
        }
        error => error.to_string(),
    };
    let body = json!({ "error": "invalid_request", "error_description": description });
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}
