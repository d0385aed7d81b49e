//! Enrolment: exchanges a secret with a limited number of uses, and proof of a key, for a certificate.
//!
//! **Invariant:** the proof of possession is checked before anything is proposed, and a certificate is signed only for
//! a committed enrolment.
//!
//! Secrets are bound to a role, a target, a number of uses and an expiry time. Repeating a request with the same key
//! returns the same result.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use selvedge_api::enrolment::{KeyKind as Asked, PeerView, Site};
use selvedge_broker_core::issuer::{Csr, Issued, Issuer};
use selvedge_broker_edge::{knock, push};
use selvedge_domain::command::{Enrol, Subject};
use selvedge_domain::limits::CODE_LOGIN_MS;
use selvedge_domain::rows::{AuthorityStanding, Broker, BrokerRole, Device, EnrolKey, EnrolKind, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{ActorKind, Asker, Body, Credential, Id, Rejected, RejectedCode, State as Applied};
use selvedge_proto::control::{BrokerList, Brokers, LoginGrant};
use selvedge_proto::grant::{self, GRANT_VERSION};
use selvedge_proto::identity::{AUTHORITIES_PATH, Anchors, Authorities, chain_pem};
use selvedge_proto::places::prefix;
use serde::{Deserialize, Serialize};

use super::auth::{self, Need};
use super::change::By;
use super::input::Input;
use super::limit::Who;
use super::listener::Source;
use super::metrics::REQUESTS_REFUSED_TOTAL;
use super::router::Route;
use super::{Context, EnrolSecret, Problem, sha256};
use selvedge_broker_edge::standing;

/// Under rules version 1, how long a repeated device enrolment still returns its login; after that a new code is needed.
pub const GRANT_REPEAT_MS: u64 = 600_000;

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/enrol/v1", post(enrol)),
        route("/enrol/v1/site", post(site)),
        route(AUTHORITIES_PATH, post(authorities)),
    ]
}

/// The signed history of the CA, for machines that have missed a rotation. It is public, and callers verify it themselves.
async fn authorities(State(context): State<Arc<Context>>, request: Request) -> Result<Json<Authorities>, Problem> {
    // After an emergency rotation, a whole office asks at once.
    limit_login(&context, &request)?;
    context.anchors.authorities().map(Json).ok_or_else(|| Problem::not_found("the CA has no published history yet"))
}

/// The settings that a new broker must share with the others. They are public anyway.
async fn site(State(context): State<Arc<Context>>) -> Json<Site> {
    let acme_directory = context.site.acme.as_ref().map(|acme| acme.directory.clone());
    Json(Site { public_url: Some(context.login.public_url.clone()), acme_directory })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnrolRequest {
    secret: String,
    kind: Asked,
    #[serde(default)]
    name: String,
    csr: String,
    /// For brokers: the node ID in decimal.
    #[serde(default)]
    node: Option<String>,
    /// For brokers: names and addresses to include in the certificate besides the ID.
    #[serde(default)]
    hosts: Vec<String>,
}

/// The enrolled identity, and everything it needs to start.
#[derive(Serialize)]
pub(super) struct Enrolled {
    id: String,
    spiffe: String,
    chain: Vec<String>,
    anchors: Anchors,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorities: Option<Authorities>,
    trust_domain: String,
    cluster_id: String,
    not_after_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<String>,
    knock_keys: Vec<String>,
    brokers: SignedBrokers,
    hold_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer_sealed: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    peers: Vec<PeerView>,
    /// For brokers: the roles in their row.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<&'static str>,
}

#[derive(Serialize)]
struct SignedBrokers {
    list: String,
    signature: String,
    signer: String,
}

async fn enrol(State(context): State<Arc<Context>>, request: Request) -> Result<Response, Problem> {
    let source = limit(&context, &request)?;
    let Input(request) =
        <Input<EnrolRequest> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    // Runs to completion even if the caller disconnects: using up a secret must produce its certificate.
    let task = tokio::spawn(async move { whole(&context, request, source).await });
    let enrolled = task.await.map_err(|error| Problem::internal(&error))??;
    Ok((StatusCode::CREATED, Json(enrolled)).into_response())
}

/// Applies the rate limit for enrolments and renewals, and returns the caller's address.
pub(super) fn limit(context: &Context, request: &Request) -> Result<SocketAddr, Problem> {
    limit_as(Who::Enrolments, context, request)
}

/// The same for the steps of a login.
pub(super) fn limit_login(context: &Context, request: &Request) -> Result<SocketAddr, Problem> {
    limit_as(Who::Logins, context, request)
}

/// The same for any limit per address prefix.
pub(super) fn limit_as(
    who: fn(std::net::IpAddr) -> Who,
    context: &Context,
    request: &Request,
) -> Result<SocketAddr, Problem> {
    let source = request.extensions().get::<Source>().map(|source| source.0);
    let source = source.ok_or_else(|| Problem::malformed("the caller's address is unknown"))?;
    take(context, who(prefix(source.ip())))?;
    Ok(source)
}

/// Takes a token from a caller's bucket.
pub(super) fn take(context: &Context, who: Who) -> Result<(), Problem> {
    context.limiter.take(who, Instant::now()).map_err(|retry_after_s| {
        ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "rate").increment(1);
        Problem::too_many(retry_after_s)
    })
}

async fn whole(context: &Context, request: EnrolRequest, source: SocketAddr) -> Result<Enrolled, Problem> {
    let kind = EnrolKind::from(request.kind);
    if !EnrolSecret::is_one(&request.secret) {
        return Err(Problem::invalid("`secret` is not a join token"));
    }
    let node = match (kind, &request.node) {
        (EnrolKind::Broker, Some(node)) => node.parse().ok().filter(|node| *node != 0),
        (EnrolKind::Broker, None) => None,
        _ => Some(0),
    };
    let node: u64 = node.ok_or_else(|| Problem::invalid("`node` must be the broker's node ID in decimal"))?;
    let csr = STANDARD.decode(&request.csr).map_err(|_| Problem::invalid("`csr` is not valid base64"))?;
    let proven = Csr::parse(&csr).map_err(|error| Problem::invalid(error.to_string()))?;
    proven.check_asks_nothing().map_err(|error| Problem::invalid(error.to_string()))?;
    let issuer = context.issuer.clone().ok_or_else(|| elsewhere(&context.cluster.state()))?;

    if kind != EnrolKind::Broker {
        check_ca_not_expired(context)?;
    }
    let credential = Credential::new(request.secret.as_str());
    let secret_sha256 = credential.sha256();
    // Unknown secrets are never proposed, so that strangers cannot fill the log.
    let (state, actor) = auth::whose(context, &credential).await?;
    let Some(actor) = actor.filter(|actor| actor.kind == ActorKind::Enrolment) else {
        ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "credential").increment(1);
        return Err(Rejected::new(RejectedCode::KeyUnknown, "unknown join token").into());
    };
    let key = state.find::<EnrolKey>(IndexKey::secret(&secret_sha256)).unwrap_or_default();
    let key_sha256 = proven.spki_sha256();
    let name = request.name.clone();
    let body = Body::Enrol(Enrol {
        secret_sha256: secret_sha256.to_vec(),
        kind: kind as i32,
        key_sha256: key_sha256.to_vec(),
        name: name.clone(),
        node,
    });
    let result = context.propose_checked(Asker::holder(actor, credential), body, None).await;
    let target = match &result {
        Ok(done) => done.ids.last().map_or_else(|| format!("broker/{node}"), |id| format!("{}/{id}", kind.as_str())),
        Err(_) => format!("{}:{name}", kind.as_str()),
    };
    let actor = format!("enrolment/{}", key.id());
    let by = By { actor: &actor, name: &key.name, source: &source.to_string() };
    context.record(by, "enrol", &target, &state, &result).await;
    let done = result?;
    let made = match kind {
        EnrolKind::Broker => Some(Subject::Broker(node)),
        kind => done.ids.last().and_then(|id| kind.subject(*id)),
    };
    let made = made.ok_or_else(|| Problem::conflict("the enrolment did not create an identity"))?;
    let issued = certify(context, &issuer, &made, &request.hosts, &csr).await?;
    answer(context, &issuer, &made, &issued, &request.secret).await
}

/// Signs a certificate and commits it to the log before anyone receives it.
async fn certify(
    context: &Context,
    issuer: &Issuer,
    made: &Subject,
    hosts: &[String],
    csr: &[u8],
) -> Result<Issued, Problem> {
    let now_ms = context.cluster.now_ms();
    let kind = standing::certificate_kind(made.kind()).expect("every subject has a kind");
    let issued = match made {
        Subject::Broker(_) if !hosts.is_empty() => issuer.issue_broker(&made.id_text(), hosts, csr, now_ms),
        _ => issuer.issue(kind, &made.id_text(), csr, now_ms),
    };
    let issued = issued.map_err(refused_request)?;
    context.cluster.propose(Asker::BROKER, issued.command(*made, None, &context.cluster.state()), None).await?;
    Ok(issued)
}

/// Keeps a join token from being used up, and an identity from being created, if no certificate can follow.
pub(super) fn check_ca_not_expired(context: &Context) -> Result<(), Problem> {
    match context.cluster.state().authority_standing(context.anchors.signing_serial()) {
        AuthorityStanding::Trusted { expires_ms } if expires_ms <= context.cluster.now_ms() => {
            Err(refused_request(selvedge_broker_core::issuer::Error::Expired))
        }
        _ => Ok(()),
    }
}

/// Converts the issuer's error to a problem.
pub(super) fn refused_request(error: selvedge_broker_core::issuer::Error) -> Problem {
    use selvedge_broker_core::issuer::Error;
    match error {
        Error::Request(_) | Error::Host(_) | Error::Hosts(_) => Problem::invalid(error.to_string()),
        // Not a refusal, after which a machine would stop trying.
        Error::Expired => Problem::unavailable("ca_expired", error.to_string()),
        Error::NoKeys => Problem::unavailable("no_issuer", error.to_string()),
        other => Problem::internal(&other),
    }
}

pub(super) async fn answer(
    context: &Context,
    issuer: &Issuer,
    made: &Subject,
    issued: &Issued,
    secret: &str,
) -> Result<Enrolled, Problem> {
    let (state, now_ms) = (context.cluster.state(), context.cluster.now_ms());
    let cluster = state.cluster().unwrap_or_default();
    let encoded = |bytes: &[u8]| STANDARD.encode(bytes);
    let grant = match made {
        Subject::Device(id) if only_enrols(&state, *id) => None,
        Subject::Device(id) => Some(grant_of(&state, issuer, *id, &issued.spki_sha256, now_ms)?),
        _ => None,
    };
    let (row, peers) = match made {
        Subject::Broker(node) => (state.broker(*node), peers(&state, made)),
        _ => (None, Vec::new()),
    };
    let issuer_sealed = match row.as_ref().is_some_and(|row| row.has(BrokerRole::Issuer)) {
        true => {
            let key = sha256(&format!("selvedge issuer seal{secret}"));
            Some(encoded(&issuer.seal_for(&key).map_err(|error| Problem::internal(&error))?))
        }
        false => None,
    };
    let brokers = brokers(context, issuer, &state, now_ms)?;
    let anchors = (*context.anchors).clone();
    Ok(Enrolled {
        id: made.id_text(),
        spiffe: issued.id.to_string(),
        chain: issued.chain.iter().map(|certificate| chain_pem(std::slice::from_ref(certificate))).collect(),
        authorities: anchors.authorities(),
        anchors,
        trust_domain: cluster.trust_domain,
        cluster_id: hex::encode(&cluster.cluster_id),
        not_after_ms: issued.not_after_ms,
        grant: grant.as_deref().map(encoded),
        knock_keys: knock::keys_at(&cluster.knock_secret, now_ms).iter().map(|key| encoded(key)).collect(),
        brokers: SignedBrokers {
            list: encoded(&brokers.list),
            signature: encoded(&brokers.signature),
            signer: encoded(&brokers.signer),
        },
        hold_ms: cluster.hold_ms,
        issuer_sealed,
        peers,
        roles: row.iter().flat_map(|row| row.roles().map(BrokerRole::name)).collect(),
    })
}

/// Returns true if a device was enrolled by a code that signs nobody in.
fn only_enrols(state: &Applied, device: Id) -> bool {
    let user = state.by_id::<Device>(device).and_then(|device| state.by_id::<User>(device.user?));
    user.is_some_and(|user| !state.codes_sign_in(&user)) && state.login_on(device).is_none()
}

/// Signs the grant of whoever is logged in on a device, bound to the device's key.
pub(super) fn grant_of(
    state: &Applied,
    issuer: &Issuer,
    device: Id,
    key_sha256: &[u8],
    now_ms: u64,
) -> Result<Vec<u8>, Problem> {
    let device = state.by_id::<Device>(device).filter(|device| !device.revoked && !device.disabled);
    let login = device.as_ref().and_then(|device| state.login_on(device.id()));
    // Rules of version 1 have no logins: there, the owner of a device is logged in on it.
    let owner = device.as_ref().filter(|_| state.version() < 2).and_then(|device| device.user);
    let user = login.as_ref().and_then(|login| login.user).or(owner).and_then(|id| state.by_id::<User>(id));
    let user = user.filter(|user| user.is_enabled() && !state.is_held(user.id(), user.vouched_epoch));
    let (Some(device), Some(user)) = (device, user) else {
        return Err(Problem::forbidden("nobody is signed in on this device, or the user or the device was disabled"));
    };
    // A code gives one login, however often the request is repeated: a user disabled since then cannot use it to
    // return.
    let (login_ms, expires_ms) = match &login {
        Some(login) if login.user_generation == user.generation => (login.login_ms, login.expires_ms),
        None => (device.enrolled_ms.min(now_ms), device.enrolled_ms.min(now_ms) + CODE_LOGIN_MS),
        Some(_) => return Err(Problem::forbidden("the sign-in has ended; sign in again")),
    };
    if login.is_none() && now_ms - login_ms > GRANT_REPEAT_MS {
        return Err(Problem::forbidden("this code has already been used to sign in; request a new one"));
    }
    let grant = LoginGrant {
        version: GRANT_VERSION,
        user: user.id().to_string(),
        user_generation: user.generation,
        device: device.id().to_string(),
        device_key_sha256: key_sha256.to_vec(),
        login_ms,
        expires_ms,
        method: login.as_ref().map_or_else(|| "code".to_owned(), |login| login.method.clone()),
        directory: user.directory.unwrap_or_default().to_string(),
        asserted_groups: Vec::new(),
        epoch: state.position().epoch,
        login: login.map(|login| login.id().to_string()).unwrap_or_default(),
    };
    grant::sign(&grant, |bytes| issuer.sign_grant(bytes)).map_err(|error| Problem::internal(&error))
}

/// Certifies a device that a login has enrolled, and returns everything it needs.
pub(super) async fn certified(context: &Context, issuer: &Issuer, device: Id, csr: &[u8]) -> Result<Enrolled, Problem> {
    let made = Subject::Device(device);
    let issued = certify(context, issuer, &made, &[], csr).await?;
    answer(context, issuer, &made, &issued, "").await
}

pub(super) fn brokers(context: &Context, issuer: &Issuer, state: &Applied, now_ms: u64) -> Result<Brokers, Problem> {
    let list = push::broker_list(state, now_ms);
    // The edge signs a moment after a change: in a new cluster, its list is still empty.
    let is_current =
        |signed: &Brokers| BrokerList::decode(&*signed.list).is_ok_and(|known| known.brokers == list.brokers);
    if let Some(signed) = context.edge.as_ref().and_then(|edge| edge.broker_list()).filter(is_current) {
        return Ok(signed);
    }
    let list = list.encode_to_vec();
    let (signature, signer) = issuer.sign_list(&list).map_err(|error| Problem::internal(&error))?;
    Ok(Brokers { list, signature, signer })
}

fn peers(state: &Applied, made: &Subject) -> Vec<PeerView> {
    let others = state.rows::<Broker>().filter(|broker| !broker.removed && !broker.peer.is_empty());
    let others = others.filter(|broker| !matches!(made, Subject::Broker(node) if *node == broker.node));
    others.map(|broker| PeerView { node: broker.node.to_string(), peer: broker.peer, host: broker.host }).collect()
}

/// Problem for a broker that is not an issuer; names the brokers that are.
pub(super) fn elsewhere(state: &Applied) -> Problem {
    let issuers = state.rows::<Broker>().filter(|broker| !broker.removed && broker.has(BrokerRole::Issuer));
    let addresses: Vec<_> = issuers.map(|broker| format!("`{}` ({})", broker.name, broker.web)).collect();
    let at = if addresses.is_empty() { "none".to_owned() } else { addresses.join(", ") };
    Problem::unavailable(
        "no_issuer",
        format!("this broker is not a certificate authority (CA); brokers with the role `issuer`: {at}"),
    )
}

#[cfg(test)]
mod tests {
    use super::super::input::json;
    use super::*;

    #[test]
    fn malformed_requests_and_unknown_or_missing_fields_are_refused() {
        for (body, status) in [
            (r#"{"secret":"x","kind":"owner","csr":""}"#, 422),
            (r#"{"secret":"x","kind":"device","csr":"","role":"admin"}"#, 422),
            (r#"{"secret":"x","kind":"device"}"#, 422),
            ("{", 400),
        ] {
            assert_eq!(json::<EnrolRequest>(body.as_bytes()).map(|_| ()).unwrap_err().status, status, "{body}");
        }
    }
}
