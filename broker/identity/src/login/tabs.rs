//! One login for all the tabs of a browser that sign in at a portal together. A login for each would end those that the
//! user has on other devices.
//!
//! **Invariant:** a login's code goes only to requests with the same key, attempt and demands, and only in the browser
//! that got it first, or after the same user has signed in again.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::sha256;
use selvedge_domain::command::AskLoginCode;
use selvedge_domain::limits::LOGIN_CODE_MS;
use selvedge_domain::rows::{Directory, Login, LoginCode};
use selvedge_domain::{Asker, Body, Id};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::browser::Asked;
use super::cookies::{self, cookie};
use super::sealed::{Step, from_text, open, seal, to_text};
use super::{LOGIN_MS, Request, Verified, portal};
use crate::IdentityContext;

/// Has the login that this browser got last.
const COOKIE: &str = "__Host-selvedge-finished";
/// How long the first tab has to commit its login before the others make their own, and how often they look for it.
const COMMIT_MS: u64 = 5_000;
const COMMIT_POLL: Duration = Duration::from_millis(20);

/// What a portal needs of a login.
#[derive(Serialize, Deserialize)]
pub(super) struct Finished {
    pub(super) login: Id,
    pub(super) code: String,
    /// The [`round`] that it was made for.
    round: String,
}

impl Step for Finished {
    const NAME: &'static str = "finished";
}

/// The code with which the first tab is about to make its login.
#[derive(Serialize, Deserialize)]
struct Claim(String);

impl Step for Claim {
    const NAME: &'static str = "claim";
}

impl Finished {
    pub(super) fn new(request: &Request, login: Id, code: String) -> Self {
        Self { login, code, round: round(request) }
    }

    /// Lets the browser's other tabs go on without signing in.
    pub(super) fn keep(&self, context: &IdentityContext, response: Response) -> Result<Response, Problem> {
        Ok(cookies::set(response, COOKIE, &to_text(context, self)?, LOGIN_MS))
    }
}

/// The login that another tab has made for the same user. `None` if this tab has to make it, with `code`.
pub(super) async fn join(context: &IdentityContext, verified: &Verified, code: &str) -> Option<Finished> {
    let who = json!([round(&verified.request), verified.directory, verified.subject, verified.local]);
    let code_sha256 = sha256(&format!("tabs {who}"));
    let ask = AskLoginCode { code_sha256: code_sha256.to_vec(), request: seal(context, &Claim(code.to_owned())).ok()? };
    context.propose_checked(Asker::BROKER, Body::AskLoginCode(ask), None).await.err()?;
    let row = context.newest().await.ok()?.row::<LoginCode>(&code_sha256)?;
    let Claim(code) = open(context, &row.request)?;
    let left_ms = (row.expires_ms + COMMIT_MS).saturating_sub(context.cluster.now_ms() + LOGIN_CODE_MS);
    let committed = async {
        loop {
            if let Some(login) = login_with(context, verified, &code) {
                return login;
            }
            tokio::time::sleep(COMMIT_POLL).await;
        }
    };
    let login = tokio::time::timeout(Duration::from_millis(left_ms), committed).await.ok()?;
    Some(Finished::new(&verified.request, login, code))
}

fn login_with(context: &IdentityContext, verified: &Verified, code: &str) -> Option<Id> {
    let state = context.cluster.state();
    let user = verified.user(&state, &state.by_id::<Directory>(verified.directory)?).ok()??;
    let has_code = |login: &Login| login.browser.as_ref().is_some_and(|own| own.code_sha256 == sha256(code));
    let login = state.logins_of(user.id()).into_iter().find(has_code)?;
    (context.cluster.now_ms() < login.expires_ms).then(|| login.id())
}

/// Sends the browser back to its portal if another of its tabs has signed in for this request.
pub(super) fn resume(context: &IdentityContext, headers: &HeaderMap, request: &Request) -> Option<Response> {
    let finished: Finished = from_text(context, cookie(headers, COOKIE)?)?;
    let login = context.cluster.state().by_id::<Login>(finished.login)?;
    let is_for_it = finished.round == round(request) && context.cluster.now_ms() < login.expires_ms;
    portal::hand_over(context, request.portal.as_ref().filter(|_| is_for_it)?, &finished)
}

/// Returns true if a sign-in form should load `tabs.js`, which continues once another tab has signed in.
pub(super) fn is_watched(request: &Request) -> bool {
    request.portal.is_some()
}

#[derive(Deserialize)]
pub(super) struct Watched {
    request: String,
}

/// Tells the [`watcher`] whether to go on (204), to ask again (202), or to give up.
pub(super) async fn status(
    State(context): State<Arc<IdentityContext>>,
    headers: HeaderMap,
    asked: Asked<Watched>,
) -> StatusCode {
    match asked.ok().and_then(|Query(asked)| from_text::<Request>(&context, &asked.request)) {
        Some(request) if resume(&context, &headers, &request).is_some() => StatusCode::NO_CONTENT,
        Some(_) => StatusCode::ACCEPTED,
        None => StatusCode::GONE,
    }
}

/// What the requests of tabs that sign in together have in common.
fn round(request: &Request) -> String {
    let portal = request.portal.as_ref().map(|portal| (portal.group, &portal.key, &portal.attempt));
    hex::encode(sha256(&json!([portal, request.anew, request.step_up]).to_string()))
}
