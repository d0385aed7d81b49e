//! The browser's part of a login: choosing a directory, signing in at its identity provider, and coming back.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_domain::command::AnswerLoginCode;
use selvedge_domain::limits::ADMIN_LOGIN_MS_MAX;
use selvedge_domain::name::Host;
use selvedge_domain::policy::CAUTIOUS_SINCE;
use selvedge_domain::rows::{Directory, LoginCode, PortalGroup};
use selvedge_domain::{Asker, Body, Id, spec};
use serde::Deserialize;

use super::openid::Callback;
use super::page::{SUBMIT_SCRIPT, escaped, page, problem};
use super::sealed::{from_text, open, seal, to_text};
use super::terminal::console;
use super::{Confirmation, Failed, LOGIN_MS, Purpose, Request, Strength, Verified, Visit, local, openid, portal, saml};
use crate::auth::Need;
use crate::enrol::take;
use crate::limit::Who;
use crate::listener::Source;
use crate::metrics::LOGINS_TOTAL;
use crate::oidc;
use crate::router::Route;
use crate::{Context, Problem, sha256};

/// The cookie that ties a login to the browser in which it began. Its prefix makes browsers reject one that another host
/// or an unencrypted page has set.
const COOKIE: &str = "__Host-selvedge-login";
/// Longest address that a user can enter.
const ADDRESS_CHARS_MAX: usize = 320;

/// A query that may be malformed: people edit addresses, and links get cut off.
pub(super) type Asked<T> = Result<Query<T>, QueryRejection>;

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/login", get(begin)),
        route("/login/callback", get(callback)),
        route("/login/saml", post(saml::respond)),
        route("/login/saml/metadata", get(saml::metadata)),
        route("/login/portal", get(portal::begin)),
        route("/login/portal/jwks.json", get(portal::keys)),
        route("/login/code", get(enter_code)),
        route("/login/confirm", post(confirm)),
        route("/login/done", get(done)),
        route("/login/style.css", get(style)),
        route("/login/submit.js", get(async || ([(header::CONTENT_TYPE, "text/javascript")], SUBMIT_SCRIPT))),
    ]
}

async fn style() -> Response {
    ([(header::CONTENT_TYPE, "text/css; charset=utf-8")], selvedge_proto::PAGE_STYLE).into_response()
}

async fn done() -> Response {
    page(StatusCode::OK, "You are signed in", "<p class=\"quiet\">You can close this window.</p>")
}

#[derive(Deserialize)]
struct Begin {
    #[serde(default)]
    request: String,
    /// What the user entered.
    address: Option<String>,
    directory: Option<String>,
}

/// Finds the user's directory, and sends the browser to its identity provider.
async fn begin(State(context): State<Arc<Context>>, asked: Asked<Begin>) -> Response {
    let Ok(Query(asked)) = asked else { return outdated() };
    if asked.request.is_empty() {
        return Redirect::to("/login/code").into_response();
    }
    let now_ms = context.cluster.now_ms();
    let request = from_text::<Request>(&context, &asked.request).filter(|request| now_ms < request.at_ms + LOGIN_MS);
    let Some(request) = request else { return outdated() };
    let address = asked.address.as_deref().map(str::trim).filter(|text| text.len() <= ADDRESS_CHARS_MAX);
    let state = context.cluster.state();
    let mut directories: Vec<Directory> = state.rows::<Directory>().filter(|row| row.login.is_some()).collect();
    let offers_accounts = local::is_offered(&state, request.purpose, !directories.is_empty());
    if offers_accounts && directories.is_empty() {
        return local::sign_in_form(&context, &request);
    }
    if directories.is_empty() {
        let why = "no directory has an identity provider yet; an administrator can add one with `selvedge apply`, or invite you with `selvedge user add`";
        return stopped(&context, &request, Stop::new(StatusCode::NOT_FOUND, "Nobody can sign in here yet", why));
    }
    if let Some(id) = asked.directory.as_deref().and_then(|id| id.parse::<Id>().ok()) {
        directories.retain(|row| row.id() == id);
    } else if let Some(address) = address {
        let domain = domain_of(address);
        let has_it = |row: &Directory| row.login.iter().flat_map(|login| &login.domains).any(|own| *own == domain);
        directories.retain(has_it);
    }
    let account = match offers_accounts {
        true => format!(
            "<p><a href=\"/login/local?request={}\">Sign in with a local account</a></p>",
            escaped(&asked.request)
        ),
        false => String::new(),
    };
    match &directories[..] {
        [_] if offers_accounts && address.is_none() && asked.directory.is_none() => {
            choose_directory(&asked.request, &directories, &account)
        }
        [one] => leave(&context, request, one, address).await,
        [] => choose_address(&asked.request, address, &account),
        several if address.is_some() => choose_directory(&asked.request, several, &account),
        _ => choose_address(&asked.request, None, &account),
    }
}

/// The domain of an e-mail address, in the form in which directories have it.
pub(super) fn domain_of(address: &str) -> String {
    let domain = address.rsplit_once('@').map_or(address, |(_, domain)| domain);
    Host::parse(domain).map_or_else(|_| domain.to_lowercase(), |host| host.to_string())
}

/// Why a login cannot go on.
pub(super) struct Stop {
    status: StatusCode,
    heading: &'static str,
    why: String,
}

impl Stop {
    pub(super) fn new(status: StatusCode, heading: &'static str, why: impl Into<String>) -> Self {
        Self { status, heading, why: why.into() }
    }

    /// The identity provider is the problem. The log says which one.
    pub(super) fn at_provider(directory: &str, error: &oidc::Error) -> Self {
        tracing::warn!(directory, %error, "a login failed at the identity provider");
        ::metrics::counter!(LOGINS_TOTAL, "outcome" => "failed").increment(1);
        let refused = matches!(error, oidc::Error::Refused(_));
        let status = if refused { StatusCode::FORBIDDEN } else { StatusCode::BAD_GATEWAY };
        Self::new(status, "Signing in did not work", error.to_string())
    }
}

/// This broker is the problem.
impl From<Problem> for Stop {
    fn from(problem: Problem) -> Self {
        let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, "Try again in a few seconds", problem.detail)
    }
}

impl IntoResponse for Stop {
    fn into_response(self) -> Response {
        problem(self.status, self.heading, &self.why)
    }
}

/// Tells the user why a login cannot go on. A terminal on the same machine is told as well, and shows it.
pub(super) fn stopped(context: &Context, request: &Request, stop: Stop) -> Response {
    let failed = Failed { request: request.clone(), why: stop.why.clone(), at_ms: context.cluster.now_ms() };
    match (request.port, to_text(context, &failed)) {
        (Some(port), Ok(result)) => return_to(port, &result),
        _ => stop.into_response(),
    }
}

/// Sends the browser back to the terminal that opened it.
fn return_to(port: u16, result: &str) -> Response {
    Redirect::to(&format!("http://127.0.0.1:{port}/?result={result}")).into_response()
}

pub(super) fn outdated() -> Response {
    problem(
        StatusCode::GONE,
        "This link has expired",
        "Open the application again, or run the command in your terminal again.",
    )
}

/// Asks for an e-mail address; `unknown` is one that belongs to no directory. `more` is HTML.
fn choose_address(request: &str, unknown: Option<&str>, more: &str) -> Response {
    let why = unknown.map(|address| {
        format!("<p class=\"problem\">Nobody with the address {} can sign in here.</p>", escaped(address))
    });
    let content = format!(
        "{}<form action=\"/login\"><input type=\"hidden\" name=\"request\" value=\"{}\">\
         <label for=\"address\">Your e-mail address at work</label>\
         <input id=\"address\" name=\"address\" type=\"email\" autocomplete=\"email\" required autofocus>\
         <button>Continue</button></form>{more}",
        why.unwrap_or_default(),
        escaped(request)
    );
    page(StatusCode::OK, "Sign in", &content)
}

fn choose_directory(request: &str, directories: &[Directory], more: &str) -> Response {
    let link = |row: &Directory| {
        let name = if row.is_local { "Your organisation".to_owned() } else { escaped(&row.name) };
        format!("<li><a href=\"/login?request={}&amp;directory={}\">{name}</a></li>", escaped(request), row.id())
    };
    let links: String = directories.iter().map(link).collect();
    page(StatusCode::OK, "Where is your account?", &format!("<ul>{links}</ul>{more}"))
}

/// Sends the browser to the identity provider.
pub(super) async fn leave(
    context: &Context,
    request: Request,
    directory: &Directory,
    address: Option<&str>,
) -> Response {
    let Some(settings) = &directory.login else { return outdated() };
    let (Some(state), Some(nonce), Some(verifier)) = (random(), random(), random()) else {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "Try again", "The system's random number generator failed.");
    };
    let visit = Visit {
        request,
        directory: directory.id(),
        state,
        nonce,
        verifier,
        redirect_uri: context.login.redirect_uri(settings),
        hint: address.map(str::to_owned),
        at_ms: context.cluster.now_ms(),
    };
    let away = match settings.is_saml() {
        true => saml::start(context, directory, settings, &visit).await,
        false => {
            let url = context.login.providers.start(settings, &openid::start(context, settings, &visit)).await;
            url.map(|url| Redirect::to(&url).into_response())
                .map_err(|error| Stop::at_provider(&directory.name, &error))
        }
    };
    // SAML providers send the browser back with a form, for which browsers keep other cookies to themselves.
    let (name, same_site) = match (settings.is_saml(), &visit.request.portal) {
        (true, _) => (COOKIE.to_owned(), "None"),
        (false, Some(_)) => (tab_cookie(&visit.state), "Lax"),
        (false, None) => (COOKIE.to_owned(), "Lax"),
    };
    match away.and_then(|away| Ok((away, to_text(context, &visit)?))) {
        Ok((away, text)) => set_cookie(away, &name, &text, LOGIN_MS / 1_000, same_site),
        Err(stop) => stopped(context, &visit.request, stop),
    }
}

/// One of 16 cookies for logins at portals, where several tabs can begin one at the same time.
fn tab_cookie(state: &str) -> String {
    format!("{COOKIE}-{:x}", sha256(state)[0] % 16)
}

/// The identity provider has sent the browser back.
async fn callback(State(context): State<Arc<Context>>, headers: HeaderMap, back: Asked<Callback>) -> Response {
    let Ok(Query(back)) = back else { return outdated() };
    let found = [tab_cookie(&back.state), COOKIE.to_owned()]
        .into_iter()
        .find_map(|name| Some((visit_in(&context, &headers, &name).filter(|visit| visit.state == back.state)?, name)));
    // Someone else's login, one that has ended already, or a link from elsewhere.
    let Some((visit, name)) = found else { return outdated() };
    let response = match openid::returned(&context, &visit, back).await {
        Ok(response) => response,
        Err(stop) => stopped(&context, &visit.request, stop),
    };
    ended_in(response, &name)
}

/// The visit that began in this browser.
pub(super) fn visit(context: &Context, headers: &HeaderMap) -> Option<Visit> {
    visit_in(context, headers, COOKIE)
}

fn visit_in(context: &Context, headers: &HeaderMap, name: &str) -> Option<Visit> {
    let visit = cookie(headers, name).and_then(|text| from_text::<Visit>(context, text));
    visit.filter(|visit| context.cluster.now_ms() < visit.at_ms + LOGIN_MS)
}

/// Deletes the visit from the browser, unless the response replaces it.
pub(super) fn ended(response: Response) -> Response {
    ended_in(response, COOKIE)
}

fn ended_in(response: Response, name: &str) -> Response {
    if response.headers().contains_key(header::SET_COOKIE) {
        response
    } else {
        set_cookie(response, name, "", 0, "Lax")
    }
}

/// Continues with a user whom the provider has signed in: in the terminal, or by asking which machine it is for.
pub(super) async fn proceed(
    context: &Context,
    directory: &Directory,
    mut verified: Verified,
) -> Result<Response, Stop> {
    let now_ms = context.cluster.now_ms();
    let settings = directory.login.as_deref().cloned().unwrap_or_default();
    // Providers remember users for longer than a login may last here.
    if now_ms >= verified.login_ms + life_ms(context, &verified.request, &settings) {
        if !verified.request.anew {
            let request = Request { anew: true, ..verified.request };
            return Ok(leave(context, request, directory, None).await);
        }
        // Google cannot be made to ask again. The login counts, but never as a recent one.
        if context.cluster.state().version() >= CAUTIOUS_SINCE {
            (verified.login_ms, verified.lacks_time) = (now_ms, true);
        }
    }
    if let Some(why) = verified.request.step_up.missing_in(&verified.strength) {
        return Err(Stop::new(StatusCode::FORBIDDEN, "This needs a stronger login", why));
    }
    let user = verified.user(&context.cluster.state(), directory);
    let user =
        user.map_err(|rejected| Stop::new(StatusCode::FORBIDDEN, "You cannot sign in here", rejected.message))?;
    // `decide` checks this again; here, the user can still be told in the browser.
    let by_code = verified.request.port.is_none();
    if verified.request.is_new && !settings.enrols(by_code) {
        let why = "This machine is not enrolled yet, and a login like this cannot enrol it. Sign in with a browser on the \
            machine itself, or ask an administrator for a one-time code.";
        return Err(Stop::new(StatusCode::FORBIDDEN, "This machine needs a code first", why));
    }
    let name = user.map(|user| user.user_name).or_else(|| verified.address.clone()).unwrap_or_default();
    if let Some(asked) = verified.request.portal.clone() {
        return portal::finish(context, verified, asked).await;
    }
    if verified.request.console {
        let credential = console(context, verified).await?;
        let response = Redirect::to(&format!("{}/console", context.login.public_url)).into_response();
        return Ok(super::console_cookie::with_cookie(with_cookie(response, "", 0), &credential));
    }
    if let Some(port) = verified.request.port {
        return Ok(return_to(port, &to_text(context, &verified)?));
    }
    let nonce = random().ok_or_else(|| Problem::unavailable("no_randomness", "the random number generator failed"))?;
    let cookie = URL_SAFE_NO_PAD.encode(sha256(&nonce));
    let content = confirmation(&verified.request, now_ms);
    let form = to_text(context, &Confirmation { verified, nonce })?;
    let content = format!(
        "{content}<form method=\"post\" action=\"/login/confirm\"><input type=\"hidden\" name=\"confirmation\" \
         value=\"{form}\"><button>Sign in</button></form>\
         <p class=\"quiet\">If you did not start this yourself, close this window: whoever sent you the code would get your access.</p>"
    );
    let heading = if name.is_empty() {
        "Sign in on this machine?".to_owned()
    } else {
        format!("Sign in {name} on this machine?")
    };
    Ok(with_cookie(page(StatusCode::OK, &heading, &content), &cookie, LOGIN_MS / 1_000))
}

/// How long a login may last after the user proved who they are.
pub(super) fn life_ms(context: &Context, request: &Request, settings: &spec::Directory) -> u64 {
    let group = request.portal.as_ref().and_then(|portal| context.cluster.state().by_id::<PortalGroup>(portal.group));
    let life_ms_max = match request.purpose {
        Purpose::Client => group.map_or(u64::MAX, |group| group.spec.login_life_ms()),
        Purpose::Admin => ADMIN_LOGIN_MS_MAX,
    };
    settings.login_life_ms().min(life_ms_max)
}

/// Shows which machine asks for the login, and where it is.
fn confirmation(request: &Request, now_ms: u64) -> String {
    let minutes = now_ms.saturating_sub(request.at_ms) / 60_000;
    let when = match minutes {
        0 => "just now".to_owned(),
        1 => "a minute ago".to_owned(),
        minutes => format!("{minutes} minutes ago"),
    };
    let what = match request.purpose {
        Purpose::Client => "Access to your applications",
        Purpose::Admin => "Administration of the cluster",
    };
    let rows = [
        ("Machine", request.machine.as_str()),
        ("Address", &request.source.to_string()),
        ("Asked", &when),
        ("For", what),
    ]
    .map(|(name, value)| format!("<dt>{name}</dt><dd>{}</dd>", escaped(value)));
    format!("<dl>{}</dl>", rows.concat())
}

#[derive(Deserialize)]
struct Entered {
    code: Option<String>,
}

/// Asks for the code that a terminal shows, and goes on with its request.
async fn enter_code(
    State(context): State<Arc<Context>>,
    axum::Extension(Source(source)): axum::Extension<Source>,
    entered: Asked<Entered>,
) -> Response {
    let Ok(Query(entered)) = entered else { return ask_code(None) };
    let Some(code) = entered.code.filter(|code| !code.trim().is_empty()) else { return ask_code(None) };
    if take(&context, Who::Failures(selvedge_proto::places::prefix(source.ip()))).is_err() {
        return problem(StatusCode::TOO_MANY_REQUESTS, "Too many attempts", "Try again in a minute.");
    }
    // The terminal may have asked another broker a moment ago.
    let state = match context.newest().await {
        Ok(state) => state,
        Err(error) => return Stop::from(error).into_response(),
    };
    let row = state.row::<LoginCode>(&code_sha256(&code)).filter(|row| row.answer.is_none());
    let row = row.filter(|row| row.expires_ms > context.cluster.now_ms());
    let request = row.and_then(|row| open::<Request>(&context, &row.request));
    match request.map(|request| to_text(&context, &request)) {
        Some(Ok(text)) => Redirect::to(&format!("/login?request={text}")).into_response(),
        Some(Err(error)) => Stop::from(error).into_response(),
        None => ask_code(Some(
            "This code is wrong or has expired. Run the command in your terminal again to get a new one.",
        )),
    }
}

fn ask_code(why_again: Option<&str>) -> Response {
    let why = why_again.map(|why| format!("<p class=\"problem\">{}</p>", escaped(why))).unwrap_or_default();
    let content = format!(
        "{why}<form action=\"/login/code\"><label for=\"code\">The code in your terminal</label>\
         <input id=\"code\" class=\"code\" name=\"code\" placeholder=\"BCDF-GHJK\" autocomplete=\"off\" spellcheck=\"false\" \
         required autofocus><button>Continue</button></form>"
    );
    page(StatusCode::OK, "Sign in with a code", &content)
}

/// SHA-256 of a code, however it is written.
pub(super) fn code_sha256(code: &str) -> [u8; 32] {
    let code: String = code.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_uppercase()).collect();
    sha256(&code)
}

#[derive(Deserialize)]
struct Confirmed {
    confirmation: String,
}

/// The user has confirmed the machine, which now gets the result.
async fn confirm(State(context): State<Arc<Context>>, headers: HeaderMap, Form(form): Form<Confirmed>) -> Response {
    let now_ms = context.cluster.now_ms();
    let confirmation = from_text::<Confirmation>(&context, &form.confirmation);
    let is_here = |confirmation: &Confirmation| {
        cookie(&headers, COOKIE) == Some(&*URL_SAFE_NO_PAD.encode(sha256(&confirmation.nonce)))
            && now_ms < confirmation.verified.at_ms + LOGIN_MS
    };
    let Some(Confirmation { verified, .. }) = confirmation.filter(is_here) else { return outdated() };
    let Some(code_sha256) = verified.request.code_sha256.as_deref().and_then(|code| hex::decode(code).ok()) else {
        return outdated();
    };
    let answer = match seal(&context, &Verified { at_ms: now_ms, ..verified }) {
        Ok(answer) => answer,
        Err(error) => return Stop::from(error).into_response(),
    };
    let body = Body::AnswerLoginCode(AnswerLoginCode { code_sha256, answer });
    match context.cluster.propose(Asker::BROKER, body, None).await {
        Ok(_) => {
            let content = "<p class=\"quiet\">Your terminal continues on its own. You can close this window.</p>";
            with_cookie(page(StatusCode::OK, "You are signed in", content), "", 0)
        }
        Err(error) => problem(StatusCode::CONFLICT, "Signing in did not work", &error.to_string()),
    }
}

/// The value of a cookie.
pub fn cookie<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let pairs = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = pairs.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == wanted).map(|(_, value)| value)
}

/// Sets the cookie, or deletes it if it is empty.
fn with_cookie(response: Response, value: &str, life_s: u64) -> Response {
    set_cookie(response, COOKIE, value, life_s, "Lax")
}

fn set_cookie(mut response: Response, name: &str, value: &str, life_s: u64, same_site: &str) -> Response {
    let text = format!("{name}={value}; Path=/; Max-Age={life_s}; Secure; HttpOnly; SameSite={same_site}");
    if let Ok(value) = HeaderValue::from_str(&text) {
        response.headers_mut().insert(header::SET_COOKIE, value);
    }
    response
}

/// 32 random bytes as text; `None` if the system random number generator fails.
fn random() -> Option<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    Some(URL_SAFE_NO_PAD.encode(bytes))
}

/// Where the browser of an administrator signs in for the console.
pub fn for_console(context: &Context, source: IpAddr) -> Result<String, Problem> {
    Ok(format!("{}/login?request={}", context.login.public_url, to_text(context, &console_request(context, source))?))
}

pub(super) fn console_request(context: &Context, source: IpAddr) -> Request {
    Request {
        purpose: Purpose::Admin,
        challenge: String::new(),
        port: None,
        code_sha256: None,
        machine: String::new(),
        source: source.to_canonical(),
        anew: false,
        is_new: false,
        console: true,
        portal: None,
        step_up: Strength::default(),
        refused_scopes: Vec::new(),
        at_ms: context.cluster.now_ms(),
    }
}
