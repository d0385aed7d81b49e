//! The browser's part of a login: choosing a directory, signing in at its identity provider, and coming back.

use std::net::IpAddr;
use std::sync::Arc;

use askama::Template;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::bearer::sha256;
use selvedge_broker_context::limit::{Who, take};
use selvedge_broker_context::route::Source;
use selvedge_domain::command::AnswerLoginCode;
use selvedge_domain::limits::ADMIN_LOGIN_MS_MAX;
use selvedge_domain::name::Host;
use selvedge_domain::rows::{Directory, LoginCode, PortalGroup};
use selvedge_domain::{Asker, Body, Id, spec};
use serde::Deserialize;

use super::cookies::{self, cookie};
use super::openid::{self, Callback};
use super::page::{Link, SUBMIT_SCRIPT, problem, render};
use super::restart::{self, outdated};
use super::sealed::{from_text, open, seal, to_text};
use super::terminal::{console, no_randomness};
use super::{
    Confirmation, Failed, LOGIN_MS, Purpose, Request, Strength, Verified, Visit, local, phones, portal, saml, tabs,
    visits, way_back,
};
use crate::{IdentityContext, LOGINS_TOTAL, Route, oidc};

/// Longest address that a user can enter.
const ADDRESS_CHARS_MAX: usize = 320;

/// A query that may be malformed: people edit addresses, and links get cut off.
pub(super) type Asked<T> = Result<Query<T>, QueryRejection>;

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/login", get(begin)),
        route("/login/callback", get(callback)),
        route(super::LOGOUT_PATH, post(super::backchannel::receive)),
        route("/login/saml", post(saml::respond)),
        route("/login/saml/metadata", get(saml::metadata)),
        route("/login/portal", get(portal::begin)),
        route("/login/portal/jwks.json", get(portal::keys)),
        route("/login/start", get(restart::start).post(restart::start)),
        route("/login/again", get(restart::again)),
        route("/login/choices", get(restart::choices)),
        route("/login/tabs", get(tabs::status)),
        route("/login/tabs.js", get(async || ([(header::CONTENT_TYPE, "text/javascript")], include_str!("tabs.js")))),
        route("/login/code", get(enter_code)),
        route("/login/confirm", post(confirm)),
        route("/login/done", get(done)),
        route("/login/logo", get(super::branding::logo)),
        route("/login/style.css", get(style)),
        route("/login/submit.js", get(async || ([(header::CONTENT_TYPE, "text/javascript")], SUBMIT_SCRIPT))),
    ]
}

async fn style() -> Response {
    (
        [(header::CONTENT_TYPE, "text/css; charset=utf-8")],
        [selvedge_proto::PAGE_STYLE, include_str!("style.css")].concat(),
    )
        .into_response()
}

#[derive(Template)]
#[template(path = "signed_in.html")]
struct SignedInPage {
    is_for_terminal: bool,
}

async fn done() -> Response {
    render(StatusCode::OK, "You are signed in", &SignedInPage { is_for_terminal: false })
}

#[derive(Deserialize)]
struct Begin {
    #[serde(default)]
    request: String,
    /// What the user entered.
    address: Option<String>,
    directory: Option<String>,
    /// Set if an identity provider starts the login.
    iss: Option<String>,
}

async fn begin(
    State(context): State<Arc<IdentityContext>>,
    headers: HeaderMap,
    uri: Uri,
    asked: Asked<Begin>,
) -> Response {
    let Ok(Query(asked)) = asked else { return outdated() };
    if asked.request.is_empty() {
        let start = format!("/login/start?{}", uri.query().unwrap_or_default());
        return Redirect::to(if asked.iss.is_some() { &start } else { "/login/code" }).into_response();
    }
    let Some(request) = from_text::<Request>(&context, &asked.request) else { return outdated() };
    if let Some(response) = instead_of_asking(&context, &headers, &request) {
        return response;
    }
    if is_embedded(&headers) {
        return Stop::new(
            StatusCode::FORBIDDEN,
            "Open this page in a new tab",
            "Sign-in does not work inside another site.",
        )
        .into_response();
    }
    if let Some(response) = local::after_invitation(&context, &headers, &request).await {
        return response;
    }
    let response = find_directory(&context, &headers, &asked, request.clone()).await;
    visits::tidy(&context, &headers, restart::remember(response, &request))
}

/// Returns true for images, scripts and another site's frames, which could fill the browser with cookies for visits.
fn is_embedded(headers: &HeaderMap) -> bool {
    let header = |name: &str| headers.get(name).map(|value| value.as_bytes());
    let is_frame = header("sec-fetch-dest").is_some_and(|dest| dest != b"document" && dest != b"empty");
    header("sec-fetch-mode").is_some_and(|mode| mode != b"navigate")
        || (is_frame && header("sec-fetch-site") == Some(b"cross-site"))
}

/// The response if another tab has signed in for this request, or if it has expired.
pub(super) fn instead_of_asking(context: &IdentityContext, headers: &HeaderMap, request: &Request) -> Option<Response> {
    let renewed = || request.has_expired(context).then(|| restart::renewed(context, request));
    tabs::resume(context, headers, request).or_else(renewed)
}

/// Finds the user's directory, and sends the browser to its identity provider.
async fn find_directory(context: &IdentityContext, headers: &HeaderMap, asked: &Begin, request: Request) -> Response {
    let address = asked.address.as_deref().map(str::trim).filter(|text| text.len() <= ADDRESS_CHARS_MAX);
    let state = context.cluster.state();
    let mut directories: Vec<Directory> = state.rows::<Directory>().filter(|row| row.login.is_some()).collect();
    let offers_accounts = local::is_offered(&state, request.purpose, !directories.is_empty());
    if offers_accounts && directories.is_empty() {
        return local::sign_in_form(context, &request);
    }
    if directories.is_empty() {
        let why = "Single sign-on (SSO) is not configured. An administrator can add an identity provider with \
             `selvedge apply`, or invite you with `selvedge user create`.";
        return stopped(context, &request, Stop::new(StatusCode::NOT_FOUND, "Sign-in is not set up yet", why));
    }
    let github = directories.iter().filter(|row| row.is_github()).cloned().collect();
    let initiator = restart::initiator(headers).filter(|_| address.is_none());
    // Any site can name a provider, so that never decides among several without a click.
    let needs_click = initiator.is_some() && asked.directory.is_none() && directories.len() > 1;
    let chosen = asked.directory.as_deref().and_then(|id| id.parse::<Id>().ok()).or(initiator);
    if let Some(id) = chosen {
        directories.retain(|row| row.id() == id);
    } else if let Some(address) = address {
        let domain = domain_of(address);
        let has_it = |row: &Directory| row.login.iter().flat_map(|login| &login.domains).any(|own| *own == domain);
        directories.retain(has_it);
    }
    let options =
        SignInOptions { request: &asked.request, github, offers_accounts, watches_tabs: tabs::is_watched(&request) };
    match &directories[..] {
        [_] if needs_click || (offers_accounts && address.is_none() && chosen.is_none()) => {
            choose_directory(options, &directories)
        }
        [one] => leave(context, request, one, address).await,
        [] => choose_address(options, address),
        several if address.is_some() => choose_directory(options, several),
        _ => choose_address(options, None),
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
        tracing::warn!(directory, %error, "a sign-in failed at the identity provider");
        ::metrics::counter!(LOGINS_TOTAL, "outcome" => "failed").increment(1);
        let refused = matches!(error, oidc::Error::Refused(_));
        let status = if refused { StatusCode::FORBIDDEN } else { StatusCode::BAD_GATEWAY };
        Self::new(status, "Sign-in failed", error.to_string())
    }

    /// A page that leads to another attempt at the same login.
    pub(super) fn page(self, context: &IdentityContext, request: &Request) -> Response {
        let other = restart::as_somebody_else(context, request).filter(|_| self.status == StatusCode::FORBIDDEN);
        let links: Vec<_> = [restart::retry(context, request)].into_iter().chain(other).collect();
        problem(self.status, self.heading, &self.why, &links)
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
        problem(self.status, self.heading, &self.why, &[restart::anywhere()])
    }
}

/// Tells the user why a login cannot go on. A terminal on the same machine is told as well, and shows it.
pub(super) fn stopped(context: &IdentityContext, request: &Request, stop: Stop) -> Response {
    let failed = Failed { request: request.clone(), why: stop.why.clone(), at_ms: context.cluster.now_ms() };
    match (request.port, to_text(context, &failed)) {
        (Some(port), Ok(result)) => return_to(port, &result),
        _ => stop.page(context, request),
    }
}

/// Sends the browser back to the terminal that opened it.
fn return_to(port: u16, result: &str) -> Response {
    Redirect::to(&format!("http://127.0.0.1:{port}/?result={result}")).into_response()
}

/// Shared by the pages that find a user's directory.
struct SignInOptions<'a> {
    /// The sealed request.
    request: &'a str,
    offers_accounts: bool,
    watches_tabs: bool,
    /// Directories that use GitHub, which an e-mail address need not lead to.
    github: Vec<Directory>,
}

#[derive(Template)]
#[template(path = "address.html")]
struct AddressPage<'a> {
    options: SignInOptions<'a>,
    unknown: Option<&'a str>,
}

/// Asks for an e-mail address; `unknown` is one that belongs to no directory.
fn choose_address(options: SignInOptions<'_>, unknown: Option<&str>) -> Response {
    render(StatusCode::OK, "Sign in", &AddressPage { options, unknown })
}

#[derive(Template)]
#[template(path = "directories.html")]
struct DirectoriesPage<'a> {
    options: SignInOptions<'a>,
    directories: &'a [Directory],
}

fn choose_directory(options: SignInOptions<'_>, directories: &[Directory]) -> Response {
    render(StatusCode::OK, "Choose how to sign in", &DirectoriesPage { options, directories })
}

/// Sends the browser to the identity provider.
pub(super) async fn leave(
    context: &IdentityContext,
    request: Request,
    directory: &Directory,
    address: Option<&str>,
) -> Response {
    let Some(settings) = &directory.login else { return outdated() };
    let Some(seed) = random() else { return stopped(context, &request, no_randomness().into()) };
    let (redirect_uri, hint) = (context.redirect_uri(settings), address.map(str::to_owned));
    let visit = Visit::new(seed, request, directory.id(), redirect_uri, hint, context.cluster.now_ms());
    let away = match settings.is_saml() {
        true => saml::start(context, directory, settings, &visit).await,
        false => {
            let state = match way_back::to_state(context, &visit) {
                Ok(state) => state,
                Err(problem) => return stopped(context, &visit.request, problem.into()),
            };
            let start = oidc::Start { state: &state, ..openid::start(context, settings, &visit) };
            let url = context.providers.start(settings, &start).await;
            url.map(|url| Redirect::to(&url).into_response())
                .map_err(|error| Stop::at_provider(&directory.name, &error))
        }
    };
    let away = away.and_then(|away| Ok(visits::keep(context, away, &visit, settings.is_saml())?));
    away.unwrap_or_else(|stop| stopped(context, &visit.request, stop))
}

/// The identity provider has sent the browser back.
async fn callback(State(context): State<Arc<IdentityContext>>, headers: HeaderMap, back: Asked<Callback>) -> Response {
    let Ok(Query(back)) = back else { return outdated() };
    let (state, destination) = way_back::from_state(&context, &back.state);
    let found = visits::all(&context, &headers).into_iter().find(|visit| visit.state == state);
    // Someone else's login, one that has ended already, or a link from elsewhere.
    let Some(visit) = found else { return way_back::page(&context, &destination) };
    let response = match visit.has_expired(&context) {
        true => restart::renewed(&context, &visit.request),
        false => openid::returned(&context, &headers, &visit, back)
            .await
            .unwrap_or_else(|stop| stopped(&context, &visit.request, stop)),
    };
    visits::end(&context, &headers, &visit, response)
}

/// Continues with a user whom the provider has signed in: in the terminal, or by asking which machine it is for.
pub(super) async fn proceed(
    context: &IdentityContext,
    headers: &HeaderMap,
    directory: &Directory,
    mut verified: Verified,
) -> Result<Response, Stop> {
    if verified.request.page == phones::add::PATH {
        return phones::add::ask_name(context, verified);
    }
    let now_ms = context.cluster.now_ms();
    let settings = directory.login.as_deref().cloned().unwrap_or_default();
    // Providers remember users for longer than a login may last here.
    if now_ms >= verified.login_ms + life_ms(context, &verified.request, &settings) {
        if !verified.request.anew {
            let request = Request { anew: true, ..verified.request };
            return Ok(leave(context, request, directory, None).await);
        }
        // Google cannot be made to ask again. The login counts, but never as a recent one.
        (verified.login_ms, verified.lacks_time) = (now_ms, true);
    }
    if let Some(why) = verified.request.step_up.missing_in(&verified.strength) {
        return Err(Stop::new(StatusCode::FORBIDDEN, "Stronger authentication required", why));
    }
    let user = verified.user(&context.cluster.state(), directory);
    let user =
        user.map_err(|rejected| Stop::new(StatusCode::FORBIDDEN, "You cannot sign in here", rejected.message))?;
    // `decide` checks this again; here, the user can still be told in the browser.
    let by_code = verified.request.port.is_none();
    if verified.request.is_new && !settings.enrols(by_code) {
        let why = "This machine is not enrolled yet, and this sign-in method cannot enrol it. Sign in with a browser \
             on the machine itself, or ask an administrator for a one-time code.";
        return Err(Stop::new(StatusCode::FORBIDDEN, "This machine is not enrolled", why));
    }
    let name = user.map(|user| user.user_name).or_else(|| verified.address.clone()).unwrap_or_default();
    if let Some(asked) = verified.request.portal.clone() {
        return portal::finish(context, verified, asked).await;
    }
    if verified.request.page == phones::renew::PATH {
        return phones::renew::finish(context, headers, verified).await;
    }
    if verified.request.console {
        let response = Redirect::to(&restart::console_url(context, &verified.request)).into_response();
        return Ok(super::console_cookie::with_cookie(response, &console(context, verified).await?));
    }
    if let Some(port) = verified.request.port {
        return Ok(return_to(port, &to_text(context, &verified)?));
    }
    let nonce = random().ok_or_else(|| Problem::unavailable("no_randomness", "the random number generator failed"))?;
    let (cookie, value) = confirmation_cookie(&nonce);
    let pending = Confirmation { verified, nonce };
    let content = confirmation(&pending.verified.request, to_text(context, &pending)?, now_ms);
    let heading = if name.is_empty() {
        "Sign in on this machine?".to_owned()
    } else {
        format!("Sign in {name} on this machine?")
    };
    Ok(cookies::set(render(StatusCode::OK, &heading, &content), &cookie, &value, LOGIN_MS))
}

/// Name and value of the cookie that ties a confirmation to its browser.
fn confirmation_cookie(nonce: &str) -> (String, String) {
    let hash = sha256(nonce);
    (format!("__Host-selvedge-confirm-{}", hex::encode(&hash[..4])), URL_SAFE_NO_PAD.encode(hash))
}

/// How long a login may last after the user proved who they are.
pub(super) fn life_ms(context: &IdentityContext, request: &Request, settings: &spec::Directory) -> u64 {
    let group = request.portal.as_ref().and_then(|portal| context.cluster.state().by_id::<PortalGroup>(portal.group));
    let life_ms_max = match request.purpose {
        Purpose::Client => group.map_or(u64::MAX, |group| group.spec.login_life_ms()),
        Purpose::Admin => ADMIN_LOGIN_MS_MAX,
    };
    settings.login_life_ms().min(life_ms_max)
}

#[derive(Template)]
#[template(path = "confirm.html")]
struct ConfirmPage {
    machine: String,
    address: IpAddr,
    requested: String,
    purpose: &'static str,
    /// The sealed [`Confirmation`].
    sealed: String,
}

/// Shows which machine asks for the login, and where it is.
fn confirmation(request: &Request, sealed: String, now_ms: u64) -> ConfirmPage {
    let minutes = now_ms.saturating_sub(request.at_ms) / 60_000;
    let requested = match minutes {
        0 => "just now".to_owned(),
        1 => "a minute ago".to_owned(),
        minutes => format!("{minutes} minutes ago"),
    };
    let purpose = match request.purpose {
        Purpose::Client => "Access to your applications",
        Purpose::Admin => "Administration of the cluster",
    };
    ConfirmPage { machine: request.machine.clone(), address: request.source, requested, purpose, sealed }
}

#[derive(Deserialize)]
struct Entered {
    code: Option<String>,
}

/// Asks for the code that a terminal shows, and goes on with its request.
async fn enter_code(
    State(context): State<Arc<IdentityContext>>,
    axum::Extension(Source(source)): axum::Extension<Source>,
    entered: Asked<Entered>,
) -> Response {
    let Ok(Query(entered)) = entered else { return ask_code(None) };
    let Some(code) = entered.code.filter(|code| !code.trim().is_empty()) else { return ask_code(None) };
    if take(&context, Who::Failures(selvedge_proto::places::prefix(source.ip()))).is_err() {
        let link = Link { label: "Enter the code again", url: "/login/code".to_owned() };
        return problem(StatusCode::TOO_MANY_REQUESTS, "Too many attempts", "Try again in a minute.", &[link]);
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

#[derive(Template)]
#[template(path = "code.html")]
struct CodePage<'a> {
    why_again: Option<&'a str>,
}

fn ask_code(why_again: Option<&str>) -> Response {
    render(StatusCode::OK, "Sign in with a code", &CodePage { why_again })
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
async fn confirm(
    State(context): State<Arc<IdentityContext>>,
    headers: HeaderMap,
    Form(form): Form<Confirmed>,
) -> Response {
    let now_ms = context.cluster.now_ms();
    let Some(Confirmation { verified, nonce }) = from_text(&context, &form.confirmation) else { return outdated() };
    if now_ms >= verified.at_ms + LOGIN_MS {
        return restart::expired(&context, &verified.request);
    }
    let (name, value) = confirmation_cookie(&nonce);
    if cookie(&headers, &name) != Some(&*value) {
        return outdated();
    }
    let Some(code_sha256) = verified.request.code_sha256.as_deref().and_then(|code| hex::decode(code).ok()) else {
        return outdated();
    };
    let request = verified.request.clone();
    let answer = match seal(&context, &Verified { at_ms: now_ms, ..verified }) {
        Ok(answer) => answer,
        Err(error) => return stopped(&context, &request, error.into()),
    };
    let body = Body::AnswerLoginCode(AnswerLoginCode { code_sha256, answer });
    match context.cluster.propose(Asker::BROKER, body, None).await {
        Ok(_) => {
            let page = render(StatusCode::OK, "You are signed in", &SignedInPage { is_for_terminal: true });
            cookies::delete(page, &name)
        }
        Err(error) => stopped(&context, &request, Stop::new(StatusCode::CONFLICT, "Sign-in failed", error.to_string())),
    }
}

/// 32 random bytes as text; `None` if the system random number generator fails.
fn random() -> Option<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    Some(URL_SAFE_NO_PAD.encode(bytes))
}

/// Where the browser of an administrator signs in for a page of the console.
pub fn for_console(context: &IdentityContext, source: IpAddr, page: &str) -> Result<String, Problem> {
    let request = Request { page: super::console_page(page).to_owned(), ..console_request(context, source) };
    Ok(format!("{}/login?request={}", context.public_url, to_text(context, &request)?))
}

pub(super) fn console_request(context: &IdentityContext, source: IpAddr) -> Request {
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
        page: String::new(),
        portal: None,
        step_up: Strength::default(),
        refused_scopes: Vec::new(),
        at_ms: context.cluster.now_ms(),
    }
}
