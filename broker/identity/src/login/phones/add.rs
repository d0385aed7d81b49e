//! Adds a phone: a fresh sign-in, a form for its name, and then its configuration.
//!
//! **Invariant:** one sign-in adds at most one phone. Its private key is never stored or logged.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Form, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::{new_secret, sha256};
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_cluster::ProposeError;
use selvedge_domain::command::{AskLoginCode, LogInOn, NewPhone};
use selvedge_domain::phone::FRESH_LOGIN_MS;
use selvedge_domain::rows::{Directory, PortalGroup, User, Zone};
use selvedge_domain::{Asker, Body, Id, RejectedCode, State as Applied};
use selvedge_proto::phone::KeyPair;
use selvedge_proto::places::prefix;
use selvedge_types::phone::Configuration;
use serde::{Deserialize, Serialize};

use super::{groups_for, is_enabled, refused, request_for, setup, sign_in};
use crate::IdentityContext;
use crate::login::browser::Stop;
use crate::login::local::check_own_page;
use crate::login::page::{Link, problem, render};
use crate::login::restart::{expired, outdated_with};
use crate::login::sealed::{Step, from_text, seal, to_text};
use crate::login::terminal::{log_in, no_randomness};
use crate::login::{Request, Verified, account};

pub(in crate::login) const PATH: &str = "/phone";
const REFUSED: &str = "You cannot add a phone";
const NOT_ADMITTED: &str = "Phone access is not turned on for any of your groups. Ask your administrator.";

/// A verified user who has yet to name the phone.
#[derive(Serialize, Deserialize)]
struct Pending {
    verified: Verified,
    /// Identifies the sign-in, so that it is used only once.
    nonce: String,
}

impl Step for Pending {
    const NAME: &'static str = "new phone";
}

#[derive(Template)]
#[template(path = "phone_add.html")]
struct Page<'a> {
    /// The sealed [`Pending`].
    state: String,
    groups: Vec<PortalGroup>,
    problem: &'a str,
}

#[derive(Deserialize)]
pub(super) struct Entered {
    state: String,
    name: String,
    group: Id,
    /// In base64. Missing if the browser cannot generate a key.
    public_key: Option<String>,
}

pub(super) async fn begin(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
) -> Result<Response, Stop> {
    if !is_enabled(&context.cluster.state()) {
        let why = "An administrator can turn it on with `selvedge phone enable`. Web applications work without it.";
        let link = Link { label: "Open your applications", url: account::PATH.to_owned() };
        return Ok(problem(StatusCode::NOT_FOUND, "Phone access is turned off", why, &[link]));
    }
    sign_in(&context, &Request { anew: true, ..request_for(&context, source, PATH) })
}

/// Continues after the sign-in, by asking for the phone's name.
pub(in crate::login) fn ask_name(context: &IdentityContext, verified: Verified) -> Result<Response, Stop> {
    if !is_fresh(context, &verified) {
        let why = "Your identity provider reused an earlier sign-in. Sign out there, and try again.";
        return Err(Stop::new(StatusCode::FORBIDDEN, "A fresh sign-in is required", why));
    }
    form(context, &Pending { verified, nonce: new_secret("").ok_or_else(no_randomness)? }, "")
}

pub(super) async fn submit(
    State(context): State<Arc<IdentityContext>>,
    Extension(Source(source)): Extension<Source>,
    headers: HeaderMap,
    Form(entered): Form<Entered>,
) -> Result<Response, Stop> {
    check_own_page(&headers)?;
    take(&context, Who::Enrolments(prefix(source.ip())))?;
    let Some(pending) = from_text::<Pending>(&context, &entered.state) else {
        return Ok(outdated_with(Link { label: "Start again", url: PATH.to_owned() }));
    };
    let request = pending.verified.request.clone();
    if !is_fresh(&context, &pending.verified) {
        return Ok(expired(&context, &request));
    }
    if let Err(error) = selvedge_domain::name::check_device(entered.name.trim()) {
        return form(&context, &pending, &error.to_string());
    }
    // The change must get its audit record even if the browser disconnects.
    let task = selvedge_proto::spawn(async move {
        add(&context, pending, entered)
            .await
            .unwrap_or_else(|problem| refused(REFUSED, problem).page(&context, &request))
    });
    Ok(task.await.map_err(|error| Problem::internal(&error))?)
}

fn is_fresh(context: &IdentityContext, verified: &Verified) -> bool {
    context.cluster.now_ms() < verified.login_ms + FRESH_LOGIN_MS
}

fn form(context: &IdentityContext, pending: &Pending, problem: &str) -> Result<Response, Stop> {
    let state = context.cluster.state();
    let user = user_of(&state, &pending.verified).map_err(|problem| refused(REFUSED, problem))?;
    let groups = groups_for(&state, &user);
    if groups.is_empty() {
        return Err(Stop::new(StatusCode::FORBIDDEN, REFUSED, NOT_ADMITTED));
    }
    let status = if problem.is_empty() { StatusCode::OK } else { StatusCode::UNPROCESSABLE_ENTITY };
    Ok(render(status, "Add a phone", &Page { state: to_text(context, pending)?, groups, problem }))
}

fn user_of(state: &Applied, verified: &Verified) -> Result<User, Problem> {
    let directory = state.by_id::<Directory>(verified.directory);
    let directory = directory.ok_or_else(|| Problem::not_found("your directory has been deleted"))?;
    let user = verified.user(state, &directory)?;
    // A user whom this sign-in would create is in no group.
    user.ok_or_else(|| Problem::forbidden(NOT_ADMITTED))
}

async fn add(context: &IdentityContext, pending: Pending, entered: Entered) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let access = state.phone_access(entered.group).filter(|access| access.enabled);
    let access = access.ok_or_else(|| Problem::forbidden("phone access is turned off"))?;
    if access.public_key.is_empty() {
        return Err(Problem::unavailable("no_key", "the portal group has no WireGuard key yet"));
    }
    let mut generated = None;
    let public_key = match &entered.public_key {
        Some(text) => {
            let key = STANDARD.decode(text).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
            key.ok_or_else(|| Problem::invalid("`public_key` must be 32 bytes in base64"))?
        }
        None => generated.insert(KeyPair::generate().ok_or_else(no_randomness)?).public,
    };
    let user = user_of(&state, &pending.verified)?;
    let configuration = Configuration {
        server_key: STANDARD.encode(&access.public_key),
        endpoint: access.endpoint.clone(),
        networks: state.phone_networks(&context.decider.indexes(&state).policies, &access, &user),
        search: state.rows::<Zone>().filter(|zone| zone.search).map(|zone| zone.name).collect(),
    };
    let name = entered.name.trim();
    let phone = NewPhone {
        name: name.to_owned(),
        group: access.group,
        public_key: public_key.to_vec(),
        server_key: access.public_key,
        networks: configuration.networks.clone(),
    };
    use_once(context, &pending).await?;
    let login = log_in(context, pending.verified, LogInOn::NewPhone(phone)).await?;
    let awaits_approval = context.cluster.state().approval_queue().any(|id| Some(id) == login.device);
    setup::page(name, &configuration, generated.as_ref(), awaits_approval)
}

/// Remembers the sign-in like the code of a login, which lasts until the sign-in is no longer fresh.
async fn use_once(context: &IdentityContext, pending: &Pending) -> Result<(), Problem> {
    const { assert!(FRESH_LOGIN_MS <= selvedge_domain::limits::LOGIN_CODE_MS) };
    let request = seal(context, &pending.verified.request)?;
    let once = AskLoginCode { code_sha256: sha256(&pending.nonce).to_vec(), request };
    match context.propose_checked(Asker::BROKER, Body::AskLoginCode(once), None).await {
        Ok(_) => Ok(()),
        Err(ProposeError::Refused(why)) if why.code == RejectedCode::Conflict => Err(Problem::conflict(
            "This sign-in has already been used, and a configuration is shown only once. If you missed it, remove \
             the phone on your account page and add it again.",
        )),
        Err(error) => Err(error.into()),
    }
}
