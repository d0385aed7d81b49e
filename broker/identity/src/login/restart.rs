//! Where a browser goes when its login cannot go on, or when it arrives from an identity provider without one.
//!
//! **Invariant:** browsers are sent only to these pages, to the console, and to the start page of a portal group.
//! **Invariant:** what a provider sends unasked signs nobody in. It only starts a login like any other.

use std::sync::Arc;

use askama::Template;
use axum::extract::rejection::FormRejection;
use axum::extract::{Form, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_domain::Id;
use selvedge_domain::rows::{Directory, PortalGroup};
use serde::Deserialize;

use super::cookies::{self, cookie};
use super::page::{Link, problem, render};
use super::sealed::to_text;
use super::{Request, phones, portal};
use crate::IdentityContext;

/// Says what the browser's last login was for: the ID of a portal group, one of [`USER_PAGES`], or one of the next two.
const LAST: &str = "__Host-selvedge-last";
const CONSOLE: &str = "console";
const TERMINAL: &str = "terminal";
const LAST_MS: u64 = 7 * 24 * 3_600_000;
/// Has the directory whose provider has started a login, for as long as the way through a portal takes.
const DIRECTORY: &str = "__Host-selvedge-directory";
const DIRECTORY_MS: u64 = 30_000;
/// Longest URL that a provider can ask for, once encoded.
const TARGET_BYTES_MAX: usize = 1_024;
/// Most bytes of an error that are read for its page.
const PROBLEM_BYTES_MAX: usize = 8 * 1024;

/// The pages outside the console that a login can be for.
const USER_PAGES: [&str; 3] = [super::account::PATH, phones::add::PATH, phones::renew::PATH];

const EXPIRED: &str = "This link has expired";

/// Notes in the browser what it signs in for.
pub(super) fn remember(response: Response, request: &Request) -> Response {
    let last = match &request.portal {
        Some(portal) => portal.group.to_string(),
        None if USER_PAGES.contains(&request.page.as_str()) => request.page.clone(),
        None if request.console => CONSOLE.to_owned(),
        None => TERMINAL.to_owned(),
    };
    cookies::set(response, LAST, &last, LAST_MS)
}

/// The way on when it is not known what a login was for.
pub(super) fn anywhere() -> Link {
    Link { label: "Start again", url: "/login/again".to_owned() }
}

/// The way to another attempt at the same login.
pub(super) fn retry(context: &IdentityContext, request: &Request) -> Link {
    let again = |url| Link { label: "Sign in again", url };
    match &request.portal {
        Some(asked) => portal::return_url(context, asked, None).map_or_else(anywhere, again),
        None if request.console => again(console_url(context, request)),
        None if request.port.is_none() => Link { label: "Enter a new code", url: "/login/code".to_owned() },
        None => Link { label: "Sign in to something else", url: "/login/choices".to_owned() },
    }
}

/// The same login, for which the provider asks who the user is. It would otherwise send the same user back.
pub(super) fn as_somebody_else(context: &IdentityContext, request: &Request) -> Option<Link> {
    let request = Request { anew: true, at_ms: context.cluster.now_ms(), ..request.clone() };
    let text = to_text(context, &request).ok().filter(|_| request.portal.is_some() || request.console)?;
    Some(Link { label: "Use another account", url: format!("/login?request={text}") })
}

/// The page of the console that a login is for.
pub(super) fn console_url(context: &IdentityContext, request: &Request) -> String {
    format!("{}{}", context.public_url, own_page(&request.page))
}

/// One of [`USER_PAGES`] or a page of the console, whatever is asked for.
pub(super) fn own_page(wanted: &str) -> &str {
    if USER_PAGES.contains(&wanted) { wanted } else { super::console_page(wanted) }
}

/// For a step that belongs to no login of this browser.
pub(super) fn outdated() -> Response {
    outdated_with(anywhere())
}

pub(super) fn outdated_with(link: Link) -> Response {
    let why = "The link is too old, has already been used, or was opened in a different browser.";
    problem(StatusCode::GONE, EXPIRED, why, &[link])
}

/// For a login that has taken too long.
pub(super) fn expired(context: &IdentityContext, request: &Request) -> Response {
    let why = match request.portal.is_some() || request.console {
        true => "Signing in took more than ten minutes.",
        false => "Signing in took more than ten minutes. Run the command in your terminal again.",
    };
    problem(StatusCode::GONE, EXPIRED, why, &[retry(context, request)])
}

/// Like [`expired`], but a portal begins again at once. That asks nothing of a user whom the provider knows by now.
pub(super) fn renewed(context: &IdentityContext, request: &Request) -> Response {
    let url = request.portal.as_ref().and_then(|asked| portal::return_url(context, asked, None));
    url.map_or_else(|| expired(context, request), |url| Redirect::to(&url).into_response())
}

/// Leads to what the browser has last signed in for.
pub(super) async fn again(State(context): State<Arc<IdentityContext>>, headers: HeaderMap) -> Response {
    let last = cookie(&headers, LAST).unwrap_or_default();
    match last.parse().ok().and_then(|id| context.cluster.state().by_id::<PortalGroup>(id)) {
        Some(group) => Redirect::to(&start_page(&group)).into_response(),
        None if USER_PAGES.contains(&last) => Redirect::to(last).into_response(),
        None if last == CONSOLE => Redirect::to("/console").into_response(),
        None => choices_page(&context, last == TERMINAL),
    }
}

#[derive(Template)]
#[template(path = "choices.html")]
struct Choices {
    /// URLs and host names of start pages.
    portals: Vec<(String, String)>,
    was_for_terminal: bool,
}

pub(super) async fn choices(State(context): State<Arc<IdentityContext>>) -> Response {
    choices_page(&context, false)
}

fn choices_page(context: &IdentityContext, was_for_terminal: bool) -> Response {
    let state = context.cluster.state();
    let portals = state
        .rows::<PortalGroup>()
        .filter(|group| !group.spec.hostname.is_empty())
        .map(|group| (start_page(&group), group.spec.hostname))
        .collect();
    render(StatusCode::OK, "Where do you want to sign in?", &Choices { portals, was_for_terminal })
}

/// What a provider says when it starts a login.
///
/// **Source** OpenID Connect Core 1.0, section 4.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Initiated {
    iss: String,
    target_link_uri: String,
}

/// The user has clicked on a tile at their identity provider.
pub(super) async fn start(
    State(context): State<Arc<IdentityContext>>,
    asked: Result<Form<Initiated>, FormRejection>,
) -> Response {
    let Initiated { iss, target_link_uri } = asked.map(|Form(asked)| asked).unwrap_or_default();
    let response = Redirect::to(&destination(&context, &target_link_uri)).into_response();
    let is_it = |row: &Directory| row.login.as_ref().is_some_and(|login| login.issuer == iss);
    let directories: Vec<Directory> = context.cluster.state().rows::<Directory>().filter(is_it).collect();
    match &directories[..] {
        [only] => cookies::set(response, DIRECTORY, &only.id().to_string(), DIRECTORY_MS),
        _ => response,
    }
}

/// The directory whose provider has just started a login.
pub(super) fn initiator(headers: &HeaderMap) -> Option<Id> {
    cookie(headers, DIRECTORY)?.parse().ok()
}

/// Whether `target` is one of a portal's applications is for the portal to tell, and only to those who may use it.
fn destination(context: &IdentityContext, target: &str) -> String {
    if let Some(page) = target.strip_prefix(&context.public_url).filter(|page| page.starts_with("/console")) {
        return super::console_page(page).to_owned();
    }
    let url = reqwest::Url::parse(target).ok();
    let host = url.as_ref().and_then(|url| url.host_str()).unwrap_or_default();
    let state = context.cluster.state();
    let (direct, groups): (Vec<_>, Vec<_>) =
        state.rows::<PortalGroup>().partition(|group| group.spec.hostname.is_empty());
    // A group without a start page does not hide its names.
    if let Some(group) = direct.iter().find(|group| state.web_application_at(group.id(), host).is_some()) {
        return format!("{}{}", group.spec.origin(host), url.as_ref().map_or("/", reqwest::Url::path));
    }
    let is_above = |group: &&PortalGroup| format!(".{host}").ends_with(&format!(".{}", group.spec.hostname));
    let nearest = groups.iter().filter(is_above).max_by_key(|group| group.spec.hostname.len());
    let Some(group) = nearest.or(groups.first().filter(|_| groups.len() == 1)) else {
        return "/login/choices".to_owned();
    };
    through_portal(group, target)
}

/// Leads to `target` if that is one of the user's applications, and to the start page otherwise.
pub(super) fn through_portal(group: &PortalGroup, target: &str) -> String {
    let target: String = form_urlencoded::byte_serialize(target.as_bytes()).collect();
    match target.len() {
        1..=TARGET_BYTES_MAX if !group.spec.hostname.is_empty() => {
            format!("{}.selvedge/open?url={target}", start_page(group))
        }
        _ => start_page(group),
    }
}

/// For a group without one, the account page lists the applications.
fn start_page(group: &PortalGroup) -> String {
    group.spec.start_page().map_or_else(|| super::account::PATH.to_owned(), |origin| format!("{origin}/"))
}

/// Turns an error that was written for programs into a page. Leaves other responses alone.
pub async fn as_page(response: Response, is_console: bool) -> Response {
    let is_page =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let status = response.status();
    if is_page || !(status.is_client_error() || status.is_server_error()) {
        return response;
    }
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, PROBLEM_BYTES_MAX).await.unwrap_or_default();
    let written: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let (heading, why) = match (status, written["detail"].as_str()) {
        (StatusCode::METHOD_NOT_ALLOWED, _) => {
            ("This page cannot be reloaded", "It was the result of submitting a form.")
        }
        (StatusCode::NOT_FOUND, why) => ("Page not found", why.unwrap_or("Check the address.")),
        (_, Some(why)) if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            ("Try again in a few seconds", why)
        }
        (_, why) => ("Request failed", why.unwrap_or("The address or the form is incomplete.")),
    };
    let link = if is_console { Link { label: "Open the console", url: "/console".to_owned() } } else { anywhere() };
    let mut page = problem(status, heading, why, &[link]);
    for name in [header::RETRY_AFTER, header::ALLOW] {
        page.headers_mut().extend(head.headers.get(&name).cloned().map(|value| (name, value)));
    }
    page
}
