//! Tells the visitors of any page that this broker has no quorum, and links to the other brokers.
//!
//! **Invariant:** only a console page that failed to load is replaced. Every other page keeps its status, cookies and
//! content, which may be a filled-in form or the outcome of a change.
//! **Invariant:** strangers see only the cluster's public URL, and no broker's name or address.

use std::time::Duration;

use askama::Template;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use selvedge_broker_context::Problem;
use selvedge_broker_context::route::Source;
use selvedge_broker_identity::login::console_cookie::COOKIE;
use selvedge_broker_identity::login::cookie;
use selvedge_broker_identity::login::page::render;
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_domain::{ActorKind, Credential};

use crate::Context;

/// How long a majority may take to confirm that it is still there.
const CONFIRM_WAIT: Duration = Duration::from_secs(2);
/// Browsers reload the outage page at this interval, in seconds.
const RELOAD_S: u16 = 10;
const PAGE_BYTES_MAX: usize = 64 << 20;

#[derive(Template)]
#[template(path = "no_quorum.html")]
struct Notice {
    /// `None` for strangers.
    broker: Option<String>,
    is_only_broker: bool,
    /// Name and URL of each other `web` broker; for strangers, the public URL that all brokers share.
    others: Vec<(String, String)>,
    is_whole_page: bool,
}

/// Who has asked for a page.
pub(super) struct Viewer {
    credential: Option<Credential>,
    source: Option<Source>,
}

impl Viewer {
    pub(super) fn of(request: &Request) -> Self {
        let credential = cookie(request.headers(), COOKIE).map(Credential::new);
        Self { credential, source: request.extensions().get::<Source>().copied() }
    }

    /// Returns true if they are signed in as far as this broker knows, or in a network that `web.admin_from` names.
    fn is_known(&self, context: &Context) -> bool {
        let is_inside = !context.admin_from.is_empty()
            && self.source.is_some_and(|source| context.admits_administrators_from(source.0.ip()));
        let actor = self.credential.as_ref().and_then(|it| it.actor(&context.cluster.state()));
        is_inside || actor.is_some_and(|actor| matches!(actor.kind, ActorKind::Login | ActorKind::Token))
    }
}

/// Adds the notice to an HTML response if this broker has no quorum.
pub(super) async fn explain(
    context: &Context,
    viewer: &Viewer,
    method: &Method,
    uri: &Uri,
    response: Response,
) -> Response {
    let is_page =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let has_failed = matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
    if !is_page || !lacks_quorum(context, has_failed).await {
        return response;
    }
    let is_whole_page = has_failed && method == Method::GET && uri.path().starts_with("/console");
    let Some(notice) = Notice::new(context, viewer, page_elsewhere(method, uri), is_whole_page) else {
        return response;
    };
    if is_whole_page {
        let mut page = render(StatusCode::SERVICE_UNAVAILABLE, "This broker has no quorum", &notice);
        for name in [header::REFRESH, header::RETRY_AFTER] {
            page.headers_mut().insert(name, HeaderValue::from(RELOAD_S));
        }
        return page;
    }
    notice.add_to(response).await.unwrap_or_else(|problem| problem.into_response())
}

async fn lacks_quorum(context: &Context, has_failed: bool) -> bool {
    match (has_failed, context.cluster.lease().open()) {
        (false, true) => false,
        (true, false) => true,
        // A lease outlasts the quorum, and may also lapse for a moment without an outage.
        _ => context.cluster.linearizable(CONFIRM_WAIT).await.is_err(),
    }
}

/// The path and query at which a visitor can continue on another broker.
fn page_elsewhere<'a>(method: &Method, uri: &'a Uri) -> &'a str {
    let can_repeat = method == Method::GET && uri.path().starts_with('/') && uri.path() != "/login/callback";
    match uri.path_and_query() {
        Some(page) if can_repeat => page.as_str(),
        _ if uri.path().starts_with("/console") => "/console",
        _ => "/login/again",
    }
}

impl Notice {
    /// `None` if this broker has not joined a cluster.
    fn new(context: &Context, viewer: &Viewer, page: &str, is_whole_page: bool) -> Option<Self> {
        let state = context.cluster.state();
        let own = state.broker(context.cluster.node())?;
        let others: Vec<Broker> = state.rows::<Broker>().filter(|row| !row.removed && row.node != own.node).collect();
        let is_only_broker = others.is_empty();
        if !viewer.is_known(context) {
            let url = &context.public_url;
            let shared = (!is_only_broker).then(|| (url.clone(), format!("{url}{page}")));
            return Some(Self { broker: None, is_only_broker, others: Vec::from_iter(shared), is_whole_page });
        }
        let with_pages =
            others.into_iter().filter(|row| row.has(BrokerRole::Web) && !row.web.is_empty() && row.web != own.web);
        let others = with_pages.map(|row| (row.name, format!("https://{}{page}", row.web))).collect();
        Some(Self { broker: Some(own.name), is_only_broker, others, is_whole_page })
    }

    async fn add_to(&self, page: Response) -> Result<Response, Problem> {
        let (mut head, body) = page.into_parts();
        let body = to_bytes(body, PAGE_BYTES_MAX).await.map_err(|error| Problem::internal(&error))?;
        let mut html = String::from_utf8_lossy(&body).into_owned();
        if let Some(at) = below_heading(&html) {
            html.insert_str(at, &self.render().map_err(|error| Problem::internal(&error))?);
        }
        head.headers.remove(header::CONTENT_LENGTH);
        Ok(Response::from_parts(head, Body::from(html)))
    }
}

/// The offset after a page's heading. Templates escape `<`, so users' text cannot contain these tags.
fn below_heading(html: &str) -> Option<usize> {
    let at = html.find("</h1>")?;
    let is_in_header = html[..at].rfind("<header") > html[..at].rfind("</header>");
    let end = if is_in_header { "</header>" } else { "</h1>" };
    Some(at + html[at..].find(end)? + end.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_follows_the_heading_and_its_header() {
        for before in ["<h1>a</h1>", "<header><h1>a</h1><a>b</a></header>", "<header></header><h1>a</h1>"] {
            assert_eq!(below_heading(&format!("{before}<header></header>")), Some(before.len()));
        }
        assert_eq!(below_heading("<p>part of a page</p>"), None);
    }

    #[test]
    fn links_repeat_only_requests_that_another_broker_can_serve() {
        for (method, uri, expected) in [
            (Method::GET, "/console/why?user=ann", "/console/why?user=ann"),
            (Method::POST, "/console/act", "/console"),
            (Method::GET, "/login/callback?code=1", "/login/again"),
        ] {
            assert_eq!(page_elsewhere(&method, &Uri::from_static(uri)), expected);
        }
    }
}
