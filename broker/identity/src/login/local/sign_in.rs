//! Signing in with a passkey, or with a password and a one-time password.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::FormRejection;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_broker_context::bearer::sha256;
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_broker_context::{Problem, spelling};
use selvedge_cluster::ProposeError;
use selvedge_domain::command::{AccountUse, AskLoginCode, UseAccount};
use selvedge_domain::rows::{Account, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Asker, Body, RejectedCode};
use selvedge_proto::places::prefix;
use serde::Deserialize;
use tokio::time::{Instant, sleep_until};

use super::passkey::{self, Answer};
use super::password::Stored;
use super::{Entered, check_own_page, directory_of, has_passkey_directory, local_user, verified};
use crate::login::account::SignedIn;
use crate::login::browser::{Asked, Stop, instead_of_asking, proceed, stopped};
use crate::login::page::render;
use crate::login::restart::{expired, outdated, remember};
use crate::login::sealed::{from_text, seal, to_text};
use crate::login::{Request, tabs};
use crate::{IdentityContext, LOGINS_TOTAL};

/// A refused password is answered no sooner, so that the time does not tell which names exist.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(1_500);
const WRONG: &str = "The user name, password or code is wrong, or password sign-in is locked. Each code works \
     once. Five failed attempts lock password sign-in for at least 15 minutes.";
const NOT_CONFIRMED: &str = "the password or code is wrong, or the password is locked after five failed attempts";

#[derive(Template)]
#[template(path = "local.html")]
struct Page<'a> {
    state: String,
    challenge: String,
    user_name: &'a str,
    problem: &'a str,
    watches_tabs: bool,
    has_passkey_directory: bool,
    offers_recovery: bool,
}

#[derive(Deserialize)]
pub(super) struct Link {
    request: String,
}

/// Why a user is not signed in.
pub(super) enum Refusal {
    /// They can try again.
    Denied(String),
    Broker(Problem),
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self::Broker(problem)
    }
}

impl From<passkey::Error> for Refusal {
    fn from(error: passkey::Error) -> Self {
        Self::Denied(error.to_string())
    }
}

impl From<ProposeError> for Refusal {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(why) if why.code == RejectedCode::Forbidden => Self::Denied(why.message),
            ProposeError::Refused(why) if why.code == RejectedCode::Conflict => {
                Self::Denied("this code or passkey response has already been used".to_owned())
            }
            error => Self::Broker(error.into()),
        }
    }
}

pub(super) async fn show(
    State(context): State<Arc<IdentityContext>>,
    headers: HeaderMap,
    link: Asked<Link>,
) -> Response {
    let request = link.ok().and_then(|Query(link)| from_text::<Request>(&context, &link.request));
    let Some(request) = request else { return outdated() };
    instead_of_asking(&context, &headers, &request).unwrap_or_else(|| remember(form(&context, &request), &request))
}

/// The page on which users sign in.
pub(in crate::login) fn form(context: &IdentityContext, request: &Request) -> Response {
    form_with(context, request, "", "")
}

pub(super) async fn submit(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    headers: HeaderMap,
    entered: Result<Form<Entered>, FormRejection>,
) -> Result<Response, Stop> {
    check_own_page(&headers)?;
    let entered = entered.map(|Form(entered)| entered).unwrap_or_default();
    let Some(request) = from_text::<Request>(&context, &entered.state) else { return Ok(outdated()) };
    // A one-time password works once, so the form of a second tab would be refused.
    if let Some(resumed) = tabs::resume(&context, &headers, &request) {
        return Ok(resumed);
    }
    if request.has_expired(&context) {
        return Ok(expired(&context, &request));
    }
    let (by_passkey, not_before) = (!entered.passkey.is_empty(), Instant::now() + REFUSAL_DELAY);
    let caller = prefix(source.0.ip());
    let again = |problem: Problem| Stop::from(problem).page(&context, &request);
    let who = if by_passkey { Who::Enrolments(caller) } else { Who::Failures(caller) };
    if let Err(problem) = take(&context, who) {
        return Ok(again(problem));
    }
    let outcome = match by_passkey {
        true => with_passkey(&context, &request, &entered).await,
        false => with_password(&context, source, &entered).await,
    };
    let why = match outcome {
        Ok(user) => {
            let now = std::time::Instant::now();
            if context.limits.rates.take(Who::SignIns(user.id()), now).is_ok() {
                context.limits.rates.refund(who, now);
            }
            let Some(directory) = directory_of(&context.cluster.state(), &user) else { return Ok(outdated()) };
            let proceeded =
                proceed(&context, &headers, &directory, verified(&context, request.clone(), &user, by_passkey)).await;
            return Ok(proceeded.unwrap_or_else(|stop| stopped(&context, &request, stop)));
        }
        Err(Refusal::Broker(problem)) => return Ok(again(problem)),
        Err(Refusal::Denied(why)) => why,
    };
    ::metrics::counter!(LOGINS_TOTAL, "outcome" => "refused").increment(1);
    if by_passkey {
        return Ok(form_with(&context, &request, "", &format!("Sign-in failed: {why}.")));
    }
    sleep_until(not_before).await;
    Ok(form_with(&context, &request, &entered.user, WRONG))
}

/// Checks a passkey, or the password and code, of a user who is already signed in. Lock-outs apply as for a sign-in.
pub(super) async fn reauthenticate(
    context: &IdentityContext,
    own: &SignedIn,
    entered: &Entered,
) -> Result<(), Refusal> {
    if entered.passkey.is_empty() {
        return match check_password(context, own.source, own.user.clone(), entered).await {
            Err(Refusal::Denied(_)) => Err(Refusal::Denied(NOT_CONFIRMED.to_owned())),
            outcome => outcome.map(drop),
        };
    }
    let account = own.state.by_id::<Account>(own.user.id()).ok_or(passkey::Error::Unknown)?;
    let (index, counter) = Answer::parse(&entered.passkey)?.signer(&account.passkeys, entered.expected(context))?;
    record_use(context, &own.user, AccountUse::Passkey(counter), index).await
}

async fn with_passkey(context: &IdentityContext, request: &Request, entered: &Entered) -> Result<User, Refusal> {
    let (answer, state) = (Answer::parse(&entered.passkey)?, context.newest().await?);
    let found = answer.user().and_then(|id| Some((state.by_id::<User>(id)?, state.by_id::<Account>(id)?.passkeys)));
    let (user, passkeys) = found.ok_or(passkey::Error::Unknown)?;
    let (index, counter) = answer.signer(&passkeys, entered.expected(context))?;
    // Remembered like the code of a login, for longer than the page is valid.
    let once = AskLoginCode { code_sha256: sha256(&entered.state).to_vec(), request: seal(context, request)? };
    context.propose_checked(Asker::BROKER, Body::AskLoginCode(once), None).await?;
    record_use(context, &user, AccountUse::Passkey(counter), index).await?;
    Ok(user)
}

async fn with_password(context: &IdentityContext, source: Source, entered: &Entered) -> Result<User, Refusal> {
    let unknown = || Refusal::Denied("no such account".to_owned());
    let state = context.newest().await?;
    let directory = state.local_directory().ok_or_else(unknown)?.id();
    let find = |name: &str| state.find::<User>(IndexKey::scoped(directory, name));
    let user = find(&spelling::known(entered.user.trim(), |name| find(name).is_some())).ok_or_else(unknown)?;
    check_password(context, source, user, entered).await
}

async fn check_password(
    context: &IdentityContext,
    source: Source,
    user: User,
    entered: &Entered,
) -> Result<User, Refusal> {
    let stored = Stored::of(context, user.id())?.ok_or_else(|| Refusal::Denied("no password".to_owned()))?;
    record_use(context, &user, AccountUse::Attempt(()), 0).await?;
    let is_right = stored.has(context, &entered.password).await?;
    let outcome = match stored.seed.step_of(&entered.code, context.cluster.now_ms()) {
        _ if !is_right => "wrong_password",
        None => "wrong_code",
        Some(step) => match record_use(context, &user, AccountUse::Password(step), 0).await {
            Err(Refusal::Denied(_)) => "used_code",
            recorded => return recorded.map(|()| user),
        },
    };
    let record = AdminChange {
        actor: format!("user/{}", user.id()),
        actor_name: clipped(&user.user_name),
        action: "login".to_owned(),
        target: "password".to_owned(),
        outcome: outcome.to_owned(),
        source: source.0.to_string(),
        ..AdminChange::default()
    };
    context.audit.note_change(record).await;
    Err(Refusal::Denied(outcome.to_owned()))
}

pub(super) async fn record_use(
    context: &IdentityContext,
    user: &User,
    how: AccountUse,
    passkey: u32,
) -> Result<(), Refusal> {
    let body = Body::UseAccount(UseAccount { user: local_user(user), how: Some(how), passkey });
    Ok(context.propose_checked(Asker::BROKER, body, None).await.map(drop)?)
}

fn form_with(context: &IdentityContext, request: &Request, user_name: &str, problem: &str) -> Response {
    // Sealed anew, which gives each page a challenge of its own.
    let state = match to_text(context, request) {
        Ok(state) => state,
        Err(problem) => return Stop::from(problem).into_response(),
    };
    let status = if problem.is_empty() { StatusCode::OK } else { StatusCode::FORBIDDEN };
    let watches_tabs = tabs::is_watched(request);
    let challenge = STANDARD.encode(sha256(&state));
    let has_passkey_directory = has_passkey_directory(&context.cluster.state());
    let offers_recovery = super::recovery::is_offered(context);
    render(
        status,
        "Sign in",
        &Page { challenge, state, user_name, problem, watches_tabs, has_passkey_directory, offers_recovery },
    )
}
