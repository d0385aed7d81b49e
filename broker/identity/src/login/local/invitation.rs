//! An invited user chooses a passkey or a password. Opening the link uses nothing up: mail filters open links too.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::FormRejection;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_context::bearer::sha256;
use selvedge_broker_context::change::By;
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_domain::command::AcceptInvitation;
use selvedge_domain::limits::FRESH_LOGIN_MS;
use selvedge_domain::rows::{AdminRole, Login, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Asker, Body};
use selvedge_proto::places::prefix;
use serde::{Deserialize, Serialize};

use super::otp::Seed;
use super::passkey::Answer;
use super::password::{CHARS_MIN, Stored, weakness};
use super::{Entered, check_own_page, directory_of, verified};
use crate::IdentityContext;
use crate::login::applications::Applications;
use crate::login::browser::{Asked, Stop, console_request, proceed, stopped};
use crate::login::console_cookie::with_cookie;
use crate::login::page::render;
use crate::login::sealed::{Step, from_text, to_text};
use crate::login::terminal::{console, no_randomness};
use crate::login::{Request, Verified, cookie, cookies};

/// What the page carries until the user has chosen.
#[derive(Serialize, Deserialize)]
struct Choosing {
    secret_sha256: [u8; 32],
    seed: Seed,
}

impl Step for Choosing {
    const NAME: &'static str = "invitation";
}

#[derive(Template)]
#[template(path = "invitation.html")]
struct Page<'a> {
    user_name: &'a str,
    user_id: String,
    state: String,
    challenge: String,
    seed: String,
    qr: String,
    password_chars_min: usize,
    problem: &'a str,
    /// Show the form for a password at once.
    is_open: bool,
    offers_password: bool,
}

#[derive(Template)]
#[template(path = "invited.html")]
struct Done {
    is_administrator: bool,
    applications: Applications,
}

/// Spares a new user a second sign-in at their first web application; their one-time password is already used up.
const COOKIE: &str = "__Host-selvedge-invited";

/// The hash of the secret of the sign-in that accepting has made.
#[derive(Serialize, Deserialize)]
struct Accepted([u8; 32]);

impl Step for Accepted {
    const NAME: &'static str = "accepted invitation";
}

#[derive(Deserialize)]
pub(super) struct Link {
    code: String,
}

pub(super) async fn show(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    link: Asked<Link>,
) -> Result<Response, Stop> {
    let secret_sha256 = sha256(link.as_ref().map_or("", |Query(link)| link.code.trim()));
    let user = invited(&context, source, &secret_sha256).await?;
    form(&context, &user, &Choosing { secret_sha256, seed: Seed::generate().ok_or_else(no_randomness)? }, "")
}

pub(super) async fn accept(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    headers: HeaderMap,
    entered: Result<Form<Entered>, FormRejection>,
) -> Result<Response, Stop> {
    check_own_page(&headers)?;
    let entered = entered.map(|Form(entered)| entered).unwrap_or_default();
    let choosing: Choosing = from_text(&context, &entered.state)
        .ok_or_else(|| Stop::new(StatusCode::GONE, "This page has expired", "Open the invitation again."))?;
    let user = invited(&context, source, &choosing.secret_sha256).await?;
    let mut accept = AcceptInvitation { secret_sha256: choosing.secret_sha256.to_vec(), ..Default::default() };
    let again = |problem: &str| form(&context, &user, &choosing, problem);
    if !entered.passkey.is_empty() {
        match Answer::parse(&entered.passkey).and_then(|answer| answer.created(entered.expected(&context))) {
            Ok(passkey) => accept.passkey = Some(passkey),
            Err(error) => return again(&format!("Passkey registration failed: {error}.")),
        }
    } else if !context.cluster.state().is_local_user(&user) {
        return again("This account needs a passkey.");
    } else if let Some(problem) = weakness(&entered.password, &user.user_name) {
        return again(&problem);
    } else if let Some(step) = choosing.seed.step_of(&entered.code, context.cluster.now_ms()) {
        let stored = Stored::new(&context, &entered.password, choosing.seed.clone()).await?;
        (accept.password, accept.otp_step) = (Some(stored.seal(&context, user.id())?), step);
    } else {
        return again(
            "The code is wrong. Enter the current code from your authenticator app, and check the clock on that \
             device.",
        );
    }
    // The account must get its audit record even if the browser disconnects.
    let task = selvedge_proto::spawn(create(context, source, headers, user, accept));
    task.await.map_err(|error| selvedge_broker_context::Problem::internal(&error))?
}

async fn create(
    context: Arc<IdentityContext>,
    source: Source,
    headers: HeaderMap,
    user: User,
    accept: AcceptInvitation,
) -> Result<Response, Stop> {
    let (before, by_passkey) = (context.cluster.state(), accept.passkey.is_some());
    let result = context.propose_checked(Asker::BROKER, Body::AcceptInvitation(accept), None).await;
    let actor = format!("user/{}", user.id());
    let by = By { actor: &actor, name: &user.user_name, source: &source.0.to_string() };
    context.record(by, "user.accept", &actor, &before, &result).await;
    result.map_err(|error| match selvedge_broker_context::Problem::from(error) {
        problem if problem.status == StatusCode::FORBIDDEN.as_u16() => unusable(&problem.detail),
        problem => problem.into(),
    })?;
    let is_administrator = before.roles_of(&user).any(|role| role != AdminRole::Unspecified);
    // The account exists even if this fails, and the next page then asks the user to sign in.
    let request = console_request(&context, source.0.ip());
    let credential = console(&context, verified(&context, request, &user, by_passkey)).await.ok();
    let login =
        credential.as_ref().and_then(|secret| context.cluster.state().find::<Login>(IndexKey::secret(&sha256(secret))));
    let applications = Applications::of(&context, login, source, &headers).await?;
    let page = render(StatusCode::OK, "Your account is ready", &Done { is_administrator, applications });
    let Some(credential) = credential else { return Ok(page) };
    let accepted = to_text(&context, &Accepted(sha256(&credential)))?;
    Ok(cookies::set(with_cookie(page, &credential), COOKIE, &accepted, FRESH_LOGIN_MS))
}

/// Signs a browser in at a portal if it has just accepted an invitation, with the time and methods of that sign-in.
pub(in crate::login) async fn after_invitation(
    context: &IdentityContext,
    headers: &HeaderMap,
    request: &Request,
) -> Option<Response> {
    let sealed = cookie(headers, COOKIE).filter(|_| request.portal.is_some() && !request.anew)?;
    let Accepted(secret_sha256) = from_text(context, sealed)?;
    let state = context.newest().await.ok()?;
    let login = state.find::<Login>(IndexKey::secret(&secret_sha256))?;
    let user = state.user_in(&login).filter(|_| login.is_fresh_and_local(context.cluster.now_ms()))?;
    take(context, Who::SignIns(user.id())).ok()?;
    let by_passkey = login.methods.iter().any(|method| method == "passkey");
    let verified = Verified { login_ms: login.login_ms, ..verified(context, request.clone(), &user, by_passkey) };
    let directory = directory_of(&state, &user)?;
    let response =
        proceed(context, headers, &directory, verified).await.unwrap_or_else(|stop| stopped(context, request, stop));
    Some(cookies::delete(response, COOKIE))
}

async fn invited(context: &IdentityContext, Source(source): Source, secret_sha256: &[u8]) -> Result<User, Stop> {
    take(context, Who::Enrolments(prefix(source.ip())))?;
    // Another broker may have made the invitation a moment ago.
    let found = context.newest().await?.invited(secret_sha256, context.cluster.now_ms());
    found.map(|(user, _)| user).map_err(|why| unusable(&why.message))
}

fn unusable(why: &str) -> Stop {
    let why = format!(
        "If you already have an account, start again to sign in. Otherwise, ask your administrator for a new invitation: {why}."
    );
    Stop::new(StatusCode::GONE, "This invitation is not valid", why)
}

fn form(context: &IdentityContext, user: &User, choosing: &Choosing, problem: &str) -> Result<Response, Stop> {
    let state = to_text(context, choosing)?;
    let page = Page {
        user_name: &user.user_name,
        user_id: user.id().to_string(),
        challenge: STANDARD.encode(sha256(&state)),
        state,
        seed: choosing.seed.text(),
        qr: choosing.seed.qr_code(context.services.public_name(), &user.user_name).unwrap_or_default(),
        password_chars_min: CHARS_MIN,
        problem,
        // Browsers refuse passkeys on pages whose certificate they do not trust.
        is_open: !problem.is_empty() || !context.services.is_trusted(),
        offers_password: context.cluster.state().is_local_user(user),
    };
    let status = if problem.is_empty() { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY };
    Ok(render(status, "Create your account", &page))
}
