//! The account page: a user's applications, devices, sign-ins and passkeys. It shares the console's sign-in.
//!
//! **Invariant:** it shows and changes only what belongs to the user, whatever their role, and only from current state.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Form, FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_domain::rows::{AdminRole, Device, Login, PortalGroup, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Credential, Id, State as Applied};
use selvedge_proto::places::prefix;
use serde::Deserialize;

use super::applications::Applications;
use super::browser::{Stop, console_request};
use super::console_cookie::{COOKIE, with_cookie};
use super::local::own_passkeys::{self, Passkeys};
use super::local::{passkey_change, password_change};
use super::page::{Link, problem, render};
use super::phones::list::Phones;
use super::sealed::to_text;
use super::terminal::end_login;
use super::{Request, cookie};
use crate::{IdentityContext, Route};

pub(super) const PATH: &str = "/account";

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route(PATH, get(show)),
        route("/account/sign-in", get(sign_in_again)),
        route("/account/sign-out", post(sign_out)),
        route("/account/passkeys", post(own_passkeys::add)),
        route("/account/passkeys/remove", post(own_passkeys::remove)),
        route("/account/passkeys/confirm", post(passkey_change::confirm)),
        route("/account/password", get(password_change::show).post(password_change::submit)),
    ]
}

/// The user whose sign-in the browser has. Anybody else is sent to sign in.
pub(super) struct SignedIn {
    pub state: Arc<Applied>,
    pub user: User,
    pub login: Login,
    pub credential: Credential,
    pub source: Source,
}

impl FromRequestParts<Arc<IdentityContext>> for SignedIn {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, context: &Arc<IdentityContext>) -> Result<Self, Response> {
        // Applications behind a portal are often on the same site, so `SameSite` is not enough.
        if !parts.method.is_safe() && !is_own_form(&parts.headers, &context.public_url) {
            return Err(failed(Problem::forbidden("this request came from another site")));
        }
        let source = parts.extensions.get::<Source>().copied();
        let source = source.ok_or_else(|| failed(Problem::unauthenticated("the caller's address is unknown")))?;
        take(context, Who::Logouts(prefix(source.0.ip()))).map_err(failed)?;
        let stranger = || sign_in(context, source, "/login").into_response();
        let credential = Credential::new(cookie(&parts.headers, COOKIE).ok_or_else(stranger)?);
        let state = context.newest().await.map_err(failed)?;
        let login = state.find::<Login>(IndexKey::secret(&credential.sha256())).ok_or_else(stranger)?;
        let user = state.user_in(&login).ok_or_else(stranger)?;
        take(context, Who::Interactive(login.id())).map_err(failed)?;
        Ok(Self { state, user, login, credential, source })
    }
}

/// Says why a request failed, and leads back to the account page.
pub(super) fn failed(why: Problem) -> Response {
    let status = StatusCode::from_u16(why.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    problem(status, "Request failed", &why.detail, &[Link { label: "Back to your account", url: PATH.to_owned() }])
}

#[derive(Template)]
#[template(source = r#"<a class="button" href="/account">Sign in again</a>"#, ext = "html")]
struct SignedOut;

/// A page instead of a redirect, after which an identity provider would sign the user straight back in.
pub(super) fn signed_out(heading: &str) -> Response {
    with_cookie(render(StatusCode::OK, heading, &SignedOut), "")
}

#[derive(Template)]
#[template(path = "account.html")]
struct Page {
    user_name: String,
    has_role: bool,
    applications: Applications,
    devices: Vec<Item>,
    phones: Phones,
    logins: Vec<Item>,
    passkeys: Option<Passkeys>,
}

struct Item {
    id: Id,
    name: String,
    detail: String,
}

async fn show(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    headers: HeaderMap,
) -> Result<Response, Stop> {
    let applications = Applications::of(&context, Some(own.login.clone()), own.source, &headers).await?;
    let SignedIn { state, user, login, .. } = &own;
    let now_ms = context.cluster.now_ms();
    let device = |row: Device| Item { id: row.id(), detail: about(state, &row, now_ms), name: row.name };
    let item = |row: Login| Item {
        id: row.id(),
        name: place(&own, &row),
        detail: format!("Signed in {}", ago(row.login_ms, now_ms)),
    };
    let page = Page {
        user_name: user.user_name.clone(),
        has_role: state.roles_in(login, user).any(|role| role != AdminRole::Unspecified),
        applications,
        devices: state.devices_of(user.id()).filter(|row| !row.revoked && row.phone.is_none()).map(device).collect(),
        phones: Phones::of(&context, &own),
        logins: state
            .logins_of(user.id())
            .into_iter()
            .rev()
            .filter(|row| state.user_in(row).is_some())
            .map(item)
            .collect(),
        passkeys: Passkeys::of(&context, &own)?,
    };
    let mut response = render(StatusCode::OK, "Your account", &page);
    // With `no-referrer`, forms would have the origin `null`.
    response.headers_mut().insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    Ok(response)
}

async fn sign_in_again(
    State(context): State<Arc<IdentityContext>>,
    Extension(source): Extension<Source>,
) -> Result<Redirect, Stop> {
    sign_in(&context, source, "/login/local")
}

#[derive(Deserialize)]
struct Chosen {
    login: Id,
}

async fn sign_out(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    Form(chosen): Form<Chosen>,
) -> Result<Response, Response> {
    let SignedIn { state, user, login, source, .. } = own;
    if let Some(ended) = state.by_id::<Login>(chosen.login).filter(|row| row.user == user.id) {
        // The change must get its audit record even if the browser disconnects.
        let task = selvedge_proto::spawn(async move { end_login(&context, &state, &ended, Some(source)).await });
        task.await.map_err(|error| failed(Problem::internal(&error)))?.map_err(failed)?;
    }
    Ok(if chosen.login == login.id() { signed_out("You are signed out") } else { Redirect::to(PATH).into_response() })
}

fn sign_in(context: &IdentityContext, Source(source): Source, path: &str) -> Result<Redirect, Stop> {
    let request = Request { page: PATH.to_owned(), ..console_request(context, source.ip()) };
    Ok(Redirect::to(&format!("{}{path}?request={}", context.public_url, to_text(context, &request)?)))
}

fn is_own_form(headers: &HeaderMap, public_url: &str) -> bool {
    match headers.get("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => headers.get(header::ORIGIN).is_some_and(|origin| origin == public_url.trim_end_matches(":443")),
    }
}

/// The details by which users recognise a device.
pub(super) fn about(state: &Applied, device: &Device, now_ms: u64) -> String {
    let details = state.device_details(device.id());
    let last_seen = details.last_seen_ms.map(|at_ms| match selvedge_domain::device::is_recent(at_ms, now_ms) {
        true => "Seen within the last hour".to_owned(),
        false => format!("Last seen {}", ago(at_ms, now_ms)),
    });
    let parts = [
        details.system,
        details.client_version.map(|version| format!("Client {version}")),
        details.serial.map(|serial| format!("Serial number {serial}")),
        Some(format!("Enrolled {}", ago(device.enrolled_ms, now_ms))),
        last_seen,
        device.disabled.then(|| "Disabled by an administrator".to_owned()),
        device.unapproved.then(|| "No access until an administrator approves it".to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" · ")
}

/// Where a sign-in is used.
fn place(own: &SignedIn, login: &Login) -> String {
    let device = login.device.and_then(|id| own.state.by_id::<Device>(id));
    let portal = login.browser.as_ref().and_then(|browser| own.state.by_id::<PortalGroup>(browser.group));
    match (device, portal) {
        (Some(device), _) if device.phone.is_some() => format!("WireGuard on {}", device.name),
        (Some(device), _) => format!("Client on {}", device.name),
        (None, Some(group)) if group.spec.hostname.is_empty() => "A web application".to_owned(),
        (None, Some(group)) => format!("Web applications at {}", group.spec.hostname),
        _ if login.id == own.login.id => "This page".to_owned(),
        _ => "Account page, console or CLI".to_owned(),
    }
}

fn ago(at_ms: u64, now_ms: u64) -> String {
    match now_ms.saturating_sub(at_ms) / 60_000 {
        0..2 => "just now".to_owned(),
        minutes @ 2..120 => format!("{minutes} minutes ago"),
        minutes @ 120..2_880 => format!("{} hours ago", minutes / 60),
        minutes => format!("{} days ago", minutes / 1_440),
    }
}
