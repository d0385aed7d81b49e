//! The passkeys on the account page. A change takes effect only after `passkey_change` has confirmed it.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, State};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::sha256;
use selvedge_domain::Id;
use selvedge_domain::command::PasskeyChange;
use selvedge_domain::limits::PASSKEYS_MAX;
use selvedge_domain::rows::Passkey;
use serde::{Deserialize, Serialize};

use super::local_user;
use super::passkey::{Answer, Expected};
use super::passkey_change::begin;
use crate::IdentityContext;
use crate::login::account::{SignedIn, failed};
use crate::login::sealed::{Step, from_text, to_text};

/// Ties a challenge to a sign-in.
#[derive(Serialize, Deserialize)]
struct Registration(Id);

impl Step for Registration {
    const NAME: &'static str = "passkey registration";
}

#[derive(Template)]
#[template(path = "passkeys.html")]
pub(in crate::login) struct Passkeys {
    /// Names and public keys.
    keys: Vec<(String, String)>,
    has_password: bool,
    is_fresh: bool,
    is_full: bool,
    can_remove: bool,
    state: String,
    challenge: String,
    handle: String,
    user_name: String,
    known_ids: String,
}

impl Passkeys {
    /// `None` if the user has no local account.
    pub(in crate::login) fn of(context: &IdentityContext, own: &SignedIn) -> Result<Option<Self>, Problem> {
        let Ok((user, account)) = own.state.local_user(local_user(&own.user)) else { return Ok(None) };
        let state = to_text(context, &Registration(own.login.id()))?;
        let keys = &account.passkeys;
        let is_fresh = own.login.is_fresh_and_local(context.cluster.now_ms());
        Ok(Some(Self {
            keys: keys.iter().map(|key| (key.label().to_owned(), hex::encode(&key.public_key))).collect(),
            has_password: account.has_password,
            is_fresh,
            is_full: keys.len() >= PASSKEYS_MAX,
            can_remove: is_fresh && (account.has_password || keys.len() > 1),
            challenge: STANDARD.encode(sha256(&state)),
            state,
            // An authenticator overwrites a passkey with the same handle, and one without a known ID cannot be excluded.
            handle: match keys.iter().any(|key| key.credential_id.is_empty()) {
                true => format!("{} added", user.id()),
                false => user.id().to_string(),
            },
            user_name: user.user_name,
            known_ids: keys.iter().map(|key| STANDARD.encode(&key.credential_id)).collect::<Vec<_>>().join(" "),
        }))
    }
}

#[derive(Deserialize)]
pub(in crate::login) struct NewPasskey {
    state: String,
    passkey: String,
    name: String,
}

pub(in crate::login) async fn add(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    Form(new): Form<NewPasskey>,
) -> Result<Response, Response> {
    if from_text::<Registration>(&context, &new.state).is_none_or(|Registration(login)| login != own.login.id()) {
        return Err(failed(Problem::forbidden("this form belongs to an earlier sign-in: add the passkey again")));
    }
    let expected = Expected { public_url: &context.public_url, challenge: sha256(&new.state) };
    let passkey = Answer::parse(&new.passkey).and_then(|answer| answer.created(expected));
    let passkey = passkey.map_err(|error| failed(Problem::invalid(error.to_string())))?;
    let change = PasskeyChange::Add(Passkey { name: new.name.trim().to_owned(), ..passkey });
    begin(&context, &own, change).map_err(failed)
}

#[derive(Deserialize)]
pub(in crate::login) struct Chosen {
    key: String,
}

pub(in crate::login) async fn remove(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    Form(chosen): Form<Chosen>,
) -> Result<Response, Response> {
    let key = hex::decode(chosen.key).map_err(|_| failed(Problem::not_found("passkey not found")))?;
    begin(&context, &own, PasskeyChange::Remove(key)).map_err(failed)
}
