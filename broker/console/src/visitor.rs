//! Who looks at the console, and how they sign in.
//!
//! **Invariant:** a page of another site cannot act for the visitor: browsers do not send the cookie with its forms, and
//! every form is checked for where it comes from.

use std::sync::Arc;

use askama::Template;
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::{Extension, RequestPartsExt as _};
use selvedge_broker_web::Context;
use selvedge_broker_web::Source;
use selvedge_broker_web::ask::{Api, Ask, Refused};
use selvedge_broker_web::login::console_cookie::{COOKIE, with_cookie};
use selvedge_broker_web::login::{console_page, cookie, end_login_with, for_console};
use selvedge_domain::rows::{AdminRole, Login, Token};
use selvedge_domain::scope::Scope;
use selvedge_domain::spec::{Delegation, Key};
use selvedge_domain::{Actor, ActorKind, Credential, Permission, State as Applied};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::frame::{show, stopped};
use super::input::{Form, Query};
use super::lead;
use super::listing::View;

pub(super) const SIGNED_OUT: &str = "You are signed out. Sign in from another tab, then submit this form again";
/// Forms that are shown again to somebody who has been signed out, so that nothing typed is lost.
const KEPT_FORMS: [&str; 4] = ["/console/edit", "/console/task", "/console/policies/review", "/console/policies/apply"];

/// An administrator with a credential, which the admin API has yet to check.
pub(super) struct Visitor {
    pub ask: Ask,
    /// Name of the user or token.
    pub name: String,
    /// A user, and not a token.
    pub is_person: bool,
    /// Users without a role have one page: their requests for access.
    pub has_role: bool,
    /// The delegations that limit the visitor's changes, unless a role lets them change everything.
    pub scope: Option<Scope>,
    /// No role lets the visitor read beyond `scope`.
    pub is_only_lead: bool,
    /// The search, filters, order and page in the URL.
    pub view: View,
    actor: Option<Actor>,
}

impl Visitor {
    /// Returns true if the visitor's role has a permission. Decides only what is offered; the admin API decides what is
    /// done.
    pub fn may(&self, permission: Permission) -> bool {
        let state = self.ask.context.cluster.state();
        self.actor.as_ref().is_some_and(|actor| state.need(actor, permission).is_ok())
    }

    /// Returns true if the visitor may change this existing object.
    pub fn manages(&self, key: &Key) -> bool {
        match &self.scope {
            Some(scope) => scope.manages(&self.ask.context.cluster.state(), key),
            None => self.may(Permission::Manage),
        }
    }

    /// The key of the visitor's own row in the list of users or tokens.
    pub fn own_row(&self) -> Option<String> {
        let (actor, state) = (self.actor.as_ref()?, self.ask.context.cluster.state());
        match actor.kind {
            ActorKind::Login => Some(state.by_id::<Login>(actor.id?)?.user?.to_string()),
            _ => Some(format!("tokens/{}", actor.id?)),
        }
    }

    /// The delegations of `scope`, with names in place of IDs.
    pub fn delegations(&self) -> Vec<Delegation> {
        let state = self.ask.context.cluster.state();
        self.scope.iter().flat_map(|scope| &scope.delegations).map(|row| row.spec(&state)).collect()
    }
}

impl FromRequestParts<Arc<Context>> for Visitor {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, context: &Arc<Context>) -> Result<Self, Response> {
        if parts.method != Method::GET && !is_own(&parts.headers) {
            return Err(foreign());
        }
        let credential = cookie(&parts.headers, COOKIE).unwrap_or_default().to_owned();
        if credential.is_empty() && !(parts.method == Method::POST && KEPT_FORMS.contains(&parts.uri.path())) {
            return Err(Redirect::to("/console/sign-in").into_response());
        }
        let ask = asker(parts, context, credential).await?;
        // A lead's new login may not have reached this broker yet. Asking the API makes the broker catch up, so that the
        // lead cannot pass here as a stranger and then be accepted there.
        let is_unknown = Credential::new(&ask.credential).actor(&context.cluster.state()).is_none();
        if is_unknown && parts.method == Method::GET && !lead::PAGES.contains(&parts.uri.path()) {
            ask.own::<IgnoredAny>("/api/v1/whoami").await.map_err(Refused::page)?;
        }
        let state = context.cluster.state();
        let actor = Credential::new(&ask.credential).actor(&state);
        let name = actor.as_ref().and_then(|actor| name_of(&state, actor)).unwrap_or_default();
        let is_person = actor.as_ref().is_some_and(|actor| actor.kind == ActorKind::Login);
        let has_role = actor.as_ref().is_none_or(|actor| has_role(&state, actor));
        if !has_role && parts.method == Method::GET && parts.uri.path() != "/console/requests" {
            return Err(Redirect::to("/console/requests").into_response());
        }
        let scope_for = |permission| state.scope_of(actor.as_ref()?, permission).ok()?;
        let scope = scope_for(Permission::Manage);
        let is_only_lead = scope_for(Permission::Read).is_some();
        if is_only_lead && let Some(response) = lead::instead_of(&parts.uri) {
            return Err(response);
        }
        Ok(Self { ask, name, is_person, has_role, scope, is_only_lead, view: View::of(parts), actor })
    }
}

async fn asker(parts: &mut Parts, context: &Arc<Context>, credential: String) -> Result<Ask, Response> {
    let missing = |_| {
        stopped(
            StatusCode::INTERNAL_SERVER_ERROR,
            "This page is not available",
            "Internal error. Please report this as a bug.",
        )
    };
    let Extension(Api(api)) = parts.extract().await.map_err(missing)?;
    let Extension(Source(source)) = parts.extract().await.map_err(missing)?;
    Ok(Ask { context: context.clone(), api, credential, source })
}

fn name_of(state: &Applied, actor: &Actor) -> Option<String> {
    match actor.kind {
        ActorKind::Login => Some(state.user_in(&state.by_id::<Login>(actor.id?)?)?.user_name),
        _ => Some(state.by_id::<Token>(actor.id?)?.name),
    }
}

fn has_role(state: &Applied, actor: &Actor) -> bool {
    let login = actor.id.filter(|_| actor.kind == ActorKind::Login).and_then(|id| state.by_id::<Login>(id));
    let found = login.and_then(|login| Some((state.user_in(&login)?, login)));
    found.is_none_or(|(user, login)| state.roles_in(&login, &user).any(|role| role != AdminRole::Unspecified))
}

/// Returns true if a form was sent from one of these pages.
pub(super) fn is_own(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text("sec-fetch-site") {
        Some(site) => site == "same-origin",
        // Older browsers.
        None => text("origin")
            .and_then(|origin| origin.strip_prefix("https://"))
            .is_some_and(|own| text("host") == Some(own)),
    }
}

fn foreign() -> Response {
    stopped(StatusCode::FORBIDDEN, "This request came from another site", "Open the console directly and try again.")
}

pub(super) trait RefusalPage {
    /// What the visitor sees instead of the page.
    fn page(self) -> Response;
}

impl RefusalPage for Refused {
    fn page(self) -> Response {
        match self.status {
            StatusCode::UNAUTHORIZED => with_cookie(Redirect::to("/console/sign-in").into_response(), ""),
            StatusCode::FORBIDDEN => stopped(self.status, "Your role does not permit this", &self.why),
            // A shut-out may be held.
            StatusCode::SERVICE_UNAVAILABLE => stopped(self.status, "Request not completed", &self.why),
            status => stopped(status, "Request failed", &self.why),
        }
    }
}

#[derive(Template)]
#[template(path = "console/sign_in.html")]
struct SignIn<'a> {
    branding: Option<selvedge_domain::rows::Branding>,
    problem: &'a str,
    /// The page to go to afterwards.
    next: &'a str,
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    next: String,
}

/// Makes a page that sends its visitor to sign in say where they come from.
pub(super) async fn with_way_back(request: Request, next: Next) -> Response {
    let wanted = request.uri().path_and_query().filter(|_| request.method() == Method::GET).cloned();
    let mut response = next.run(request).await;
    let page = console_page(wanted.as_ref().map_or("", |wanted| wanted.as_str()));
    if page != "/console" && response.headers().get(header::LOCATION).is_some_and(|to| to == "/console/sign-in") {
        let Ok(page) = askama::filters::urlencode_strict(page);
        if let Ok(to) = HeaderValue::try_from(format!("/console/sign-in?next={page}")) {
            response.headers_mut().insert(header::LOCATION, to);
        }
    }
    response
}

pub(super) async fn form(
    State(context): State<Arc<Context>>,
    headers: HeaderMap,
    Query(Wanted { next }): Query<Wanted>,
) -> Response {
    // The visitor has signed in in another tab. If that does not hold any more, the page deletes the cookie.
    if !next.is_empty() && cookie(&headers, COOKIE).is_some_and(|text| !text.is_empty()) {
        return Redirect::to(console_page(&next)).into_response();
    }
    show(
        StatusCode::OK,
        &SignIn { branding: context.cluster.state().organisation(), problem: "", next: console_page(&next) },
    )
}

#[derive(Deserialize)]
pub(super) struct Entered {
    token: String,
    #[serde(default)]
    next: String,
}

/// Signs in with a token.
pub(super) async fn sign_in(
    State(context): State<Arc<Context>>,
    Extension(Api(api)): Extension<Api>,
    Extension(Source(source)): Extension<Source>,
    headers: HeaderMap,
    Form(entered): Form<Entered>,
) -> Response {
    if !is_own(&headers) {
        return foreign();
    }
    let credential = entered.token.trim().to_owned();
    let ask = Ask { context, api, credential: credential.clone(), source };
    let next = console_page(&entered.next);
    match ask.own::<IgnoredAny>("/api/v1/cluster").await {
        Ok(_) => with_cookie(Redirect::to(next).into_response(), &credential),
        Err(refused) => show(
            refused.status,
            &SignIn { branding: ask.context.cluster.state().organisation(), problem: &refused.why, next },
        ),
    }
}

/// Signs in at the visitor's identity provider.
pub(super) async fn through_provider(
    State(context): State<Arc<Context>>,
    Extension(Source(source)): Extension<Source>,
    Query(Wanted { next }): Query<Wanted>,
) -> Response {
    match for_console(&context.identity, source.ip(), &next) {
        Ok(url) => Redirect::to(&url).into_response(),
        Err(problem) => stopped(StatusCode::SERVICE_UNAVAILABLE, "Try again in a few seconds", &problem.detail),
    }
}

/// Ends the visitor's login. A token stays valid.
pub(super) async fn sign_out(Visitor { ask, .. }: Visitor) -> Response {
    let response = match end_login_with(&ask.context.identity, &ask.credential, Source(ask.source)).await {
        Ok(()) => Redirect::to("/console/sign-in").into_response(),
        Err(problem) => stopped(StatusCode::SERVICE_UNAVAILABLE, "Signed out only in this browser", &problem.detail),
    };
    with_cookie(response, "")
}
