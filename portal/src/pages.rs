//! The portal's own pages. They say what the user can do, and nothing about what is behind the portal.

use std::time::Duration;

use askama::Template;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use selvedge_proto::control::{Branding, VisitPurpose};
use tokio::time::timeout;

use super::Response;
use super::route::{Asked, Outcome, field};
use super::sign_in::{retry_url, visit};
use super::site::Site;

/// Nothing from elsewhere, and no frames of other sites around the pages.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'self'";
pub(super) const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Size of a form of our own, and the time limit for sending it.
const FORM_BYTES_MAX: usize = 8 * 1024;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request gets no answer from an application.
pub(super) enum Problem {
    /// No valid login, or not one that is recent enough.
    SignIn,
    /// Denied or unknown.
    NotAvailable {
        denial: String,
    },
    /// An owner has to approve access. `note` says what became of an earlier request.
    Unapproved {
        note: String,
    },
    /// A step of signing in does not belong to this browser.
    Outdated,
    /// The identity provider has not signed the user in anew.
    StillOld,
    /// The request could be read in more than one way.
    Rejected(&'static str),
    RawPath,
    TooManyCookies,
    OtherOrigin,
    NotFound,
    NoResponse,
    /// The application's certificate or protocol is not what its settings say. The text gives the cause.
    Certificate(String),
    /// This portal or its brokers cannot serve requests now.
    Busy,
}

#[derive(Template)]
#[template(path = "portal/notice.html")]
struct Notice<'a> {
    branding: &'a Branding,
    heading: &'a str,
    text: &'a str,
    denial: &'a str,
    /// Label and URL.
    link: Option<(&'a str, String)>,
}

#[derive(Template)]
#[template(path = "portal/approval.html")]
struct Approval<'a> {
    branding: &'a Branding,
    heading: &'a str,
    note: String,
    start: String,
}

impl Problem {
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::SignIn | Self::Outdated | Self::StillOld => Outcome::SignIn,
            Self::NotAvailable { .. } | Self::Unapproved { .. } => Outcome::Denied,
            Self::Rejected(_) | Self::RawPath | Self::TooManyCookies | Self::OtherOrigin => Outcome::Rejected,
            Self::NotFound => Outcome::Page,
            Self::NoResponse | Self::Certificate(_) | Self::Busy => Outcome::Failed,
        }
    }

    pub(super) fn page(&self, asked: Option<&Asked<'_>>) -> Response {
        self.page_with(asked.map(|asked| &*asked.site), asked.map_or_else(|| "/".to_owned(), retry_url))
    }

    /// `site` is `None` until the portal is ready. At `retry`, signing in begins again.
    pub(super) fn page_with(&self, site: Option<&Site>, retry: String) -> Response {
        let plain = Branding::default();
        let branding = site.map_or(&plain, |site| &site.branding);
        let start = site.map(Site::start);
        let link = start.clone().map_or(("Start again", "/".to_owned()), |url| ("Your applications", url));
        let mut notice = Notice { branding, heading: "", text: "", denial: "", link: Some(link) };
        let rejected;
        let status;
        (status, notice.heading, notice.text) = match self {
            Self::SignIn => return unauthorized(),
            Self::Unapproved { note } => {
                let (heading, note, start) = ("Approval required", sentence(note), start.unwrap_or_default());
                return html(StatusCode::FORBIDDEN, &Approval { branding, heading, note, start });
            }
            Self::NotAvailable { denial } => {
                notice.denial = denial;
                let text = "The application does not exist, or you do not have access. If you need access, ask your \
                    administrator.";
                (StatusCode::NOT_FOUND, "This application is not available", text)
            }
            Self::Outdated => {
                notice.link = Some(("Sign in again", retry));
                let text = "The sign-in link has expired or was opened in another browser. Allow cookies for this \
                    site, then sign in again.";
                (StatusCode::BAD_REQUEST, "Sign-in failed", text)
            }
            Self::StillOld => {
                let text = "This application requires a recent sign-in, but your identity provider reused an older \
                    one. Sign out of your identity provider and try again, or contact your administrator.";
                (StatusCode::FORBIDDEN, "Recent sign-in required", text)
            }
            Self::Rejected(why) => {
                rejected = sentence(why);
                (StatusCode::BAD_REQUEST, "Invalid request", &*rejected)
            }
            Self::RawPath => {
                let text = "The URL contains a double slash, a semicolon or an encoded slash. If the application \
                    needs such URLs, ask your administrator to set raw_paths for it.";
                (StatusCode::BAD_REQUEST, "URL not allowed", text)
            }
            Self::TooManyCookies => {
                let text = "Delete the cookies for this site in your browser's settings, then try again.";
                (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "Your browser sent too many cookies", text)
            }
            Self::OtherOrigin => {
                let text = "Another site sent this request. Open the application directly and try again. To allow \
                    requests from that site, ask your administrator to add it to trusted_origins.";
                (StatusCode::FORBIDDEN, "Cross-site request blocked", text)
            }
            Self::NotFound => (StatusCode::NOT_FOUND, "Page not found", "Check the address."),
            Self::NoResponse => {
                let text = "Reload this page in a minute. If it keeps happening, tell your administrator.";
                (StatusCode::BAD_GATEWAY, "The application is not responding", text)
            }
            Self::Certificate(why) => {
                rejected = format!("{} Tell your administrator.", sentence(why));
                (StatusCode::BAD_GATEWAY, "The portal cannot connect to the application", &*rejected)
            }
            Self::Busy => {
                let text = "Reload this page in a few seconds. If it keeps happening, tell your administrator.";
                (StatusCode::SERVICE_UNAVAILABLE, "The portal is not available right now", text)
            }
        };
        let mut response = html(status, &notice);
        if matches!(self, Self::Busy) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
        }
        response
    }
}

/// A message with a full stop, and a capital unless it begins with a name.
pub(super) fn sentence(text: &str) -> String {
    let begins_with_name =
        text.split(' ').next().is_some_and(|word| !word.chars().all(|c| c.is_alphabetic() || c == ':'));
    match text.split_at_checked(1) {
        Some((first, rest)) if !begins_with_name => format!("{}{rest}.", first.to_uppercase()),
        _ if text.is_empty() => String::new(),
        _ => format!("{text}."),
    }
}

#[derive(Template)]
#[template(path = "portal/start.html")]
struct Start<'a> {
    branding: &'a Branding,
    heading: &'a str,
    user: String,
    tiles: Vec<Tile<'a>>,
    has_tokens: bool,
    /// The brokers' origin, which serves the account page.
    cluster_url: Option<&'a str>,
}

struct Tile<'a> {
    url: String,
    initial: String,
    title: &'a str,
    description: &'a str,
    is_unapproved: bool,
}

/// The applications that the user can open.
pub(super) async fn start(asked: &Asked<'_>) -> Result<Response, Problem> {
    let (_, answer) = visit(asked, VisitPurpose::List, "").await?;
    let listed = answer
        .allowed
        .iter()
        .chain(&answer.too_old)
        .map(|name| (name, false))
        .chain(answer.unapproved.iter().map(|name| (name, true)));
    let tile = |(hostname, is_unapproved): (&String, bool)| {
        let own = asked.site.application(hostname)?;
        let initial = own.title.chars().take(1).flat_map(char::to_uppercase).collect();
        let description = if own.description.is_empty() { &own.hostname } else { &own.description };
        Some(Tile { url: asked.site.origin(hostname), initial, title: &own.title, description, is_unapproved })
    };
    let mut tiles: Vec<Tile<'_>> = listed.filter_map(tile).collect();
    tiles.sort_by_cached_key(|tile| (tile.is_unapproved, tile.title.to_lowercase()));
    let has_tokens =
        answer.allowed.iter().any(|name| asked.site.application(name).is_some_and(|own| own.token_life_s > 0));
    let user = answer.visitor.unwrap_or_default().user_name;
    let cluster_url = asked.site.login_url().split_once("/login/portal").map(|(origin, _)| origin);
    Ok(html(
        StatusCode::OK,
        &Start { branding: &asked.site.branding, heading: "Your applications", user, tiles, has_tokens, cluster_url },
    ))
}

/// Reads a form of our own.
pub(super) async fn form(body: &mut Option<Incoming>) -> Result<Bytes, Problem> {
    let unreadable = || Problem::Rejected("the form is too large or incomplete");
    let form = timeout(FORM_TIMEOUT, Limited::new(body.take().ok_or_else(unreadable)?, FORM_BYTES_MAX).collect()).await;
    Ok(form.ok().and_then(Result::ok).ok_or_else(unreadable)?.to_bytes())
}

/// Requests the approval that access lacks.
pub(super) async fn request(asked: &Asked<'_>, body: &mut Option<Incoming>) -> Result<Response, Problem> {
    let form = form(body).await?;
    let (_, answer) = visit(asked, VisitPurpose::Request, field(&form, "reason").trim()).await?;
    if answer.outcome.is_empty() {
        return Ok(redirect("/"));
    }
    let (text, link) = (sentence(&answer.outcome.replace('`', "")), Some(("Open the application", "/".to_owned())));
    Ok(html(
        StatusCode::OK,
        &Notice { branding: &asked.site.branding, heading: "Access request", text: &text, link, denial: "" },
    ))
}

#[derive(Template)]
#[template(path = "portal/resend.html")]
struct Resend<'a> {
    branding: &'a Branding,
    heading: &'a str,
    old: &'a str,
}

/// The response to a form whose login has ended. The browser keeps the form with this page, and reloading sends it again.
pub(super) fn resend(site: &Site, old: &str) -> Response {
    html(
        StatusCode::UNAUTHORIZED,
        &Resend { branding: &site.branding, heading: "Sign in again to send your form", old },
    )
}

#[derive(Template)]
#[template(path = "portal/leave.html")]
struct Leave<'a> {
    branding: &'a Branding,
    heading: &'a str,
    url: &'a str,
    short: &'a str,
    path: &'a str,
    room: usize,
}

/// Like a redirect to `url`, followed by the encoded `path` and the page's fragment. If those have more than `room` bytes,
/// the tab keeps them for [`back`]. Without scripts, `short` takes their place.
pub(super) fn leave(site: &Site, url: &str, short: &str, path: &str, room: usize) -> Response {
    html(StatusCode::UNAUTHORIZED, &Leave { branding: &site.branding, heading: "Signing in", url, short, path, room })
}

#[derive(Template)]
#[template(path = "portal/back.html")]
struct Back<'a> {
    branding: &'a Branding,
    heading: &'a str,
}

/// Leads to the URL that the tab has kept.
pub(super) fn back(site: &Site) -> Response {
    html(StatusCode::OK, &Back { branding: &site.branding, heading: "Signing in" })
}

#[derive(Template)]
#[template(path = "portal/wait.html")]
struct Wait<'a> {
    branding: &'a Branding,
    heading: &'a str,
    url: &'a str,
    here: &'a str,
    old: &'a str,
}

/// Like a redirect to `url`, once the user looks at the tab. Until then, it returns to `here` as soon as another tab has a
/// login other than `old`.
pub(super) fn wait(site: &Site, url: &str, here: &str, old: &str) -> Response {
    html(StatusCode::UNAUTHORIZED, &Wait { branding: &site.branding, heading: "Signing in", url, here, old })
}

/// Takes the place of an application's service worker, which could otherwise keep every page of ours from the user.
pub(super) fn stand_in_worker() -> Response {
    let mut response = own(StatusCode::OK, SCRIPT, include_str!("stand_in.js"));
    response.headers_mut().insert("service-worker-allowed", HeaderValue::from_static("/"));
    response
}

pub(super) fn done(site: &Site) -> Response {
    let text = "Close this tab and go back to your form.";
    let link = Some(("Open the application", "/".to_owned()));
    html(StatusCode::OK, &Notice { branding: &site.branding, heading: "You are signed in", text, link, denial: "" })
}

#[derive(Template)]
#[template(path = "portal/sign_out.html")]
struct SignOut<'a> {
    branding: &'a Branding,
    heading: &'a str,
}

pub(super) fn sign_out(site: &Site) -> Response {
    let heading = if site.has_start_page() { "Sign out of all applications?" } else { "Sign out of this application?" };
    html(StatusCode::OK, &SignOut { branding: &site.branding, heading })
}

pub(super) fn signed_out(site: &Site) -> Response {
    let text = if site.has_start_page() {
        "On a shared computer, also close the browser: you may still be signed in to your identity provider."
    } else {
        "On a shared computer, also close the browser: you may still be signed in to other applications."
    };
    let link = Some(("Sign in again", "/".to_owned()));
    html(StatusCode::OK, &Notice { branding: &site.branding, heading: "You are signed out", text, link, denial: "" })
}

/// For scripts and programs, which cannot follow a login.
pub(super) fn unauthorized() -> Response {
    own(
        StatusCode::UNAUTHORIZED,
        "text/plain; charset=utf-8",
        "reload this page in a browser tab to sign in, or send a token that is valid for this application\n",
    )
}

pub(super) fn redirect(url: &str) -> Response {
    let mut response = empty(StatusCode::SEE_OTHER);
    response.headers_mut().extend(HeaderValue::try_from(url).map(|url| (header::LOCATION, url)));
    response
}

pub(super) fn empty(status: StatusCode) -> Response {
    own(status, "text/plain", "")
}

/// Something that is the same for everyone.
pub(super) fn file(kind: &'static str, content: impl Into<Bytes>) -> Response {
    let mut response = own(StatusCode::OK, kind, content);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("max-age=60"));
    response
}

pub(super) fn html(status: StatusCode, page: &impl Template) -> Response {
    own(status, "text/html; charset=utf-8", page.render().unwrap_or_default())
}

fn own(status: StatusCode, kind: &'static str, content: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Either::Left(Full::new(content.into())));
    *response.status_mut() = status;
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        // With `no-referrer`, browsers would also send our forms without their origin.
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
