//! Issues the certificates and sign-in grants of machines, with everything else that a new machine needs to start.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use selvedge_api::enrolment::PeerView;
use selvedge_broker_core::issuer::{Issued, Issuer};
use selvedge_broker_edge::{knock, push, standing};
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{AuthorityStanding, Broker, BrokerRole, Device, User};
use selvedge_domain::{Asker, Id, State as Applied};
use selvedge_proto::control::{BrokerList, Brokers, LoginGrant};
use selvedge_proto::grant::{self, GRANT_VERSION};
use selvedge_proto::identity::{Anchors, Authorities, chain_pem};
use serde::Serialize;

use crate::bearer::sha256;
use crate::{BrokerContext, Problem};

/// The enrolled identity, and everything it needs to start.
#[derive(Serialize)]
pub struct Enrolled {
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
    /// For brokers: the public key that backups are encrypted to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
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

/// Signs a certificate and commits it to the log before anyone receives it.
pub async fn certify(
    context: &BrokerContext,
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
    context.cluster.propose(Asker::BROKER, issued.command(*made, None), None).await?;
    Ok(issued)
}

/// Keeps a join token from being used up, and an identity from being created, if no certificate can follow.
pub fn check_ca_not_expired(context: &BrokerContext) -> Result<(), Problem> {
    match context.cluster.state().authority_standing(context.anchors.signing_serial()) {
        AuthorityStanding::Trusted { expires_ms } if expires_ms <= context.cluster.now_ms() => {
            Err(refused_request(selvedge_broker_core::issuer::Error::Expired))
        }
        _ => Ok(()),
    }
}

/// Converts the issuer's error to a problem.
pub fn refused_request(error: selvedge_broker_core::issuer::Error) -> Problem {
    use selvedge_broker_core::issuer::Error;
    match error {
        Error::Request(_) | Error::Host(_) | Error::Hosts(_) => Problem::invalid(error.to_string()),
        // Not a refusal, after which a machine would stop trying.
        Error::Expired => Problem::unavailable("ca_expired", error.to_string()),
        Error::NoKeys => Problem::unavailable("no_issuer", error.to_string()),
        other => Problem::internal(&other),
    }
}

/// Collects everything that a newly certified machine needs to start.
pub async fn answer(
    context: &BrokerContext,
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
        Subject::Device(id) => Some(grant_of(&state, issuer, *id, &issued.spki_sha256)?),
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
        recovery_key: None,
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
pub fn grant_of(state: &Applied, issuer: &Issuer, device: Id, key_sha256: &[u8]) -> Result<Vec<u8>, Problem> {
    let device = state.by_id::<Device>(device).filter(|device| !device.revoked && !device.disabled);
    let login = device.as_ref().and_then(|device| state.login_on(device.id()));
    let user = login.as_ref().and_then(|login| login.user).and_then(|id| state.by_id::<User>(id));
    let user = user.filter(|user| user.is_enabled() && !state.is_held(user.id(), user.vouched_epoch));
    let (Some(device), Some(login), Some(user)) = (device, login, user) else {
        return Err(Problem::forbidden("nobody is signed in on this device, or the user or the device was disabled"));
    };
    // A code gives one login, however often the request is repeated: a user disabled since then cannot use it to
    // return.
    if login.user_generation != user.generation {
        return Err(Problem::forbidden("the sign-in has ended; sign in again"));
    }
    let grant = LoginGrant {
        version: GRANT_VERSION,
        user: user.id().to_string(),
        user_generation: user.generation,
        device: device.id().to_string(),
        device_key_sha256: key_sha256.to_vec(),
        login_ms: login.login_ms,
        expires_ms: login.expires_ms,
        method: login.method.clone(),
        directory: user.directory.unwrap_or_default().to_string(),
        asserted_groups: Vec::new(),
        epoch: state.position().epoch,
        login: login.id().to_string(),
    };
    grant::sign(&grant, |bytes| issuer.sign_grant(bytes)).map_err(|error| Problem::internal(&error))
}

/// Certifies a device that a login has enrolled, and returns everything it needs.
pub async fn certified(context: &BrokerContext, issuer: &Issuer, device: Id, csr: &[u8]) -> Result<Enrolled, Problem> {
    let made = Subject::Device(device);
    let issued = certify(context, issuer, &made, &[], csr).await?;
    answer(context, issuer, &made, &issued, "").await
}

/// The signed list of brokers.
pub fn brokers(context: &BrokerContext, issuer: &Issuer, state: &Applied, now_ms: u64) -> Result<Brokers, Problem> {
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
pub fn elsewhere(state: &Applied) -> Problem {
    let issuers = state.rows::<Broker>().filter(|broker| !broker.removed && broker.has(BrokerRole::Issuer));
    let addresses: Vec<_> = issuers.map(|broker| format!("`{}` ({})", broker.name, broker.web)).collect();
    let at = if addresses.is_empty() { "none".to_owned() } else { addresses.join(", ") };
    Problem::unavailable(
        "no_issuer",
        format!("this broker is not a certificate authority (CA); brokers with the role `issuer`: {at}"),
    )
}
