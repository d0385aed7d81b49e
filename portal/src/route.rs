//! From a request to whoever answers it: an application, or a page of our own.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Version};
use selvedge_proto::{forwarded, jwks};
use selvedge_session::Client;

use super::cookies::Cookies;
use super::pages::{self, Problem, SCRIPT};
use super::site::Site;
use super::{Portal, Response, proxy, sign_in, target, tokens};
use crate::metric_names::PORTAL_REQUESTS;

/// A browser's connection.
pub(super) struct Connection {
    pub(super) source: IpAddr,
    /// True once one of its requests had a valid login or token.
    pub(super) has_login: AtomicBool,
}

/// A request that can be read in only one way.
pub(super) struct Asked<'a> {
    pub(super) portal: &'a Portal,
    pub(super) site: Arc<Site>,
    pub(super) connection: &'a Connection,
    /// The browser's address. A web server's connection carries the requests of many.
    pub(super) source: IpAddr,
    pub(super) head: Parts,
    /// In canonical form. It may be one that this portal does not present.
    pub(super) hostname: String,
    pub(super) cookies: Cookies,
}

/// What became of a request.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Forwarded,
    Page,
    SignIn,
    Denied,
    Rejected,
    Failed,
}

impl Outcome {
    pub(super) fn count(self) {
        // Literal labels are neither allocated nor hashed for each request.
        let counter = match self {
            Self::Forwarded => metrics::counter!(PORTAL_REQUESTS, "outcome" => "forwarded"),
            Self::Page => metrics::counter!(PORTAL_REQUESTS, "outcome" => "page"),
            Self::SignIn => metrics::counter!(PORTAL_REQUESTS, "outcome" => "sign_in"),
            Self::Denied => metrics::counter!(PORTAL_REQUESTS, "outcome" => "denied"),
            Self::Rejected => metrics::counter!(PORTAL_REQUESTS, "outcome" => "rejected"),
            Self::Failed => metrics::counter!(PORTAL_REQUESTS, "outcome" => "failed"),
        };
        counter.increment(1);
    }
}

/// Answers a request. Its body is left alone unless it is needed.
pub(super) async fn respond(
    portal: &Portal,
    connection: &Connection,
    head: Parts,
    body: &mut Option<Incoming>,
) -> Response {
    let (outcome, mut response) = match Asked::new(portal, connection, head) {
        Err(problem) => (problem.outcome(), problem.page_with(portal.ready_site().as_deref(), "/".to_owned())),
        Ok(mut asked) => match answer(&mut asked, body).await {
            Ok(answered) => answered,
            Err(problem @ (Problem::SignIn | Problem::Unapproved { .. } | Problem::NotAvailable { .. }))
                if asked.is_for_worker() =>
            {
                (problem.outcome(), pages::stand_in_worker())
            }
            Err(Problem::SignIn) => (Outcome::SignIn, sign_in::required(&asked)),
            Err(problem) => (problem.outcome(), problem.page(Some(&asked))),
        },
    };
    outcome.count();
    let strict = response.headers_mut().entry(header::STRICT_TRANSPORT_SECURITY);
    strict.or_insert(HeaderValue::from_static("max-age=31536000"));
    response
}

async fn answer(asked: &mut Asked<'_>, body: &mut Option<Incoming>) -> Result<(Outcome, Response), Problem> {
    if !asked.is_from_trusted_page() {
        return Err(Problem::OtherOrigin);
    }
    if let Some(allowed) = asked.preflight() {
        return Ok((Outcome::Page, allowed));
    }
    if asked.hostname != asked.site.hostname() && !asked.head.uri.path().starts_with(target::OWN) {
        return Ok((Outcome::Forwarded, proxy::forward(asked, body).await?));
    }
    // Boxed, so that forwarded requests do not carry this large future.
    Ok((Outcome::Page, Box::pin(own_page(asked, body)).await?))
}

async fn own_page(asked: &mut Asked<'_>, body: &mut Option<Incoming>) -> Result<Response, Problem> {
    let (path, is_start) = (asked.head.uri.path(), asked.hostname == asked.site.hostname());
    let own = path.strip_prefix(target::OWN).unwrap_or(path);
    let method = if asked.head.method == Method::HEAD { "GET" } else { asked.head.method.as_str() };
    let signs_in = is_start || !asked.site.has_start_page();
    let response = match (method, own, is_start) {
        ("GET", "style.css", _) => pages::file("text/css; charset=utf-8", asked.site.style.clone()),
        ("GET", "resend.js", _) => pages::file(SCRIPT, include_str!("resend.js")),
        ("GET", "leave.js", _) => pages::file(SCRIPT, include_str!("leave.js")),
        ("GET", "back.js", _) => pages::file(SCRIPT, include_str!("back.js")),
        ("GET", "wait.js", _) => pages::file(SCRIPT, include_str!("wait.js")),
        ("GET", "worker.js", false) => pages::file(SCRIPT, "// Leaves every request to the network.\n"),
        ("GET", "jwks.json", _) => pages::file("application/json", jwks::set(asked.site.signing_keys()).to_string()),
        ("GET", "/", true) if path == "/" => pages::start(asked).await?,
        ("GET", "authorize", _) if signs_in => sign_in::authorize(asked).await?,
        ("GET", "signed-in", _) if signs_in => sign_in::signed_in(asked).await?,
        ("GET", "open", true) => sign_in::open(asked).await?,
        // Another site may have chosen the URL, and the application would take the request for one of its own.
        ("GET", "open", false) if signs_in => pages::redirect("/"),
        ("GET", "tokens", true) => tokens::list(asked).await?,
        ("POST", "tokens", true) => tokens::create(asked, body).await?,
        ("POST", "revoke-token", true) => tokens::revoke(asked, body).await?,
        ("GET", "tokens", false) if !signs_in => {
            pages::redirect(&format!("{}{}tokens", asked.site.start(), target::OWN))
        }
        ("GET", "sign-out", _) if signs_in => pages::sign_out(&asked.site),
        ("POST", "sign-out", _) if signs_in => sign_in::sign_out(asked).await?,
        ("GET", "sign-out", false) => pages::redirect(&format!("{}{}sign-out", asked.site.start(), target::OWN)),
        ("GET", "sign-in", false) => sign_in::begin(asked, &format!("{}done", target::OWN))?,
        ("GET", "granted", false) => sign_in::granted(asked)?,
        ("GET", "done", false) => pages::done(&asked.site),
        ("GET", "back", false) => pages::back(&asked.site),
        ("GET", _, false) if own.starts_with("back/") => sign_in::unpark(asked, &own["back/".len()..])?,
        ("GET", "status", _) => sign_in::status(asked).await?,
        ("POST", "request", false) => pages::request(asked, body).await?,
        _ => return Err(Problem::NotFound),
    };
    Ok(response)
}

impl<'a> Asked<'a> {
    fn new(portal: &'a Portal, connection: &'a Connection, head: Parts) -> Result<Self, Problem> {
        let hostname = target::check(&head).map_err(Problem::Rejected)?;
        let cookies = Cookies::read(&head.headers, &hostname).ok_or(Problem::TooManyCookies)?;
        let site = portal.ready_site().ok_or(Problem::Busy)?;
        let config = portal.config.load();
        let source = if forwarded::is_listed(connection.source, &config.forwarded_for_from) {
            forwarded::caller(&head.headers, &config.forwarded_for_from).ok_or(Problem::Rejected(forwarded::MISSING))?
        } else {
            connection.source
        };
        Ok(Self { portal, site, connection, source, head, hostname, cookies })
    }

    /// The client that speaks for this browser with a grant.
    pub(super) fn client(&self, grant: Bytes) -> Client {
        self.portal.client.for_browser(self.source, grant)
    }

    /// A parameter of the query; empty if there is none.
    pub(super) fn parameter(&self, name: &str) -> String {
        field(self.head.uri.query().unwrap_or_default().as_bytes(), name)
    }

    pub(super) fn header(&self, name: &str) -> Option<&[u8]> {
        self.head.headers.get(name).map(HeaderValue::as_bytes)
    }

    pub(super) fn wants_websocket(&self) -> bool {
        self.head.method == Method::GET
            && self.head.version == Version::HTTP_11
            && proxy::is_websocket(&self.head.headers)
    }

    /// Returns true if the response will be shown as a page.
    pub(super) fn is_navigation(&self) -> bool {
        let accepts_pages = || self.header("accept").is_some_and(|accept| accept.starts_with(b"text/html"));
        match self.header("sec-fetch-mode") {
            // A navigation gets the mode `same-origin` when a service worker passes it on with options of its own.
            None | Some(b"same-origin") => accepts_pages(),
            Some(mode) => mode == b"navigate",
        }
    }

    /// Returns true for a browser's tab. Only browsers send this header; it is `empty` after a service worker.
    pub(super) fn runs_scripts(&self) -> bool {
        self.is_navigation() && matches!(self.header("sec-fetch-dest"), Some(b"document" | b"empty"))
    }

    /// Returns true if a browser checks an application's service worker for updates. No worker can intercept that.
    fn is_for_worker(&self) -> bool {
        self.head.method == Method::GET
            && self.header("service-worker") == Some(b"script")
            && self.hostname != self.site.hostname()
    }

    /// Lets a script of a trusted origin make its request. Browsers ask for that without cookies.
    fn preflight(&self) -> Option<Response> {
        let asked = |name| self.head.headers.get(name).cloned();
        let method = asked(header::ACCESS_CONTROL_REQUEST_METHOD).filter(|_| self.head.method == Method::OPTIONS)?;
        let trusted = &self.site.application(&self.hostname)?.trusted_origins;
        let origin = asked(header::ORIGIN).filter(|origin| trusted.iter().any(|own| origin == own))?;
        let mut response = pages::empty(StatusCode::NO_CONTENT);
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, method);
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        headers.extend(
            asked(header::ACCESS_CONTROL_REQUEST_HEADERS).map(|names| (header::ACCESS_CONTROL_ALLOW_HEADERS, names)),
        );
        Some(response)
    }

    /// Returns false if a page of another origin makes the browser change something. An application that relies on the
    /// identity header has no cookie of its own with which to notice that.
    fn is_from_trusted_page(&self) -> bool {
        if target::takes_no_body(&self.head.method) && !self.wants_websocket() {
            return true;
        }
        let mut trusted = self.site.application(&self.hostname).into_iter().flat_map(|own| &own.trusted_origins);
        match (self.header("sec-fetch-site"), self.header("origin")) {
            // Without either header, it is not from a browser.
            (Some(b"same-origin" | b"none"), _) | (None, None) => true,
            (_, None) => false,
            (_, Some(origin)) => {
                origin == self.site.origin(&self.hostname).as_bytes() || trusted.any(|own| origin == own.as_bytes())
            }
        }
    }
}

/// A field of a query or form; empty if there is none.
pub(super) fn field(encoded: &[u8], name: &str) -> String {
    form_urlencoded::parse(encoded)
        .find(|(own, _)| own == name)
        .map(|(_, value)| value.into_owned())
        .unwrap_or_default()
}
