//! Signs in a phone that already has its configuration.
//!
//! The browser gets a secret in a cookie, and takes its hash through the tunnel to the portal. The portal sends it back
//! with a proof of which phone that tunnel belongs to. The user then signs in as usual.
//!
//! **Invariant:** the sign-in begins and ends only in the browser that has the secret, so the thief of a configuration
//! cannot have its user finish a sign-in that the thief began.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_broker_context::bearer::{new_secret, sha256};
use selvedge_broker_context::route::Source;
use selvedge_broker_core::phones::verify;
use selvedge_domain::Id;
use selvedge_domain::command::LogInOn;
use selvedge_types::phone::SERVER;
use serde::Deserialize;

use super::{refused, request_for, sign_in};
use crate::IdentityContext;
use crate::login::browser::{Asked, Stop};
use crate::login::cookies::{self, cookie};
use crate::login::page::{Link, problem, render};
use crate::login::terminal::{log_in, no_randomness};
use crate::login::{LOGIN_MS, Request, Verified};

pub(in crate::login) const PATH: &str = "/phone/sign-in";
const COOKIE: &str = "__Host-selvedge-phone";
/// Time to choose a directory, and then to sign in there.
const COOKIE_MS: u64 = 2 * LOGIN_MS;
/// Begins the secret if the identity provider must authenticate the user again.
const ANEW_PREFIX: &str = "anew.";

#[derive(Deserialize)]
pub(super) struct Begin {
    proof: Option<String>,
    #[serde(default)]
    anew: bool,
}

#[derive(Template)]
#[template(source = r#"<p>You can close this page and return to your apps.</p>"#, ext = "html")]
struct SignedInPage;

pub(super) async fn begin(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
    headers: HeaderMap,
    asked: Asked<Begin>,
) -> Result<Response, Stop> {
    let Ok(Query(asked)) = asked else { return Ok(outdated()) };
    let Some(proof) = asked.proof else { return to_portal(asked.anew) };
    let Some(secret) = cookie(&headers, COOKIE) else { return Ok(outdated()) };
    let challenge = nonce(secret);
    let device = verify(&context.secrets, &context.cluster.state(), &proof, &challenge, context.cluster.now_ms());
    let Some(device) = device else { return Ok(outdated()) };
    let anew = secret.starts_with(ANEW_PREFIX);
    sign_in(&context, &Request { challenge, machine: device.to_string(), anew, ..request_for(&context, source, PATH) })
}

/// Continues after the sign-in. `decide` checks that the phone is the user's own.
pub(in crate::login) async fn finish(
    context: &IdentityContext,
    headers: &HeaderMap,
    verified: Verified,
) -> Result<Response, Stop> {
    if cookie(headers, COOKIE).is_none_or(|secret| nonce(secret) != verified.request.challenge) {
        return Ok(outdated());
    }
    let Ok(device) = verified.request.machine.parse::<Id>() else { return Ok(outdated()) };
    let login = log_in(context, verified, LogInOn::Device(device)).await;
    login.map_err(|problem| refused("This phone cannot sign in", problem))?;
    Ok(cookies::delete(render(StatusCode::OK, "Your phone is signed in", &SignedInPage), COOKIE))
}

fn to_portal(anew: bool) -> Result<Response, Stop> {
    let secret = new_secret(if anew { ANEW_PREFIX } else { "" }).ok_or_else(no_randomness)?;
    let response = Redirect::to(&format!("http://{SERVER}/prove?nonce={}", nonce(&secret))).into_response();
    // SAML providers send the browser back with a form, which carries no `Lax` cookies.
    Ok(cookies::set_for(response, COOKIE, &secret, COOKIE_MS, "None"))
}

fn nonce(secret: &str) -> String {
    hex::encode(sha256(secret))
}

fn outdated() -> Response {
    let why =
        "The link is too old, or was opened in a different browser. Start again on the phone, with its tunnel on.";
    problem(StatusCode::GONE, "This link has expired", why, &[Link { label: "Start again", url: PATH.to_owned() }])
}
