//! The pages on which users add phones, sign them in and remove them.
//!
//! **Invariant:** a browser that is already signed in cannot add a phone or sign one in without another sign-in.

pub(super) mod add;
pub(super) mod list;
pub(super) mod renew;
mod setup;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::route::Source;
use selvedge_domain::State;
use selvedge_domain::rows::{PhoneAccess, PortalGroup, User};

use super::browser::{Stop, console_request};
use super::sealed::to_text;
use super::{Purpose, Request};
use crate::{IdentityContext, Route};

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route(add::PATH, get(add::begin).post(add::submit)),
        route(renew::PATH, get(renew::begin)),
        route("/account/phones/remove", post(list::remove)),
        route("/phone/add.js", get(async || ([(header::CONTENT_TYPE, "text/javascript")], include_str!("add.js")))),
        route("/phone/qr.js", get(async || ([(header::CONTENT_TYPE, "text/javascript")], include_str!("qr.js")))),
    ]
}

/// Returns true if any portal group serves phones.
pub fn is_enabled(state: &State) -> bool {
    state.rows::<PhoneAccess>().any(|access| access.enabled)
}

/// The portal groups at which a user may add a phone.
fn groups_for(state: &State, user: &User) -> Vec<PortalGroup> {
    let admitting = state.rows::<PhoneAccess>().filter(|access| access.admits(state, user));
    admitting.filter_map(|access| state.by_id(access.group)).collect()
}

/// A sign-in that continues at one of these pages.
fn request_for(context: &IdentityContext, Source(source): Source, page: &str) -> Request {
    Request { purpose: Purpose::Client, page: page.to_owned(), ..console_request(context, source.ip()) }
}

fn sign_in(context: &IdentityContext, request: &Request) -> Result<Response, Stop> {
    let url = format!("{}/login?request={}", context.public_url, to_text(context, request)?);
    Ok(Redirect::to(&url).into_response())
}

/// Distinguishes a refusal from a fault that will pass.
fn refused(heading: &'static str, problem: Problem) -> Stop {
    match problem.status {
        429 | 500.. => problem.into(),
        _ => Stop::new(StatusCode::FORBIDDEN, heading, problem.detail),
    }
}
