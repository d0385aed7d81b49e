//! A signed-in user changes their password. `recovery` shares the form and the change.
//!
//! **Invariant:** a cookie alone changes no password: it takes the current one and a new one-time password.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use selvedge_broker_context::Problem;
use selvedge_broker_context::change::By;
use selvedge_broker_context::route::Source;
use selvedge_domain::command::ChangePassword;
use selvedge_domain::rows::{Account, User};
use selvedge_domain::{Asker, Body};
use serde::Deserialize;

use super::password::{CHARS_MIN, Stored, weakness};
use super::sign_in::{Refusal, reauthenticate};
use super::{Entered, local_user};
use crate::login::account::{PATH, SignedIn, failed, signed_out};
use crate::login::page::render;
use crate::{AccountWarning, IdentityContext};

#[derive(Template)]
#[template(path = "password.html")]
pub(super) struct Page<'a> {
    pub user_name: &'a str,
    /// Set for a forgotten password.
    pub link: Option<&'a str>,
    pub problem: &'a str,
}

impl Page<'_> {
    pub fn response(&self) -> Response {
        let status = if self.problem.is_empty() { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY };
        let mut response = render(status, "Change your password", self);
        // With `no-referrer`, forms would have the origin `null`.
        response.headers_mut().insert(header::REFERRER_POLICY, HeaderValue::from_static("strict-origin"));
        response
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::login) struct PasswordForm {
    /// The current password, or else the mailed link.
    password: String,
    pub(super) link: String,
    new: String,
    repeated: String,
    pub(super) code: String,
}

impl PasswordForm {
    /// What is wrong with the new password. Checked first, so that a typo does not use up the code.
    pub(super) fn problem(&self, user: &User) -> Option<String> {
        if self.new != self.repeated {
            return Some("The two new passwords differ.".to_owned());
        }
        weakness(&self.new, &user.user_name)
    }
}

pub(in crate::login) async fn show(own: SignedIn) -> Result<Response, Response> {
    if !own.state.local_user(local_user(&own.user)).is_ok_and(|(_, account)| account.has_password) {
        return Err(failed(no_password()));
    }
    Ok(Page { user_name: &own.user.user_name, link: None, problem: "" }.response())
}

pub(in crate::login) async fn submit(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    Form(form): Form<PasswordForm>,
) -> Result<Response, Response> {
    let again = |problem: &str| Page { user_name: &own.user.user_name, link: None, problem }.response();
    if let Some(problem) = form.problem(&own.user) {
        return Ok(again(&problem));
    }
    let entered = Entered { password: form.password.clone(), code: form.code.clone(), ..Entered::default() };
    match reauthenticate(&context, &own, &entered).await {
        Ok(()) => commit(context, own.user, own.source, form, None).await.map_err(failed),
        Err(Refusal::Denied(why)) => Ok(again(&format!("Nothing was changed: {why}."))),
        Err(Refusal::Broker(problem)) => Err(failed(problem)),
    }
}

/// Stores the new password of a user who has proved who they are, and tells them by mail.
pub(super) async fn commit(
    context: Arc<IdentityContext>,
    user: User,
    Source(source): Source,
    form: PasswordForm,
    recovered_by: Option<String>,
) -> Result<Response, Problem> {
    let seed = Stored::of(&context, user.id())?.ok_or_else(no_password)?.seed;
    let password = Stored::new(&context, &form.new, seed).await?.seal(&context, user.id())?;
    // The change must get its audit record and its mail even if the browser disconnects.
    let task = selvedge_proto::spawn(async move {
        let action = if recovered_by.is_some() { "password.recover" } else { "password.change" };
        let before = context.cluster.state();
        let body = Body::ChangePassword(ChangePassword { user: local_user(&user), password, recovered_by });
        let result = context.propose_checked(Asker::BROKER, body, None).await;
        let actor = format!("user/{}", user.id());
        let by = By { actor: &actor, name: &user.user_name, source: &source.to_string() };
        context.record(by, action, &actor, &before, &result).await;
        result?;
        context.services.mail(AccountWarning {
            invited_as: before.by_id::<Account>(user.id()).map_or_else(String::new, |it| it.invited_as),
            title: "Your password was changed".to_owned(),
            lines: vec![
                format!("The password of the account {} was changed.", user.user_name),
                format!("The request came from {}.", source.ip().to_canonical()),
                "If this was not you, ask your administrator to reset your account now.".to_owned(),
            ],
            account_url: format!("{}{PATH}", context.public_url),
            user,
        });
        Ok(signed_out("Your password is changed, and you are signed out everywhere"))
    });
    task.await.map_err(|error| Problem::internal(&error))?
}

fn no_password() -> Problem {
    Problem::conflict("your account has no password")
}
