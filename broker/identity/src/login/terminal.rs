//! The terminal's part of a login: asking for one, and turning the result into a grant for a device or a secret for the
//! administrators' API.

use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::bearer::{LOGIN_PREFIX, new_secret, sha256};
use selvedge_broker_context::change::By;
use selvedge_broker_context::input::{Input, Whole, json};
use selvedge_broker_context::issuing::{self, Enrolled};
use selvedge_broker_context::route::Source;
use selvedge_broker_context::{Problem, limit, proof};
use selvedge_broker_core::issuer::Csr;
use selvedge_broker_core::overload::Work;
use selvedge_broker_core::secrets::Field;
use selvedge_domain::command::{AskLoginCode, LogIn, LogInOn, LogOut, NewDevice, Subject, UserFields};
use selvedge_domain::rows::{
    AUTH_TIME, Broker, BrokerRole, ClaimValues, Directory, Login, LoginCode, SecretScope, User,
};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Asker, Body, Id, State as Applied};
use selvedge_proto::identity::{Anchors, Authorities, Peer};
use selvedge_proto::renewal::Renewal;
use selvedge_proto::tls::system_time;
use serde::{Deserialize, Serialize};

use super::browser::code_sha256;
use super::sealed::{from_text, open, seal, to_text};
use super::{Failed, LOGIN_MS, Purpose, RESULT_MS, Request, Strength, Verified};
use crate::{IdentityContext, LOGINS_TOTAL, Route};

/// Letters of a code: consonants, so that it is easy to read and spells nothing.
const CODE_LETTERS: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
/// Letters in a code.
const CODE_LENGTH: usize = 8;
/// How often a terminal may ask whether its code was confirmed, in seconds.
const POLL_S: u64 = 2;
/// Longest name of a machine.
const MACHINE_CHARS_MAX: usize = 128;
/// Path of the request that finishes a login.
const FINISH: &str = "/login/v1/finish";

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/login/v1/begin", post(begin)),
        route("/login/v1/code", post(ask)),
        route(FINISH, post(finish)),
        route("/login/v1/logout", post(log_out)),
    ]
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Begin {
    purpose: Purpose,
    challenge: String,
    /// The loopback port on which the terminal waits; without one, it gets a code.
    #[serde(default)]
    port: Option<u16>,
    #[serde(default)]
    machine: String,
    #[serde(default)]
    anew: bool,
    #[serde(default)]
    is_new: bool,
    /// What the login must have.
    #[serde(default)]
    methods: Vec<String>,
    #[serde(default)]
    levels: Vec<String>,
}

#[derive(Serialize)]
struct Begun {
    url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    interval_s: u64,
    expires_in_s: u64,
}

async fn begin(
    State(context): State<Arc<IdentityContext>>,
    request: axum::extract::Request,
) -> Result<Json<Begun>, Problem> {
    let source = limit::limit_login(&context, &request)?;
    let Input(begin) = <Input<Begin> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let is_digest = hex::decode(&begin.challenge).is_ok_and(|bytes| bytes.len() == 32);
    if !is_digest || begin.port == Some(0) {
        return Err(Problem::invalid("`challenge` must be a hexadecimal SHA-256 hash, and `port` a valid port number"));
    }
    if begin.port.is_none() && begin.purpose == Purpose::Admin {
        return Err(Problem::invalid("administrators sign in with a browser on the same machine, not with a code"));
    }
    // An administrator may be signing in to revoke something.
    if begin.purpose == Purpose::Client {
        selvedge_broker_context::limit::admit(&context, Work::SignIn, source.ip().to_canonical())?;
    }
    let mut request = Request {
        purpose: begin.purpose,
        challenge: begin.challenge,
        port: begin.port,
        code_sha256: None,
        machine: begin.machine.chars().filter(|c| !c.is_control()).take(MACHINE_CHARS_MAX).collect(),
        source: source.ip().to_canonical(),
        anew: begin.anew,
        is_new: begin.is_new,
        console: false,
        page: String::new(),
        portal: None,
        step_up: Strength::new(begin.methods, begin.levels),
        refused_scopes: Vec::new(),
        at_ms: context.cluster.now_ms(),
    };
    let (public_url, expires_in_s) = (&context.public_url, LOGIN_MS / 1_000);
    if request.port.is_some() {
        let url = format!("{public_url}/login?request={}", to_text(&context, &request)?);
        return Ok(Json(Begun { url, code: None, interval_s: POLL_S, expires_in_s }));
    }
    // A code is a row in the state.
    limit::take(
        &context,
        selvedge_broker_context::limit::Who::Enrolments(selvedge_proto::places::prefix(source.ip())),
    )?;
    let code = new_code().ok_or_else(no_randomness)?;
    let hash = code_sha256(&code);
    request.code_sha256 = Some(hex::encode(hash));
    let ask = AskLoginCode { code_sha256: hash.to_vec(), request: seal(&context, &request)? };
    context.cluster.propose(Asker::BROKER, Body::AskLoginCode(ask), None).await?;
    let url = format!("{public_url}/login/code");
    Ok(Json(Begun { url, code: Some(code), interval_s: POLL_S, expires_in_s }))
}

/// Generates a code such as `BCDF-GHJK`.
fn new_code() -> Option<String> {
    let mut bytes = [0; 64];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    // Larger values would make the first letters more likely.
    let even = bytes.iter().filter(|byte| **byte < 240).map(|byte| CODE_LETTERS[usize::from(*byte) % 20] as char);
    let letters: Vec<char> = even.take(CODE_LENGTH).collect();
    let (first, second) = letters.split_at_checked(CODE_LENGTH / 2)?;
    (letters.len() == CODE_LENGTH).then(|| format!("{}-{}", String::from_iter(first), String::from_iter(second)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ask {
    code: String,
    verifier: String,
}

#[derive(Serialize)]
struct Asked {
    /// None until the user has confirmed.
    result: Option<String>,
}

/// Tells a terminal whether its code was confirmed.
async fn ask(
    State(context): State<Arc<IdentityContext>>,
    request: axum::extract::Request,
) -> Result<Json<Asked>, Problem> {
    limit::limit_login(&context, &request)?;
    let Input(ask) = <Input<Ask> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let row = context.cluster.state().row::<LoginCode>(&code_sha256(&ask.code));
    let row = row.filter(|row| row.expires_ms > context.cluster.now_ms());
    let row =
        row.ok_or_else(|| Problem::new(StatusCode::GONE, "expired", "the code has expired", "run the command again"))?;
    let asked = open::<Request>(&context, &row.request);
    if asked.is_none_or(|asked| !is_verifier(&asked, &ask.verifier)) {
        return Err(Problem::forbidden("`verifier` does not belong to this code"));
    }
    let verified = row.answer.and_then(|answer| open::<Verified>(&context, &answer));
    let result = verified.map(|verified| to_text(&context, &verified)).transpose()?;
    Ok(Json(Asked { result }))
}

fn is_verifier(request: &Request, verifier: &str) -> bool {
    verify_slices_are_equal(hex::encode(sha256(verifier)).as_bytes(), request.challenge.as_bytes()).is_ok()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Finish {
    result: String,
    verifier: String,
    /// An enrolled device proves its key.
    #[serde(default)]
    device: Option<Renewal>,
    /// A new device requests a certificate.
    #[serde(default)]
    csr: Option<String>,
}

/// Who is logged in.
#[derive(Serialize)]
struct Who {
    user_name: String,
    directory: String,
    expires_ms: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    awaits_approval: bool,
}

/// Who is logged in, and what the terminal needs.
#[derive(Serialize)]
struct Finished {
    #[serde(flatten)]
    who: Who,
    /// The grant of an enrolled device.
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<String>,
    /// The identity of a new device.
    #[serde(skip_serializing_if = "Option::is_none")]
    enrolled: Option<Enrolled>,
    /// For administrators.
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<Admin>,
}

/// What an administrator's terminal stores.
#[derive(Serialize)]
struct Admin {
    token: String,
    roles: Vec<&'static str>,
    anchors: Anchors,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorities: Option<Authorities>,
    trust_domain: String,
    /// `host:port` of all web listeners.
    webs: Vec<String>,
}

async fn finish(
    State(context): State<Arc<IdentityContext>>,
    request: axum::extract::Request,
) -> Result<Response, Problem> {
    limit::limit_login(&context, &request)?;
    let Whole(bytes) = <Whole as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let finish: Finish = json(&bytes)?;
    let now_ms = context.cluster.now_ms();
    let failed = from_text::<Failed>(&context, &finish.result).filter(|failed| now_ms < failed.at_ms + RESULT_MS);
    if let Some(failed) = failed.filter(|failed| is_verifier(&failed.request, &finish.verifier)) {
        return Err(Problem::forbidden(failed.why));
    }
    let verified =
        from_text::<Verified>(&context, &finish.result).filter(|verified| now_ms < verified.at_ms + RESULT_MS);
    let verified = verified.filter(|verified| is_verifier(&verified.request, &finish.verifier));
    let verified =
        verified.ok_or_else(|| Problem::forbidden("the sign-in has expired or belongs to another terminal"))?;
    if verified.request.purpose == Purpose::Client && context.issuer.is_none() {
        return forward(&context, &bytes).await;
    }
    // Runs to completion even if the caller disconnects.
    let task = selvedge_proto::spawn(async move {
        match verified.request.purpose {
            Purpose::Client => client(&context, verified, finish).await,
            Purpose::Admin => admin(&context, verified, false).await,
        }
    });
    let finished = task.await.map_err(|error| Problem::internal(&error))??;
    Ok((StatusCode::CREATED, Json(finished)).into_response())
}

/// Passes the request on to a broker that signs certificates.
async fn forward(context: &IdentityContext, body: &[u8]) -> Result<Response, Problem> {
    let state = context.cluster.state();
    let body = std::str::from_utf8(body).map_err(|_| Problem::malformed("the request body is not valid UTF-8"))?;
    let issuers = state.rows::<Broker>().filter(|broker| {
        !broker.removed
            && broker.has(BrokerRole::Issuer)
            && !broker.web.is_empty()
            && broker.node != context.cluster.node()
    });
    for issuer in issuers {
        match selvedge_proto::https::post(&issuer.web, context.anchors.pin(), &system_time(), FINISH, body).await {
            Ok((status, bytes)) => {
                let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
                return Ok((status, [(http::header::CONTENT_TYPE, "application/json")], bytes).into_response());
            }
            Err(error) => tracing::warn!(broker = issuer.name, %error, "cannot forward a sign-in to another broker"),
        }
    }
    Err(issuing::elsewhere(&state))
}

async fn client(context: &IdentityContext, verified: Verified, finish: Finish) -> Result<Finished, Problem> {
    let issuer = context.issuer.clone().ok_or_else(|| issuing::elsewhere(&context.cluster.state()))?;
    let (on, proof) = match (finish.device, finish.csr) {
        (Some(renewal), None) => {
            let peer = proof::proven(context, &renewal)?;
            let state = context.newest().await?;
            let Subject::Device(device) = proof::stands(context, &state, &peer)? else {
                return Err(Problem::forbidden("only devices can sign in"));
            };
            (LogInOn::Device(device), Proof::Device(peer))
        }
        (None, Some(csr)) => {
            let csr = STANDARD.decode(csr).map_err(|_| Problem::invalid("`csr` is not valid base64"))?;
            let proven = Csr::parse(&csr).map_err(|error| Problem::invalid(error.to_string()))?;
            proven.check_asks_nothing().map_err(|error| Problem::invalid(error.to_string()))?;
            issuing::check_ca_not_expired(context)?;
            let new = NewDevice {
                name: verified.request.machine.clone(),
                key_sha256: proven.spki_sha256().to_vec(),
                by_code: verified.request.port.is_none(),
            };
            (LogInOn::NewDevice(new), Proof::Csr(csr))
        }
        _ => return Err(Problem::invalid("either `device` or `csr` is required")),
    };
    let login = log_in(context, verified, on).await?;
    let device = login.device.unwrap_or_default();
    let (grant, enrolled) = match proof {
        Proof::Device(peer) => {
            let grant = issuing::grant_of(&context.cluster.state(), &issuer, device, &peer.spki_sha256)?;
            (Some(STANDARD.encode(grant)), None)
        }
        Proof::Csr(csr) => (None, Some(issuing::certified(context, &issuer, device, &csr).await?)),
    };
    Ok(Finished { who: Who::of(&context.cluster.state(), &login), grant, enrolled, admin: None })
}

enum Proof {
    Device(Peer),
    Csr(Vec<u8>),
}

/// Logs in a user in the browser itself, and returns the credential.
pub(super) async fn console(context: &IdentityContext, verified: Verified) -> Result<String, Problem> {
    let finished = admin(context, verified, true).await?;
    finished.admin.map(|admin| admin.token).ok_or_else(no_randomness)
}

/// `in_browser` also logs in users who have no role: they have pages of their own.
async fn admin(context: &IdentityContext, verified: Verified, in_browser: bool) -> Result<Finished, Problem> {
    let token = new_secret(LOGIN_PREFIX).ok_or_else(no_randomness)?;
    let hash = sha256(&token).to_vec();
    // Under the first rules, there are no such pages.
    let login = log_in(context, verified, if in_browser { LogInOn::Own(hash) } else { LogInOn::Api(hash) }).await?;
    let state = context.cluster.state();
    let user = state.by_id::<User>(login.user.unwrap_or_default()).unwrap_or_default();
    let mut roles: Vec<_> =
        state.roles_in(&login, &user).map(|role| role.name()).filter(|role| *role != "none").collect();
    roles.sort_unstable();
    roles.dedup();
    let brokers = state.rows::<Broker>().filter(|broker| !broker.removed && !broker.web.is_empty());
    let anchors = (*context.anchors).clone();
    let admin = Admin {
        token,
        roles,
        authorities: anchors.authorities(),
        anchors,
        trust_domain: state.cluster().unwrap_or_default().trust_domain,
        webs: brokers.map(|broker| broker.web).collect(),
    };
    Ok(Finished { who: Who::of(&state, &login), grant: None, enrolled: None, admin: Some(admin) })
}

impl Who {
    fn of(state: &Applied, login: &Login) -> Self {
        let user = state.by_id::<User>(login.user.unwrap_or_default()).unwrap_or_default();
        let directory = user.directory.and_then(|id| state.by_id::<Directory>(id));
        let directory = directory.map(|directory| directory.name).unwrap_or_default();
        let device = login.device.and_then(|id| state.by_id::<selvedge_domain::rows::Device>(id));
        let awaits_approval = device.is_some_and(|device| device.unapproved);
        Self { user_name: user.user_name, directory, expires_ms: login.expires_ms, awaits_approval }
    }
}

/// Commits and records a login.
pub(super) async fn log_in(context: &IdentityContext, verified: Verified, on: LogInOn) -> Result<Login, Problem> {
    let github = super::github::current_member(context, &verified).await?.map(Box::new);
    let state = context.cluster.state();
    let name = new_secret("").ok_or_else(no_randomness)?;
    let refresh_token = match &verified.refresh_token {
        Some(token) => {
            let of = Field { kind: &Table::Login.name(), name: &name, field: selvedge_domain::decide::REFRESH_TOKEN };
            let sealed = context.secrets.seal(&state, SecretScope::Web, of, token.as_bytes());
            Some(sealed.map_err(|error| Problem::internal(&error))?)
        }
        None => None,
    };
    let fields = verified.address.as_ref().map(|address| UserFields {
        user_name: address.clone(),
        display_name: verified.name.clone().unwrap_or_default(),
        attributes: serde_json::json!({ "emails": [{ "value": address, "primary": true }] }).to_string(),
        ..UserFields::default()
    });
    let target = match &on {
        LogInOn::Device(device) => format!("device/{device}"),
        LogInOn::NewDevice(new) => format!("device:{}", new.name),
        LogInOn::NewPhone(new) => format!("device:{}", new.name),
        LogInOn::Api(_) | LogInOn::Own(_) => "api".to_owned(),
        LogInOn::Portal(_) => "portal".to_owned(),
    };
    let row = state.by_id::<Directory>(verified.directory).and_then(|directory| directory.login);
    let method = match row {
        _ if verified.local.is_some() => Login::LOCAL,
        Some(settings) if settings.is_saml() => "saml",
        _ if github.is_some() => Login::GITHUB,
        _ => "oidc",
    };
    let body = Body::LogIn(LogIn {
        directory: verified.directory,
        subject: verified.subject.clone(),
        fields,
        login_ms: verified.login_ms,
        method: method.to_owned(),
        name: name.clone(),
        refresh_token,
        on: Some(on),
        claims: verified
            .claims
            .values
            .clone()
            .into_iter()
            .map(|(name, values)| (name, ClaimValues { values }))
            .collect(),
        omitted: verified
            .claims
            .omitted
            .iter()
            .cloned()
            .chain(verified.lacks_time.then(|| AUTH_TIME.to_owned()))
            .collect(),
        methods: verified.strength.methods.clone(),
        levels: verified.strength.levels.clone(),
        provider_session: verified.provider_session.clone(),
        local: verified.local,
        github,
    });
    let result = context.propose_checked(Asker::BROKER, body, None).await;
    let after = context.cluster.state();
    let directory = after.by_id::<Directory>(verified.directory).unwrap_or_default();
    let user = verified.user(&after, &directory).ok().flatten();
    let actor =
        user.as_ref().map_or_else(|| format!("directory/{}", verified.directory), |user| format!("user/{}", user.id()));
    let called = user.map_or_else(|| verified.subject.clone(), |user| user.user_name);
    let by = By { actor: &actor, name: &called, source: &verified.request.source.to_string() };
    context.record(by, "login", &target, &state, &result).await;
    ::metrics::counter!(LOGINS_TOTAL, "outcome" => if result.is_ok() { "done" } else { "refused" }).increment(1);
    result?;
    let login = context.newest().await?.find::<Login>(IndexKey::name(&name));
    login.ok_or_else(|| Problem::conflict("the sign-in has already ended"))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct End {
    /// A device proves its key.
    #[serde(default)]
    device: Option<Renewal>,
    /// An administrator presents the secret of the login.
    #[serde(default)]
    token: Option<String>,
}

/// Ends a login. Succeeds if it has already ended.
async fn log_out(
    State(context): State<Arc<IdentityContext>>,
    request: axum::extract::Request,
) -> Result<StatusCode, Problem> {
    let source: Option<Source> = request.extensions().get().copied();
    limit::limit_as(selvedge_broker_context::limit::Who::Logouts, &context, &request)?;
    let Input(end) = <Input<End> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let state = context.newest().await?;
    let login = match (end.device, end.token) {
        (Some(renewal), None) => {
            let peer = proof::proven(&context, &renewal)?;
            state.login_on(peer.id.id().parse::<Id>().unwrap_or_default())
        }
        (None, Some(token)) => state.find::<Login>(IndexKey::secret(&sha256(&token))),
        _ => return Err(Problem::invalid("either `device` or `token` is required")),
    };
    if let Some(login) = login {
        end_login(&context, &state, &login, source).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Ends the login that a secret belongs to, if it belongs to one.
pub async fn end_login_with(context: &IdentityContext, secret: &str, source: Source) -> Result<(), Problem> {
    let state = context.newest().await?;
    match state.find::<Login>(IndexKey::secret(&sha256(secret))) {
        Some(login) => end_login(context, &state, &login, Some(source)).await,
        None => Ok(()),
    }
}

pub(super) async fn end_login(
    context: &IdentityContext,
    state: &Applied,
    login: &Login,
    source: Option<Source>,
) -> Result<(), Problem> {
    let result =
        context.propose_checked(Asker::BROKER, Body::LogOut(LogOut { login: login.id(), refused: false }), None).await;
    let user = login.user.unwrap_or_default();
    let name = state.by_id::<User>(user).unwrap_or_default().user_name;
    let source = source.map(|Source(source)| source.to_string()).unwrap_or_default();
    let target = target_of(login);
    let by = By { actor: &format!("user/{user}"), name: &name, source: &source };
    context.record(by, "logout", &target, state, &result).await;
    result?;
    Ok(())
}

/// Where a login is, for audit records.
pub(super) fn target_of(login: &Login) -> String {
    match (login.device, &login.browser) {
        (Some(device), _) => format!("device/{device}"),
        (None, Some(_)) => "portal".to_owned(),
        (None, None) => "api".to_owned(),
    }
}

pub(super) fn no_randomness() -> Problem {
    Problem::unavailable("no_randomness", "the system random number generator failed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_easy_to_read_and_can_be_typed_in_any_form() {
        let code = new_code().unwrap();
        assert!(code.len() == 9 && code.bytes().all(|c| c == b'-' || CODE_LETTERS.contains(&c)), "{code}");
        assert_ne!(code, new_code().unwrap());
        assert_eq!(code_sha256(&code), code_sha256(&format!(" {} ", code.to_lowercase().replace('-', " "))));
    }
}
