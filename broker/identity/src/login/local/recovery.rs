//! Replacing a forgotten password with a mailed link and a one-time password.
//!
//! **Invariant:** the form does not tell which accounts exist, and asking for a link changes nothing about an account.
//! **Invariant:** the link alone is not enough, and guesses of the code count towards the lock-out.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_broker_context::spelling;
use selvedge_domain::command::{AccountUse, LocalUser};
use selvedge_domain::rows::User;
use selvedge_domain::state::IndexKey;
use selvedge_proto::places::prefix;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::password::Stored;
use super::password_change::{Page, PasswordForm, commit};
use super::sign_in::{REFUSAL_DELAY, Refusal, record_use};
use super::{Entered, check_own_page, local_user};
use crate::login::browser::{Asked, Stop};
use crate::login::page::render;
use crate::login::sealed::{Step, from_text, to_text};
use crate::{IdentityContext, RecoveryMail};

const LINK_MS: u64 = 3_600_000;
const WRONG_CODE: &str = "The code is wrong or was already used, or the account is locked. Five failed attempts, here or \
     at sign-in, lock it for at least 15 minutes.";

/// What a link carries. A change of the password raises the user's generation, so it works once.
#[derive(Serialize, Deserialize)]
struct Recovery {
    user: LocalUser,
    address: String,
    /// A restore takes the generation back.
    epoch: u32,
    at_ms: u64,
}

impl Step for Recovery {
    const NAME: &'static str = "password recovery";
}

#[derive(Template)]
#[template(path = "forgot.html")]
struct Forgot {
    is_sent: bool,
}

#[derive(Deserialize)]
pub(super) struct Link {
    code: String,
}

pub(super) fn is_offered(context: &IdentityContext) -> bool {
    context.cluster.state().allows_password_recovery() && context.services.has_mail()
}

pub(super) async fn ask(State(context): State<Arc<IdentityContext>>) -> Result<Response, Stop> {
    check_offered(&context)?;
    Ok(render(StatusCode::OK, "Forgot your password?", &Forgot { is_sent: false }))
}

pub(super) async fn send_link(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    headers: HeaderMap,
    Form(entered): Form<Entered>,
) -> Result<Response, Stop> {
    check_own_page(&headers)?;
    check_offered(&context)?;
    take(&context, Who::Failures(prefix(source.0.ip())))?;
    let not_before = Instant::now() + REFUSAL_DELAY;
    let state = context.newest().await?;
    let find = |name: &str| state.find::<User>(IndexKey::scoped(state.local_directory()?.id(), name));
    if let Some(user) = find(&spelling::known(entered.user.trim(), |name| find(name).is_some()))
        && let Some(address) = state.recovery_address(&user)
        && take(&context, Who::Recoveries(user.id())).is_ok()
    {
        let epoch = state.position().epoch;
        let recovery = Recovery { user: local_user(&user), address, epoch, at_ms: context.cluster.now_ms() };
        let organisation = state.organisation().map_or_else(|| "Selvedge".to_owned(), |it| it.name);
        context.services.mail_recovery(RecoveryMail {
            url: format!("{}/login/recover?code={}", context.public_url, to_text(&context, &recovery)?),
            address: recovery.address,
            title: format!("Choose a new password for {organisation}"),
            lines: vec![
                format!("Somebody at {} asked to replace the password of your account.", source.0.ip().to_canonical()),
                "The link works once, for an hour, and you need your authenticator app.".to_owned(),
                "If this was not you, ignore this message: your password stays the same.".to_owned(),
            ],
        });
        record(&context, &user, source, "password.forgot", "done").await;
    }
    sleep_until(not_before).await;
    Ok(render(StatusCode::OK, "Check your mail", &Forgot { is_sent: true }))
}

/// Opening the link uses nothing up: mail filters open links too.
pub(super) async fn show(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    link: Asked<Link>,
) -> Result<Response, Stop> {
    let link = link.as_ref().map_or("", |Query(link)| link.code.trim());
    let (user, _) = recovered(&context, source, link).await?;
    Ok(Page { user_name: &user.user_name, link: Some(link), problem: "" }.response())
}

pub(super) async fn submit(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    headers: HeaderMap,
    Form(form): Form<PasswordForm>,
) -> Result<Response, Stop> {
    check_own_page(&headers)?;
    let (user, address) = recovered(&context, source, &form.link).await?;
    let again = |problem: &str| Page { user_name: &user.user_name, link: Some(&form.link), problem }.response();
    if let Some(problem) = form.problem(&user) {
        return Ok(again(&problem));
    }
    match check_code(&context, &user, &form.code).await {
        Ok(()) => Ok(commit(context, user, source, form, Some(address)).await?),
        Err(Refusal::Broker(problem)) => Err(problem.into()),
        Err(Refusal::Denied(_)) => {
            record(&context, &user, source, "password.recover", "wrong_code").await;
            Ok(again(WRONG_CODE))
        }
    }
}

fn check_offered(context: &IdentityContext) -> Result<(), Stop> {
    if is_offered(context) {
        return Ok(());
    }
    Err(Stop::new(
        StatusCode::NOT_FOUND,
        "Password recovery is turned off",
        "Ask an administrator to reset your account.",
    ))
}

/// The user and address of a link that is still valid.
async fn recovered(context: &IdentityContext, Source(source): Source, link: &str) -> Result<(User, String), Stop> {
    take(context, Who::Enrolments(prefix(source.ip())))?;
    let state = context.newest().await?;
    let found = from_text::<Recovery>(context, link).and_then(|link| {
        let (user, _) = state.local_user(link.user).ok()?;
        let is_valid = context.cluster.now_ms() < link.at_ms + LINK_MS
            && link.epoch == state.position().epoch
            && state.recovery_address(&user).is_some_and(|address| address == link.address);
        is_valid.then_some((user, link.address))
    });
    let why = "It was used, has expired or is incomplete. Ask for a new one on the sign-in page.";
    found.ok_or_else(|| Stop::new(StatusCode::GONE, "This link is not valid", why))
}

async fn check_code(context: &IdentityContext, user: &User, code: &str) -> Result<(), Refusal> {
    let wrong = || Refusal::Denied("wrong code".to_owned());
    let stored = Stored::of(context, user.id())?.ok_or_else(wrong)?;
    record_use(context, user, AccountUse::Attempt(()), 0).await?;
    let step = stored.seed.step_of(code, context.cluster.now_ms()).ok_or_else(wrong)?;
    record_use(context, user, AccountUse::Password(step), 0).await
}

async fn record(context: &IdentityContext, user: &User, Source(source): Source, action: &str, outcome: &str) {
    let actor = format!("user/{}", user.id());
    let record = AdminChange {
        target: actor.clone(),
        actor,
        actor_name: clipped(&user.user_name),
        action: action.to_owned(),
        outcome: outcome.to_owned(),
        unchanged: true,
        source: source.to_string(),
        ..AdminChange::default()
    };
    context.audit.note_change(record).await;
}
