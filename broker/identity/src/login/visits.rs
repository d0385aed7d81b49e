//! The cookies that tie logins to the browser in which they began, while its user is at an identity provider.
//!
//! **Invariant:** each visit has a cookie of its own, so tabs do not overwrite each other's. The oldest ones are deleted
//! when they get too many.

use std::cmp::Reverse;
use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::sha256;
use selvedge_domain::Id;
use serde::{Deserialize, Serialize};

use super::cookies;
use super::portal::ForPortal;
use super::sealed::{Step, from_short_text, to_short_text};
use super::{LOGIN_MS, Purpose, Request, Strength, Visit};
use crate::IdentityContext;

/// The start of the name of each visit's cookie.
const COOKIE_PREFIX: &str = "__Host-selvedge-login-";
/// How long a browser keeps a visit. After [`LOGIN_MS`], that only tells where to begin again.
const KEPT_MS: u64 = 12 * 3_600_000;
/// Bytes of all visits of a browser: about 25 of them. The other half of a request's headers is for tabs that begin at the
/// same instant, and do not see each other.
const BYTES_MAX: usize = 16 * 1024;

/// A visit in few bytes: without the names of its fields, and with one seed for its three secrets.
#[derive(Serialize, Deserialize)]
struct Packed(String, Id, String, Option<String>, u64, PackedRequest);

#[derive(Serialize, Deserialize)]
struct PackedRequest(
    Purpose,
    (String, Option<u16>, Option<String>, String),
    IpAddr,
    [u8; 3],
    String,
    Option<(Id, String, String, String)>,
    Strength,
    Vec<String>,
    u64,
);

impl Step for Packed {
    const NAME: &'static str = "packed visit";
}

impl Visit {
    /// `seed` must be random and secret.
    pub(super) fn new(
        seed: String,
        request: Request,
        directory: Id,
        redirect_uri: String,
        hint: Option<String>,
        at_ms: u64,
    ) -> Self {
        let [state, nonce, verifier] =
            ["state", "nonce", "verifier"].map(|name| URL_SAFE_NO_PAD.encode(sha256(&format!("{name} {seed}"))));
        Self { request, directory, seed, state, nonce, verifier, redirect_uri, hint, at_ms }
    }

    pub(super) fn has_expired(&self, context: &IdentityContext) -> bool {
        context.cluster.now_ms() >= self.at_ms + LOGIN_MS
    }
}

/// Gives the browser a visit.
pub(super) fn keep(
    context: &IdentityContext,
    response: Response,
    visit: &Visit,
    is_saml: bool,
) -> Result<Response, Problem> {
    // SAML providers send the browser back with a form, for which browsers keep other cookies to themselves.
    let same_site = if is_saml { "None" } else { "Lax" };
    let name = format!("{COOKIE_PREFIX}{}", hex::encode(&sha256(&visit.state)[..4]));
    Ok(cookies::set_for(response, &name, &to_short_text(context, &pack(visit))?, KEPT_MS, same_site))
}

/// The visits that began in this browser, newest first. They may have expired.
pub(super) fn all(context: &IdentityContext, headers: &HeaderMap) -> Vec<Visit> {
    in_cookies(context, headers).into_iter().filter_map(|kept| kept.visit).collect()
}

/// Deletes a visit from the browser. After an error page it stays, so that reloading still leads to the right place.
pub(super) fn end(context: &IdentityContext, headers: &HeaderMap, visit: &Visit, response: Response) -> Response {
    if response.status().is_client_error() || response.status().is_server_error() {
        return response;
    }
    let is_it = |kept: &Kept<'_>| kept.visit.as_ref().is_some_and(|own| own.state == visit.state);
    let own = in_cookies(context, headers).into_iter().filter(is_it);
    own.fold(response, |response, kept| cookies::delete(response, kept.name))
}

/// Deletes the oldest visits from a browser that has too many.
pub(super) fn tidy(context: &IdentityContext, headers: &HeaderMap, mut response: Response) -> Response {
    let mut bytes = 0;
    for kept in in_cookies(context, headers) {
        bytes += kept.bytes;
        if bytes > BYTES_MAX {
            response = cookies::delete(response, kept.name);
        }
    }
    response
}

struct Kept<'a> {
    name: &'a str,
    bytes: usize,
    /// `None` if the cookie cannot be opened.
    visit: Option<Visit>,
}

/// Newest first.
fn in_cookies<'a>(context: &IdentityContext, headers: &'a HeaderMap) -> Vec<Kept<'a>> {
    let open = |text: &str| from_short_text(context, text).map(unpack);
    let own = cookies::all(headers).filter(|(name, _)| name.starts_with(COOKIE_PREFIX));
    let mut all: Vec<_> =
        own.map(|(name, text)| Kept { name, bytes: name.len() + text.len(), visit: open(text) }).collect();
    all.sort_by_key(|kept| Reverse(kept.visit.as_ref().map(|visit| visit.at_ms)));
    all
}

fn pack(visit: &Visit) -> Packed {
    let Request {
        purpose,
        challenge,
        port,
        code_sha256,
        machine,
        source,
        anew,
        is_new,
        console,
        page,
        portal,
        step_up,
        refused_scopes,
        at_ms,
    } = visit.request.clone();
    let terminal = (challenge, port, code_sha256, machine);
    let flags = [anew, is_new, console].map(u8::from);
    let portal = portal.map(|ForPortal { group, key, next, attempt }| (group, key, next, attempt));
    let request = PackedRequest(purpose, terminal, source, flags, page, portal, step_up, refused_scopes, at_ms);
    Packed(visit.seed.clone(), visit.directory, visit.redirect_uri.clone(), visit.hint.clone(), visit.at_ms, request)
}

fn unpack(Packed(seed, directory, redirect_uri, hint, visit_ms, request): Packed) -> Visit {
    let PackedRequest(purpose, terminal, source, flags, page, portal, step_up, refused_scopes, at_ms) = request;
    let (challenge, port, code_sha256, machine) = terminal;
    let [anew, is_new, console] = flags.map(|flag| flag == 1);
    let request = Request {
        purpose,
        challenge,
        port,
        code_sha256,
        machine,
        source,
        anew,
        is_new,
        console,
        page,
        portal: portal.map(|(group, key, next, attempt)| ForPortal { group, key, next, attempt }),
        step_up,
        refused_scopes,
        at_ms,
    };
    Visit::new(seed, request, directory, redirect_uri, hint, visit_ms)
}
