//! Confirms the addition or removal of a passkey with a factor that the account already has, and tells the user by mail.
//!
//! **Invariant:** a cookie alone changes no passkey. The challenge is the hash of the sealed change and its sign-in, so a
//! signature confirms nothing else; a one-time password is used up by the request that makes the change.
//! **Invariant:** a confirmation cannot be replayed: a passkey is added once, and any removal ends the sign-in.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use selvedge_broker_audit::chat::without_links;
use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::sha256;
use selvedge_broker_context::change::By;
use selvedge_domain::command::{ChangePasskeys, PasskeyChange};
use selvedge_domain::rows::{Account, Passkey};
use selvedge_domain::{Actor, Asker, Body, Command, Id};
use serde::{Deserialize, Serialize};

use super::sign_in::{Refusal, reauthenticate};
use super::{Entered, local_user};
use crate::login::account::{PATH, SignedIn, failed, signed_out};
use crate::login::page::render;
use crate::login::sealed::{Step, from_text, to_text};
use crate::{AccountWarning, IdentityContext};

/// What the confirmation page carries.
#[derive(Serialize, Deserialize)]
struct Unconfirmed {
    login: Id,
    /// A [`ChangePasskeys`], in base64.
    command: String,
}

impl Step for Unconfirmed {
    const NAME: &'static str = "passkey change";
}

#[derive(Template)]
#[template(path = "passkey_change.html")]
struct Page<'a> {
    change: &'a Change,
    user_name: &'a str,
    state: String,
    challenge: String,
    allowed_ids: String,
    problem: &'a str,
}

/// A change that the log would accept.
struct Change {
    command: ChangePasskeys,
    account: Account,
    is_removal: bool,
    /// The passkey's name.
    label: String,
}

/// The page that asks the user to confirm a change.
pub(super) fn begin(context: &IdentityContext, own: &SignedIn, change: PasskeyChange) -> Result<Response, Problem> {
    Change::new(context, own, change)?.page(context, own, "")
}

pub(in crate::login) async fn confirm(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    Form(entered): Form<Entered>,
) -> Result<Response, Response> {
    // The change must get its audit record and its mail even if the browser disconnects.
    let task = selvedge_proto::spawn(async move { commit(&context, &own, &entered).await });
    task.await.map_err(|error| failed(Problem::internal(&error)))?.map_err(failed)
}

async fn commit(context: &Arc<IdentityContext>, own: &SignedIn, entered: &Entered) -> Result<Response, Problem> {
    let change = unseal(context, own, &entered.state)
        .ok_or_else(|| Problem::forbidden("this form belongs to another sign-in: start again"))?;
    let change = Change::new(context, own, change)?;
    let action = if change.is_removal { "passkey.remove" } else { "passkey.add" };
    let actor = format!("user/{}", own.user.id());
    let source = own.source.0.to_string();
    match reauthenticate(context, own, entered).await {
        Ok(()) => {}
        Err(Refusal::Broker(problem)) => return Err(problem),
        Err(Refusal::Denied(why)) => {
            let record = AdminChange {
                actor: actor.clone(),
                actor_name: clipped(&own.user.user_name),
                action: action.to_owned(),
                target: actor,
                outcome: "forbidden".to_owned(),
                source,
                ..AdminChange::default()
            };
            context.audit.note_change(record).await;
            return change.page(context, own, &format!("Confirmation failed: {why}."));
        }
    }
    let asker = Asker::holder(Actor::login(own.login.id()), own.credential.clone());
    let result = context.propose_checked(asker, Body::ChangePasskeys(change.command.clone()), None).await;
    let by = By { actor: &actor, name: &own.user.user_name, source: &source };
    context.record(by, action, &actor, &own.state, &result).await;
    result?;
    context.services.mail(change.warning(context, own));
    Ok(match change.is_removal {
        true => signed_out("The passkey is removed, and you are signed out everywhere"),
        false => Redirect::to(PATH).into_response(),
    })
}

fn unseal(context: &IdentityContext, own: &SignedIn, state: &str) -> Option<PasskeyChange> {
    let unconfirmed = from_text::<Unconfirmed>(context, state).filter(|it| it.login == own.login.id())?;
    ChangePasskeys::decode(STANDARD.decode(unconfirmed.command).ok()?.as_slice()).ok()?.change
}

impl Change {
    fn new(context: &IdentityContext, own: &SignedIn, change: PasskeyChange) -> Result<Self, Problem> {
        let (_, account) = own.state.local_user(local_user(&own.user))?;
        let passkey = match &change {
            PasskeyChange::Add(new) => Some(new),
            PasskeyChange::Remove(key) => account.passkeys.iter().find(|it| it.public_key == *key),
        };
        let label = passkey.map(Passkey::label).ok_or_else(|| Problem::not_found("passkey not found"))?.to_owned();
        let is_removal = matches!(change, PasskeyChange::Remove(_));
        let command = ChangePasskeys { change: Some(change) };
        let body = Body::ChangePasskeys(command.clone());
        let trial = Command::new(Actor::login(own.login.id()), context.cluster.node(), None, body);
        own.state.check(context.cluster.now_ms(), &trial)?;
        Ok(Self { command, account, is_removal, label })
    }

    fn page(&self, context: &IdentityContext, own: &SignedIn, problem: &str) -> Result<Response, Problem> {
        let command = STANDARD.encode(self.command.encode_to_vec());
        let state = to_text(context, &Unconfirmed { login: own.login.id(), command })?;
        let ids: Vec<String> = self.account.passkeys.iter().map(|key| STANDARD.encode(&key.credential_id)).collect();
        // Keeps the browser from offering the new passkey, unless it would also hide one whose ID is unknown.
        let allowed_ids = if ids.iter().any(String::is_empty) { String::new() } else { ids.join(" ") };
        let challenge = STANDARD.encode(sha256(&state));
        let page = Page { change: self, user_name: &own.user.user_name, state, challenge, allowed_ids, problem };
        let status = if problem.is_empty() { StatusCode::OK } else { StatusCode::FORBIDDEN };
        let mut response = render(status, "Confirm your identity", &page);
        // With `no-referrer`, forms would have the origin `null`.
        response.headers_mut().insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
        Ok(response)
    }

    fn warning(&self, context: &IdentityContext, own: &SignedIn) -> AccountWarning {
        let what = if self.is_removal { "removed from" } else { "added to" };
        let label = without_links(&self.label);
        AccountWarning {
            user: own.user.clone(),
            invited_as: self.account.invited_as.clone(),
            title: format!("A passkey was {what} your account"),
            lines: vec![
                format!("The passkey \"{label}\" was {what} the account {}.", own.user.user_name),
                format!("The request came from {}.", own.source.0.ip().to_canonical()),
                "If this was not you, ask your administrator to reset your account now.".to_owned(),
            ],
            account_url: format!("{}{PATH}", context.public_url),
        }
    }
}
