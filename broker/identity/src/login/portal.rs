//! Logins at portals: the browser comes from a start page with its public key, and goes back there with a code.
//!
//! **Invariant:** the login is useless without both. Whoever sends somebody a link with a key of their own never sees the
//! code, and whoever finds the code in a browser's history does not have the key.
//! **Invariant:** in a group without a start page, the code goes to an application's origin, whose scripts could capture it.
//! Such a code begins with `HOSTNAME@`, and edges accept it for no other host name.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::{new_secret, sha256};
use selvedge_broker_context::route::Source;
use selvedge_domain::Id;
use selvedge_domain::command::LogInOn;
use selvedge_domain::rows::{Browser, PortalGroup};
use selvedge_domain::state::IndexKey;
use serde::{Deserialize, Serialize};

use super::browser::{Asked, Stop};
use super::restart::outdated;
use super::sealed::to_text;
use super::tabs::{self, Finished};
use super::terminal::{log_in, no_randomness};
use super::{Purpose, Request, Strength, Verified};
use crate::IdentityContext;

/// Most bytes that are handed back: they have to fit in a cookie with the rest of the visit.
const NEXT_BYTES_MAX: usize = 1_900;

/// What a portal asked for.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ForPortal {
    pub(super) group: Id,
    /// The browser's public key, in base64.
    pub(super) key: String,
    /// This and the next are handed back to the portal.
    pub(super) next: String,
    pub(super) attempt: String,
}

impl ForPortal {
    /// The application's host name and the attempt's ID, if the browser signs in for one application.
    fn for_application(&self) -> Option<(&str, &str)> {
        self.attempt.split_once('@')
    }
}

#[derive(Deserialize)]
pub(super) struct Begin {
    group: String,
    key: String,
    #[serde(default)]
    next: String,
    #[serde(default)]
    attempt: String,
    #[serde(default)]
    anew: bool,
    /// What the login must have, separated by spaces.
    #[serde(default)]
    methods: String,
    #[serde(default)]
    levels: String,
}

/// A portal has sent a browser here to sign in.
pub(super) async fn begin(
    State(context): State<Arc<IdentityContext>>,
    Extension(Source(source)): Extension<Source>,
    asked: Asked<Begin>,
) -> Response {
    let Ok(Query(Begin { group, key, next, attempt, anew, methods, levels })) = asked else { return outdated() };
    let [methods, levels] = [methods, levels].map(|all| all.split(' ').map(str::to_owned).collect());
    let is_valid =
        next.len() + attempt.len() <= NEXT_BYTES_MAX && URL_SAFE_NO_PAD.decode(&key).is_ok_and(|key| key.len() == 32);
    let group = group.parse().ok().and_then(|id| context.cluster.state().by_id::<PortalGroup>(id));
    let Some(group) = group.filter(|_| is_valid) else { return outdated() };
    let request = Request {
        purpose: Purpose::Client,
        challenge: String::new(),
        port: None,
        code_sha256: None,
        machine: String::new(),
        source: source.ip().to_canonical(),
        anew,
        is_new: false,
        console: false,
        page: String::new(),
        portal: Some(ForPortal { group: group.id(), key, next, attempt }),
        step_up: Strength::new(methods, levels),
        refused_scopes: Vec::new(),
        at_ms: context.cluster.now_ms(),
    };
    match to_text(&context, &request) {
        Ok(text) => Redirect::to(&format!("/login?request={text}")).into_response(),
        Err(problem) => Stop::from(problem).into_response(),
    }
}

/// Logs the user in, and sends the browser back to the start page of the group.
pub(super) async fn finish(context: &IdentityContext, verified: Verified, asked: ForPortal) -> Result<Response, Stop> {
    let scope = asked.for_application().map_or_else(String::new, |(hostname, _)| format!("{hostname}@"));
    let code = new_secret(&scope).ok_or_else(no_randomness)?;
    let finished = match tabs::join(context, &verified, &code).await {
        Some(finished) => finished,
        None => {
            let key = URL_SAFE_NO_PAD.decode(&asked.key).unwrap_or_default();
            let browser = Browser { group: asked.group, key, code_sha256: sha256(&code).to_vec() };
            let request = verified.request.clone();
            let login = log_in(context, verified, LogInOn::Portal(browser)).await;
            let login = login.map_err(|problem| match problem.status {
                403 => Stop::new(StatusCode::FORBIDDEN, "You cannot sign in here", problem.detail),
                _ => problem.into(),
            })?;
            Finished::new(&request, login.id(), code)
        }
    };
    Ok(finished.keep(context, hand_over(context, &asked, &finished).unwrap_or_else(outdated))?)
}

/// Sends the browser back to the start page with a login. `None` if the group has been deleted.
pub(super) fn hand_over(context: &IdentityContext, asked: &ForPortal, finished: &Finished) -> Option<Response> {
    Some(Redirect::to(&return_url(context, asked, Some(finished))?).into_response())
}

/// Where the portal waits for the browser. Without a login, it goes on to the page that was asked for, which begins again.
pub(super) fn return_url(context: &IdentityContext, asked: &ForPortal, finished: Option<&Finished>) -> Option<String> {
    let state = context.cluster.state();
    let PortalGroup { spec, .. } = state.by_id(asked.group)?;
    let (origin, attempt) = match (spec.start_page(), asked.for_application()) {
        (Some(origin), None) => (origin, asked.attempt.as_str()),
        (None, Some((hostname, attempt))) => {
            (spec.origin(&state.web_application_at(asked.group, hostname)?.spec.hostname), attempt)
        }
        _ => return None,
    };
    let mut query = form_urlencoded::Serializer::new(String::new());
    if let Some(Finished { login, code, .. }) = finished {
        query.extend_pairs([("login", &login.to_string()), ("code", code)]).append_pair("attempt", attempt);
    }
    let query = query.append_pair("next", &asked.next).finish();
    Some(format!("{origin}/.selvedge/signed-in?{query}"))
}

#[derive(Deserialize)]
pub(super) struct Group {
    group: String,
}

/// The keys with which the portals of a group sign identity headers.
pub(super) async fn keys(
    State(context): State<Arc<IdentityContext>>,
    asked: Asked<Group>,
) -> Result<Response, Problem> {
    let Query(asked) = asked.map_err(|_| Problem::invalid("`group` must be the name of a portal group"))?;
    let state = context.cluster.state();
    let group = state.find::<PortalGroup>(IndexKey::name(&asked.group));
    let portals = state.portals_of(group.ok_or_else(|| Problem::not_found("portal group not found"))?.id());
    let keys = portals.iter().map(|portal| &portal.signing_key[..]).filter(|key| !key.is_empty());
    Ok(([(header::CACHE_CONTROL, "max-age=60")], Json(selvedge_proto::jwks::set(keys))).into_response())
}
