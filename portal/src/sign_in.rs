//! How a browser gets a grant for an application's host name.
//!
//! The application's host gives it a secret, and sends it to the start page with the secret's hash. The start page's own
//! secret is the key of the user's login; if there is no login yet, a broker provides one first. That key signs a grant for
//! the application's host and the hash, and the browser carries the grant back: in a cookie if that host is below the start
//! page's, and otherwise in the URL, where the application's service worker can read it.
//!
//! In a group without a start page, the application's host takes its place, and gets a login that is valid only there.
//!
//! Tabs that begin at the same instant each get an attempt. At the start page, they all go on with the one that the browser
//! stored first, so brokers give them one login.
//!
//! **Invariant:** nothing in a URL is of use without a cookie, or once its attempt has succeeded.
//! **Invariant:** browsers are sent only to a broker's login page and to the group's own host names.
//! **Invariant:** with a start page, a host name that is denied and one that does not exist get the same responses.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use selvedge_proto::browser_grant::Key;
use selvedge_proto::control::StepUp;
use selvedge_proto::control::{BrowserGrant, VisitAnswer, VisitPurpose};
use selvedge_proto::frame::Transport;
use selvedge_proto::identity::sha256;

use super::cookies::{self, Attempt, Grant, Reach};
use super::pages::{self, Problem};
use super::route::Asked;
use super::target::{self, OWN};
use super::{Response, program};

/// Longest path and query to return to, once encoded; brokers accept no more.
const NEXT_BYTES_MAX: usize = 1_800;
/// Longest path and query, once encoded, that travels with a login. Brokers keep it in a cookie for each tab.
const TO_BYTES_MAX: usize = 128;
/// Marks a request that is repeated to see the cookies, with the ID of the attempt that its tab has begun.
const BEGAN: &str = "began";
/// Marks a request for a grant for which the user was already sent to sign in anew.
const ANEW: &str = "&anew=done";

/// The response to a request without a valid login.
pub(super) fn required(asked: &Asked<'_>) -> Response {
    if !asked.is_navigation() || program::has_token(&asked.head.headers) {
        let mut response = pages::unauthorized();
        program::challenge(&asked.head.headers, response.headers_mut());
        return response;
    }
    let has_form = !target::takes_no_body(&asked.head.method);
    let sent = if asked.hostname == asked.site.hostname() {
        let next = match asked.head.uri.path().strip_prefix(OWN) {
            Some("tokens" | "revoke-token") => &format!("{OWN}tokens"),
            Some("open") if here(asked).len() <= NEXT_BYTES_MAX => here(asked),
            _ => "/",
        };
        log_in(asked, next, None)
    } else if has_form {
        Ok(pages::resend(&asked.site, login_id(asked)))
    } else {
        begin(asked, asked.head.uri.path_and_query().map_or("/", |path| path.as_str()))
    };
    sent.unwrap_or_else(|problem| problem.page(Some(asked)))
}

/// Sends a browser from an application's host to the start page, to come back to `path`. A long path stays in the browser.
pub(super) fn begin(asked: &Asked<'_>, path: &str) -> Result<Response, Problem> {
    let attempt = attempt(asked)?;
    let hash = URL_SAFE_NO_PAD.encode(sha256(&attempt.secret));
    let fields = query(&[("host", &asked.hostname), ("hash", &hash), ("attempt", &attempt.id)]);
    let authorize = format!("{}{OWN}authorize?{fields}&to=", asked.site.sign_in_origin(&asked.hostname));
    let encoded = |path: &str| form_urlencoded::byte_serialize(path.as_bytes()).collect::<String>();
    let fits = |path: &&str| encoded(path).len() <= TO_BYTES_MAX;
    let short = [path, path.split('?').next().unwrap_or_default()].into_iter().find(fits).unwrap_or("/");
    let is_frame = asked.header("sec-fetch-dest").is_some() && !asked.runs_scripts();
    let response = if asked.runs_scripts() && (asked.site.has_start_page() || short == path) {
        pages::leave(&asked.site, &authorize, &encoded(short), path, TO_BYTES_MAX)
    } else if short == path || path.len() > cookies::PARKED_BYTES_MAX || is_frame {
        // Frames that refresh themselves would fill the browser with cookies.
        pages::redirect(&format!("{authorize}{}", encoded(short)))
    } else {
        let id = URL_SAFE_NO_PAD.encode(&sha256(path.as_bytes())[..9]);
        let back = format!("{OWN}back/{id}");
        let mut response = pages::redirect(&format!("{authorize}{}", encoded(&back)));
        cookies::park(response.headers_mut(), &back, &id, path);
        response
    };
    Ok(with_attempt(asked, response, &attempt))
}

/// At the start page: signs a grant for an application's host, once the user has signed in.
pub(super) async fn authorize(asked: &Asked<'_>) -> Result<Response, Problem> {
    let here = Some(here(asked)).filter(|here| here.len() <= NEXT_BYTES_MAX + ANEW.len());
    let hash = URL_SAFE_NO_PAD.decode(asked.parameter("hash")).ok().filter(|hash| hash.len() == 32);
    let (Some(here), Some(hostname), Some(secret_sha256)) = (here, target::canonical(&asked.parameter("host")), hash)
    else {
        return Err(Problem::Outdated);
    };
    if !asked.site.has_start_page() && hostname != asked.hostname {
        return Err(Problem::Outdated);
    }
    let (own, answer) = match visit(asked, VisitPurpose::List, "").await {
        Err(Problem::SignIn) => return log_in(asked, here, None),
        visited => visited?,
    };
    if answer.too_old.contains(&hostname) {
        return if here.ends_with(ANEW) {
            Err(Problem::StillOld)
        } else {
            log_in(asked, &format!("{here}{ANEW}"), Some(answer.step_up.get(&hostname).cloned().unwrap_or_default()))
        };
    }
    let key = Key::of(&asked.cookies.secret.ok_or(Problem::Outdated)?);
    let grant = key.sign(&BrowserGrant { hostname: hostname.clone(), secret_sha256, ..own.says.clone() });
    let application = asked.site.application(&hostname);
    if !answer.allowed.contains(&hostname) && !answer.unapproved.contains(&hostname) {
        // Asking for a session leaves the same record as a client would, with an ID for the user.
        let (host, port) =
            application.map_or((&hostname, 443), |own| (&own.host, u16::try_from(own.port).unwrap_or(0)));
        asked.client(grant.clone().into()).open(host, port, Transport::Tcp).await?;
    }
    let application = application.ok_or(Problem::Busy)?;
    if !asked.site.has_start_page() {
        return Ok(back_to(asked, &asked.parameter("to")));
    }
    let (grant, attempt) = (URL_SAFE_NO_PAD.encode(grant), asked.parameter("attempt"));
    let granted = format!("{}{OWN}granted", asked.site.origin(&application.hostname));
    let query = query(&[("attempt", &attempt), ("to", &asked.parameter("to"))]);
    if !shares_cookies(&asked.hostname, &hostname) {
        return Ok(pages::redirect(&format!("{granted}?grant={grant}&{query}")));
    }
    let mut response = pages::redirect(&format!("{granted}?{query}"));
    cookies::hand_over(response.headers_mut(), &asked.hostname, &attempt, &grant);
    Ok(response)
}

/// Returns true if the start page can set a cookie for a host name. Browsers refuse that for a top-level domain.
fn shares_cookies(start: &str, hostname: &str) -> bool {
    start.contains('.') && hostname.strip_suffix(start).is_some_and(|labels| labels.ends_with('.'))
}

/// Sends a browser from the start page to a broker, to come back to `next`. With `anew`, the user has to prove who they
/// are even if the identity provider remembers them, in a way that has these methods and levels.
fn log_in(asked: &Asked<'_>, next: &str, anew: Option<StepUp>) -> Result<Response, Problem> {
    if asked.cookies.attempts.is_empty()
        && let Some(repeated) = repeat(asked)?
    {
        return Ok(repeated);
    }
    let attempt = attempt(asked)?;
    let key = URL_SAFE_NO_PAD.encode(Key::of(&attempt.secret).public());
    let (methods, levels) = anew.as_ref().map(|it| (it.methods.join(" "), it.levels.join(" "))).unwrap_or_default();
    let anew = (anew.is_some() || asked.cookies.is_signed_out).to_string();
    let has_start_page = asked.site.has_start_page();
    let scoped = if has_start_page { attempt.id.clone() } else { format!("{}@{}", asked.hostname, attempt.id) };
    let query = query(&[
        ("key", &key),
        ("anew", &anew),
        ("methods", &methods),
        ("levels", &levels),
        ("attempt", &scoped),
        ("next", next),
    ]);
    let url = format!("{}&{query}", asked.site.login_url());
    let follows_another_tab = !asked.cookies.attempts.is_empty() && asked.parameter(BEGAN) != attempt.id;
    if has_start_page && follows_another_tab && asked.head.method == Method::GET && asked.runs_scripts() {
        return Ok(pages::wait(&asked.site, &url, here(asked), login_id(asked)));
    }
    Ok(with_attempt(asked, pages::redirect(&url), &attempt))
}

/// Begins an attempt and has the browser repeat its request, which then shows the attempts of other tabs too. `None` if
/// the request cannot be repeated, or has been.
///
/// **Errors**: [`Problem::Outdated`] if the browser keeps no cookies.
fn repeat(asked: &Asked<'_>) -> Result<Option<Response>, Problem> {
    if !asked.parameter(BEGAN).is_empty() {
        return if has_cookies(asked) { Ok(None) } else { Err(Problem::Outdated) };
    }
    if asked.head.method != Method::GET || !asked.is_navigation() {
        return Ok(None);
    }
    let (attempt, here) = (attempt(asked)?, here(asked));
    let separator = if here.contains('?') { '&' } else { '?' };
    let response = back_to(asked, &format!("{here}{separator}{BEGAN}={}", attempt.id));
    Ok(Some(with_attempt(asked, response, &attempt)))
}

/// At the start page: a broker has sent the browser back with a login.
pub(super) async fn signed_in(asked: &Asked<'_>) -> Result<Response, Problem> {
    let Some(secret) = awaited(asked) else {
        // The user has not signed in anew for this tab yet.
        return Ok(back_to(asked, asked.parameter("next").trim_end_matches(ANEW)));
    };
    let (login, code, hostname) = (asked.parameter("login"), asked.parameter("code"), asked.hostname.clone());
    let grant = BrowserGrant { login, code, hostname, secret_sha256: sha256(&secret).to_vec() };
    let grant = Bytes::from(Key::of(&secret).sign(&grant));
    let visitor =
        asked.client(grant.clone()).visit(VisitPurpose::Identify, "").await?.visitor.ok_or(Problem::Outdated)?;
    // Otherwise, applications would stay open as the user before, who could no longer sign out.
    match visit(asked, VisitPurpose::Identify, "").await {
        Ok((_, before)) if before.visitor.as_ref().is_some_and(|before| before.user != visitor.user) => {
            visit(asked, VisitPurpose::SignOut, "").await?;
        }
        Ok(_) | Err(Problem::SignIn) => {}
        Err(problem) => return Err(problem),
    }
    let mut response = back_to(asked, &asked.parameter("next"));
    cookies::set_grant(response.headers_mut(), &secret, &grant, reach(asked));
    cookies::end_attempts(&asked.head.headers, response.headers_mut());
    Ok(response)
}

/// At an application's host: the browser is back with a grant.
pub(super) fn granted(asked: &Asked<'_>) -> Result<Response, Problem> {
    // Either the browser was restarted meanwhile, or it keeps no cookies and would go round in circles.
    if !has_cookies(asked) {
        return repeat(asked)?.ok_or(Problem::Outdated);
    }
    let mut response = back_to(asked, &asked.parameter("to"));
    if let Some(secret) = awaited(asked) {
        let bound = |text: &str| Grant::bound(text.as_bytes(), &asked.hostname, &secret);
        let grant =
            bound(&asked.parameter("grant")).or_else(|| cookies::handed_over(&asked.head.headers).find_map(bound));
        cookies::set_grant(response.headers_mut(), &secret, &grant.ok_or(Problem::Outdated)?.signed, reach(asked));
        cookies::end_attempts(&asked.head.headers, response.headers_mut());
    }
    // Last, so that another tab never has the attempt without its grant.
    if shares_cookies(asked.site.hostname(), &asked.hostname) {
        cookies::hand_over(response.headers_mut(), asked.site.hostname(), &asked.parameter("attempt"), "");
    }
    Ok(response)
}

/// At an application's host: leads to a long URL that was kept in cookies.
pub(super) fn unpark(asked: &Asked<'_>, id: &str) -> Result<Response, Problem> {
    if !cookies::is_base64(id) {
        return Err(Problem::NotFound);
    }
    let mut response = back_to(asked, &cookies::parked(&asked.head.headers, id));
    cookies::unpark(&asked.head.headers, response.headers_mut(), asked.head.uri.path(), id);
    Ok(response)
}

/// At the start page: leads to a URL that an identity provider has named, if it is of one of the user's applications.
pub(super) async fn open(asked: &Asked<'_>) -> Result<Response, Problem> {
    let (_, answer) = visit(asked, VisitPurpose::List, "").await?;
    let url = asked.parameter("url");
    let own = |hostname: &String| {
        let origin = asked.site.origin(hostname);
        let path = url.strip_prefix(&origin).filter(|path| path.is_empty() || path.starts_with('/'))?;
        Some(pages::redirect(&on(&origin, path)))
    };
    let mut listed = answer.allowed.iter().chain(&answer.too_old).chain(&answer.unapproved);
    Ok(listed.find_map(own).unwrap_or_else(|| back_to(asked, "/")))
}

/// Where a step that has failed begins again.
pub(super) fn retry_url(asked: &Asked<'_>) -> String {
    let path = match asked.head.uri.path().strip_prefix(OWN) {
        Some("granted") => asked.parameter("to"),
        Some("signed-in") => asked.parameter("next").trim_end_matches(ANEW).to_owned(),
        _ if asked.parameter(BEGAN).is_empty() => String::new(),
        _ => here(asked).to_owned(),
    };
    on(&asked.site.origin(&asked.hostname), &path)
}

/// Tells a page that waits whether the browser has a valid login other than `old`.
pub(super) async fn status(asked: &Asked<'_>) -> Result<Response, Problem> {
    let is_new = asked.cookies.grant.as_ref().is_some_and(|grant| grant.says.login != asked.parameter("old"));
    if is_new {
        visit(asked, VisitPurpose::Identify, "").await?;
    }
    Ok(pages::empty(if is_new { StatusCode::NO_CONTENT } else { StatusCode::ACCEPTED }))
}

pub(super) async fn sign_out(asked: &Asked<'_>) -> Result<Response, Problem> {
    let mut response = match visit(asked, VisitPurpose::SignOut, "").await {
        Ok(_) | Err(Problem::SignIn) => pages::signed_out(&asked.site),
        Err(problem) => return Err(problem),
    };
    cookies::sign_out(response.headers_mut());
    cookies::end_attempts(&asked.head.headers, response.headers_mut());
    Ok(response)
}

/// Asks a broker about the grant in the browser's cookie.
pub(super) async fn visit<'a>(
    asked: &'a Asked<'_>,
    purpose: VisitPurpose,
    reason: &str,
) -> Result<(&'a Grant, VisitAnswer), Problem> {
    let grant = asked.cookies.grant.as_ref().ok_or(Problem::SignIn)?;
    let answer = asked.client(grant.signed.clone()).visit(purpose, reason).await?;
    if answer.visitor.is_some() { Ok((grant, answer)) } else { Err(Problem::SignIn) }
}

/// The path and query of a request, as they were before [`repeat`].
fn here<'a>(asked: &'a Asked<'_>) -> &'a str {
    let here = asked.head.uri.path_and_query().map_or("/", |path| path.as_str());
    here.rsplit_once(['?', '&']).filter(|(_, last)| last.starts_with(BEGAN)).map_or(here, |(before, _)| before)
}

/// The login in the browser's cookie, which may have ended; empty if there is none.
fn login_id<'a>(asked: &'a Asked<'_>) -> &'a str {
    asked.cookies.grant.as_ref().map_or("", |grant| &grant.says.login)
}

fn reach(asked: &Asked<'_>) -> Reach {
    let trusts_others = asked.site.application(&asked.hostname).is_some_and(|own| !own.trusted_origins.is_empty());
    if trusts_others { Reach::Anywhere } else { Reach::SameSite }
}

fn has_cookies(asked: &Asked<'_>) -> bool {
    asked.cookies.secret.is_some() || !asked.cookies.attempts.is_empty()
}

/// The first attempt that a tab has begun, or a new one.
fn attempt(asked: &Asked<'_>) -> Result<Attempt, Problem> {
    if let Some(first) = asked.cookies.attempts.first() {
        return Ok(first.clone());
    }
    Ok(Attempt { id: URL_SAFE_NO_PAD.encode(random::<16>()?), secret: asked.cookies.secret.map_or_else(random, Ok)? })
}

/// Sets the cookie of a new attempt. Setting that of another tab could bring it back after it has ended.
fn with_attempt(asked: &Asked<'_>, mut response: Response, attempt: &Attempt) -> Response {
    if asked.cookies.attempts.is_empty() {
        cookies::set_attempt(response.headers_mut(), attempt);
    }
    response
}

/// The secret of the attempt that a request answers. `None` if the browser is not waiting for it: another tab was faster, or
/// the link is from somebody else. It is then ignored, and the page that was asked for begins again if it has to.
fn awaited(asked: &Asked<'_>) -> Option<[u8; 32]> {
    let id = asked.parameter("attempt");
    asked.cookies.attempts.iter().find(|attempt| attempt.id == id).map(|attempt| attempt.secret)
}

fn random<const N: usize>() -> Result<[u8; N], Problem> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map(|()| bytes).map_err(|_| Problem::Busy)
}

/// A redirect to a path on the same host, whatever the path is.
fn back_to(asked: &Asked<'_>, path: &str) -> Response {
    pages::redirect(&on(&asked.site.origin(&asked.hostname), path))
}

/// A URL of this origin, whatever the path is.
fn on(origin: &str, path: &str) -> String {
    let is_path = path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic());
    format!("{origin}{}", if is_path { path } else { "/" })
}

fn query(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}
