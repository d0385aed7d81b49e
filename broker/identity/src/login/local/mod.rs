//! The pages of accounts: accepting an invitation, and signing in with a passkey or a password.
//!
//! **Invariant:** to somebody without the credentials, an unknown name, a wrong password, a wrong code and a locked account
//! look the same.

mod attestation;
mod invitation;
mod otp;
pub(super) mod own_passkeys;
mod passkey;
pub(super) mod passkey_change;
mod password;
pub(super) mod password_change;
mod recovery;
mod sign_in;

use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::get;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::bearer::sha256;
use selvedge_domain::State;
use selvedge_domain::command::LocalUser;
use selvedge_domain::rows::{Account, Directory, User};
use serde::Deserialize;

use super::browser::Stop;
use super::{ForPolicies, Purpose, Request, Strength, Verified};
use crate::{IdentityContext, Route};
pub(super) use invitation::after_invitation;
pub use password::HASHERS_MAX;
pub(super) use sign_in::form as sign_in_form;

const SCRIPT: &str = include_str!("passkey.js");

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/login/invitation", get(invitation::show).post(invitation::accept)),
        route("/login/local", get(sign_in::show).post(sign_in::submit)),
        route("/login/forgot", get(recovery::ask).post(recovery::send_link)),
        route("/login/recover", get(recovery::show).post(recovery::submit)),
        route("/login/passkey.js", get(async || ([(header::CONTENT_TYPE, "text/javascript")], SCRIPT))),
    ]
}

/// Returns true if a login should offer accounts. Beside identity providers, an owner's account is only for administration.
pub(super) fn is_offered(state: &State, purpose: Purpose, has_providers: bool) -> bool {
    let has_passkey = |account: Account| !account.is_owner && !account.passkeys.is_empty();
    if has_passkey_directory(state) && state.rows::<Account>().any(has_passkey) {
        return true;
    }
    let Some(directory) = state.local_directory() else { return false };
    if !has_providers {
        return true;
    }
    let (for_owners, for_others) = (purpose == Purpose::Admin, directory.login.is_none());
    (for_owners || for_others)
        && state.rows::<Account>().any(|account| if account.is_owner { for_owners } else { for_others })
}

/// Returns true if a directory other than the local one has no identity provider, so that its users can be invited.
fn has_passkey_directory(state: &State) -> bool {
    state.rows::<Directory>().any(|directory| !directory.is_local && directory.login.is_none())
}

fn directory_of(state: &State, user: &User) -> Option<Directory> {
    state.by_id(user.directory?)
}

/// Either form of a page.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Entered {
    /// What the page was given, sealed. Its hash is the passkey's challenge.
    state: String,
    passkey: String,
    user: String,
    password: String,
    code: String,
}

impl Entered {
    fn expected<'a>(&self, context: &'a IdentityContext) -> passkey::Expected<'a> {
        passkey::Expected { public_url: &context.public_url, challenge: sha256(&self.state) }
    }
}

/// Another site must not sign a browser in as somebody else.
pub(super) fn check_own_page(headers: &HeaderMap) -> Result<(), Stop> {
    if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
        return Err(Stop::new(
            StatusCode::FORBIDDEN,
            "This request came from another site",
            "Open the link directly in your browser.",
        ));
    }
    Ok(())
}

fn local_user(user: &User) -> LocalUser {
    LocalUser { id: user.id(), generation: user.generation }
}

fn verified(context: &IdentityContext, request: Request, user: &User, by_passkey: bool) -> Verified {
    let account = context.cluster.state().by_id::<Account>(user.id());
    let methods = account.map_or(&[][..], |account| account.methods(by_passkey));
    let now_ms = context.cluster.now_ms();
    Verified {
        request,
        directory: user.directory.unwrap_or_default(),
        subject: String::new(),
        local: Some(local_user(user)),
        address: None,
        name: None,
        refresh_token: None,
        claims: ForPolicies::default(),
        login_ms: now_ms,
        lacks_time: false,
        provider_session: None,
        strength: Strength::new(methods.iter().map(|&method| method.to_owned()).collect(), Vec::new()),
        at_ms: now_ms,
    }
}
