//! Enrolment: an end generates a key, presents a secret to the web listener, and receives a certificate.
//!
//! Invariants: the secret is sent only to a listener whose key matches the pin in the secret; the key is on disk before
//! the request is sent, so that a repeated enrolment uses the same key and gets the same answer.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use prost::Message as _;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use selvedge_proto::cause;
use selvedge_proto::control::{Brokers, KnockKeys, SignedGrant};
use selvedge_proto::identity::{self, Anchors, Authorities, Kind, Pin, SpiffeId};
use selvedge_proto::lineage::{QUARANTINED, RETURN_PATH};
use selvedge_proto::renewal::{self, KnownBrokers, Renewal, Renewed};
use selvedge_proto::tls::{self, Identity, TimeSource};
use selvedge_proto::{broker_list, https};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::clock::SignedClock;
use crate::retire::Retirement;
use crate::state::{self, Lock, STATE_VERSION, SignedBrokers, State, identity_path, prepare_dir};
use crate::{authorities, clock, lineage, trust};

/// Longest secret accepted.
pub const SECRET_CHARS_MAX: usize = 256;

const HOLD_MS_DEFAULT: u64 = 30_000;
const PENDING_FILE: &str = "pending.pem";

/// Why an enrolment failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text is not an enrolment secret.
    #[error("invalid join token or code: {0}")]
    Secret(&'static str),
    /// The settings for joining by a rule cannot work, or there is no token.
    #[error("{0}")]
    Join(String),
    /// Whatever issues tokens has failed; trying again may help.
    #[error("cannot get a token from {0}")]
    TokenService(String),
    /// The directory holds another enrolment.
    #[error(
        "`{dir}` already contains the {kind} `{name}`, which is still valid: choose another `--state`, or revoke it \
         first"
    )]
    AlreadyEnrolled {
        /// The state directory.
        dir: String,
        /// Kind of the existing enrolment.
        kind: String,
        /// Name of the existing enrolment.
        name: String,
    },
    /// The request to the web listener failed.
    #[error(transparent)]
    Web(#[from] https::Error),
    /// The cluster refused the enrolment.
    #[error("the cluster refused ({status}): {detail}")]
    Refused {
        /// HTTP status.
        status: u16,
        /// Error code of the refusal, if any.
        code: String,
        /// The cluster's reason.
        detail: String,
    },
    /// The answer is malformed.
    #[error("invalid response from the server: {0}")]
    Answer(String),
    /// The answer does not verify.
    #[error("cannot verify the enrolment response: {0}")]
    Untrusted(#[from] trust::Error),
    /// The received anchors do not match the pin in the secret.
    #[error("the cluster's CA certificates do not match the expected cluster fingerprint")]
    WrongAnchors,
    /// The pin is that of a compromised authority.
    #[error(
        "this cluster fingerprint belongs to a certificate authority (CA) that was replaced in an emergency: ask an \
         administrator for a new join token or fingerprint"
    )]
    Compromised,
    /// No cluster is known yet.
    #[error(
        "this device is not enrolled yet: give the address of your organisation's cluster, such as `https://login.example.com`"
    )]
    NoCluster,
    /// An administrator has disabled this device.
    #[error("this device is disabled: an administrator can enable it again")]
    Disabled,
    /// The user did not sign in in time.
    #[error("timed out waiting for you to sign in; run the command again")]
    TooSlow,
    /// No port is free for the browser to come back to.
    #[error("cannot listen on this machine: {}", cause::describe(.0))]
    Listen(#[source] io::Error),
    /// The client that runs on this state directory did not take over the login.
    #[error("the client running on this state directory: {0}; stop it and try again")]
    Running(String),
    /// The login ended only on this device.
    #[error("signed out on this device only; the client will notify the cluster when it next connects: {0}")]
    NotTold(#[source] Box<Self>),
    /// A certificate or key cannot be used.
    #[error("cannot use this machine's certificate or key: {}", cause::describe(.0))]
    Identity(#[from] tls::Error),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] state::Error),
}

impl Error {
    pub(crate) fn invalid_json(error: serde_json::Error) -> Self {
        tracing::debug!(%error, "cannot parse a response");
        Self::Answer("not the expected JSON; check that the address belongs to a Selvedge cluster".to_owned())
    }
}

/// What to enrol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EnrolKind {
    /// An app connector.
    Connector,
    /// A workload.
    Workload,
    /// A person's device.
    Device,
    /// A gateway.
    Gateway,
    /// An agent.
    Agent,
    /// A portal.
    Portal,
}

impl EnrolKind {
    /// The kind's name in requests and files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Connector => "connector",
            Self::Workload => "workload",
            Self::Device => "device",
            Self::Gateway => "gateway",
            Self::Agent => "agent",
            Self::Portal => "portal",
        }
    }

    /// The kind of identity that it receives.
    pub const fn identity(self) -> Kind {
        match self {
            Self::Connector => Kind::Connector,
            Self::Workload => Kind::Workload,
            Self::Device => Kind::Client,
            Self::Gateway => Kind::Gateway,
            Self::Agent => Kind::Agent,
            Self::Portal => Kind::Web,
        }
    }
}

impl fmt::Display for EnrolKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for EnrolKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Connector, Self::Workload, Self::Device, Self::Gateway, Self::Agent, Self::Portal]
            .into_iter()
            .find(|kind| kind.as_str() == text)
            .ok_or_else(|| format!("`{text}` is not `connector`, `workload`, `device`, `gateway`, `agent` or `portal`"))
    }
}

/// An enrolment secret: `sv1.<pin>.<random>`, both base64url. Prints as `***`.
#[derive(Clone)]
pub struct Secret {
    text: Zeroizing<String>,
    pin: Pin,
}

impl Secret {
    /// Parses a secret, alone or in a join token; surrounding white space is ignored.
    ///
    /// **Errors**: [`Error::Secret`].
    pub fn parse(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let in_token = text.split_once("/svj1.").map(|(_, rest)| Zeroizing::new(format!("sv1.{rest}")));
        let text = in_token.as_deref().map_or(text, String::as_str);
        if text.len() > SECRET_CHARS_MAX {
            return Err(Error::Secret("too long"));
        }
        let rest = text.strip_prefix("sv1.").ok_or(Error::Secret("does not start with `sv1.`"))?;
        let (pin, random) = rest.split_once('.').ok_or(Error::Secret("needs two parts after `sv1.`"))?;
        let part = |text: &str| URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
        let pin = part(pin).ok_or(Error::Secret("the cluster fingerprint is not 32 bytes of base64url"))?;
        part(random).ok_or(Error::Secret("the last part is not 32 bytes of base64url"))?;
        Ok(Self { text: Zeroizing::new(text.to_owned()), pin: Pin::from(pin) })
    }

    /// The pin that the web listener's key must match.
    pub fn pin(&self) -> Pin {
        self.pin
    }

    /// Its hash, as in [`State::secret_sha256`].
    pub fn sha256(&self) -> String {
        hex::encode(identity::sha256(self.text.as_bytes()))
    }

    /// The secret as text.
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// What to enrol, and where.
#[derive(Clone)]
pub struct Options {
    /// `host:port` of a broker's web listener.
    pub web: String,
    /// The enrolment secret.
    pub secret: String,
    /// What to enrol.
    pub kind: EnrolKind,
    /// Its name.
    pub name: String,
    /// The state directory to create.
    pub state_dir: PathBuf,
}

/// Enrols an end and stores the result. Repeated with the same secret, it returns what is already stored, except for a
/// connector that the cluster has removed. With a new
/// secret, a person logs in again and replaces whoever was logged in there; any other enrolment replaces only one that is
/// no longer valid.
///
/// **Durability**: identity and state are synced before it returns.
pub async fn enrol(options: Options) -> Result<State, Error> {
    let replaces = options.kind == EnrolKind::Device;
    // Without its old key, a device cannot remove its old entry.
    let former = Retirement::sign(&options.state_dir).ok();
    let state = enrol_with(options, replaces).await?;
    if let Some(former) = former {
        former.replace_device(&state).await;
    }
    Ok(state)
}

/// Like [`enrol`], but a new secret also replaces a valid identity of the same kind. The caller retires the old one.
pub async fn replace(options: Options) -> Result<State, Error> {
    enrol_with(options, true).await
}

async fn enrol_with(options: Options, replaces: bool) -> Result<State, Error> {
    let Options { web, secret, kind, name, state_dir } = options;
    let secret = Secret::parse(&secret)?;
    let secret_sha256 = secret.sha256();
    prepare_dir(&state_dir)?;
    let _lock = match State::load(&state_dir) {
        Ok(state) if state.secret_sha256 == secret_sha256 && state.kind == kind.as_str() => {
            if kind != EnrolKind::Connector || !was_removed(&state, &state_dir).await {
                return Ok(state);
            }
            Some(Lock::take(&state_dir)?)
        }
        Ok(state) => {
            // A process still running with the old identity would overwrite the new one.
            let lock = Lock::take(&state_dir)?;
            let is_replaced = replaces && state.kind == kind.as_str();
            if !is_replaced && is_valid(&state, &state_dir).await? {
                let dir = state_dir.display().to_string();
                return Err(Error::AlreadyEnrolled { dir, kind: state.kind, name: state.name });
            }
            Some(lock)
        }
        Err(state::Error::NotEnrolled(_)) => None,
        Err(error) => return Err(error.into()),
    };

    refuse_compromised(&state_dir, secret.pin())?;
    let key_pem = pending_key(&state_dir)?;
    let answer = exchange(&web, &secret, kind.as_str(), &name, &tls::csr(&key_pem)?, None).await?;
    let settled = Settled { web, pin: secret.pin(), kind, name, secret_sha256 };
    settle(answer, &key_pem, settled, &state_dir)
}

/// What an enrolment was for.
pub struct Settled {
    /// The web listener that answered.
    pub web: String,
    /// Pin of the cluster's issuer.
    pub pin: Pin,
    /// What was enrolled.
    pub kind: EnrolKind,
    /// Its name.
    pub name: String,
    /// SHA-256 of the enrolment secret; empty after a login.
    pub secret_sha256: String,
}

/// Verifies and stores the answer to an enrolment.
pub fn settle(answer: Answer, key_pem: &str, settled: Settled, state_dir: &Path) -> Result<State, Error> {
    let Settled { web, pin, kind, name, secret_sha256 } = settled;
    let identity = identity_in(&answer, pin, kind, key_pem)?;
    refuse_compromised(state_dir, pin)?;
    // If interrupted between the two files, the enrolment starts over instead of mixing old and new.
    State::forget(state_dir)?;
    authorities::settle(state_dir, answer.authorities.as_ref())?;
    identity.save(&identity_path(state_dir))?;
    let state = State {
        version: STATE_VERSION,
        kind: kind.as_str().to_owned(),
        name,
        id: answer.id,
        spiffe: answer.spiffe,
        web,
        anchors: answer.anchors,
        knock_keys: answer.knock_keys,
        brokers: answer.brokers.unwrap_or_default(),
        grants: answer.grant.into_iter().collect(),
        hold_ms: answer.hold_ms.unwrap_or(HOLD_MS_DEFAULT),
        secret_sha256,
        stream: 0,
    };
    state.save(state_dir)?;
    // If this fails, all that remains is a second copy of the stored key.
    let _ = fs::remove_file(state_dir.join(PENDING_FILE));
    Ok(state)
}

fn refuse_compromised(dir: &Path, pin: Pin) -> Result<(), Error> {
    authorities::replacement_of(dir, pin)?.map_or(Ok(()), |_| Err(Error::Compromised))
}

/// Verifies an answer, and combines its certificate with the key.
pub(crate) fn identity_in(answer: &Answer, pin: Pin, kind: EnrolKind, key_pem: &str) -> Result<Identity, Error> {
    let chain = verify(answer, pin, kind.identity())?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| tls::Error::Pem("no private key"))?;
    Ok(Identity::new(chain, key)?)
}

/// Returns true if the cluster says that it no longer has the identity in a directory.
async fn was_removed(state: &State, dir: &Path) -> bool {
    let Ok(identity) = Identity::load(&identity_path(dir)) else { return false };
    let answer = brokers(&state.web, &state.anchors, &identity, dir, &SignedClock::default()).await;
    matches!(answer, Err(Error::Refused { code, .. }) if code == "unknown_id")
}

/// Returns false if the identity enrolled in a directory is known to be expired, revoked or unreadable.
///
/// **Errors** if the device is disabled or quarantined: enrolling it again would undo that.
pub async fn is_valid(state: &State, dir: &Path) -> Result<bool, Error> {
    let Ok(identity) = Identity::load(&identity_path(dir)) else { return Ok(false) };
    if identity.validity_ms().is_ok_and(|(_, end_ms)| end_ms <= clock::unix_ms()) {
        return Ok(false);
    }
    match brokers(&state.web, &state.anchors, &identity, dir, &SignedClock::default()).await {
        Err(Error::Refused { code, .. }) if code == "disabled" => Err(Error::Disabled),
        Err(Error::Refused { status, code, detail })
            if code == QUARANTINED && state.kind == EnrolKind::Device.as_str() =>
        {
            Err(Error::Refused { status, code, detail })
        }
        Err(Error::Refused { status: 401 | 403, .. }) => Ok(false),
        _ => Ok(true),
    }
}

/// A web listener's answer to an enrolment.
#[derive(Clone, Debug, Deserialize)]
pub struct Answer {
    /// The cluster's ID for the enrolled end.
    pub id: String,
    /// Its SPIFFE ID.
    pub spiffe: SpiffeId,
    /// Certificates in PEM, leaf first.
    pub chain: Vec<String>,
    /// The trust anchors.
    #[serde(deserialize_with = "anchors")]
    pub anchors: Anchors,
    /// The history of the certificate authorities; none until the cluster has published it.
    #[serde(default)]
    pub authorities: Option<Authorities>,
    /// The trust domain.
    pub trust_domain: String,
    /// The cluster's ID, hex.
    pub cluster_id: String,
    /// A login grant, base64.
    #[serde(default)]
    pub grant: Option<String>,
    /// Knock keys, base64.
    #[serde(default)]
    pub knock_keys: Vec<String>,
    /// The signed list of brokers.
    #[serde(default)]
    pub brokers: Option<SignedBrokers>,
    /// How long to hold a session after its broker's lease has expired.
    #[serde(default)]
    pub hold_ms: Option<u64>,
    /// The issuer's bundle, sealed; for brokers.
    #[serde(default)]
    pub issuer_sealed: Option<String>,
    /// The public key that backups are encrypted to; for brokers.
    #[serde(default)]
    pub recovery_key: Option<String>,
    /// The cluster's members; for brokers.
    #[serde(default)]
    pub peers: Vec<serde_json::Value>,
    /// The broker's roles; for brokers.
    #[serde(default)]
    pub roles: Vec<String>,
}

/// Sends one enrolment request and returns the answer. Verifies the listener, not the answer. Brokers pass their node
/// ID and host name.
pub async fn exchange(
    web: &str,
    secret: &Secret,
    kind: &str,
    name: &str,
    csr_der: &[u8],
    broker: Option<(u64, &str)>,
) -> Result<Answer, Error> {
    let body = Zeroizing::new(
        serde_json::json!({
            "secret": secret.text(),
            "kind": kind,
            "name": name,
            "csr": STANDARD.encode(csr_der),
            "node": broker.map(|(node, _)| node.to_string()),
            "hosts": broker.iter().map(|(_, host)| *host).collect::<Vec<_>>(),
        })
        .to_string(),
    );
    ask(web, secret.pin(), &tls::system_time(), "/enrol/v1", &body).await
}

async fn ask<A: DeserializeOwned>(web: &str, pin: Pin, time: &TimeSource, path: &str, body: &str) -> Result<A, Error> {
    let (status, bytes) = https::post(web, pin, time, path, body).await?;
    if status != 200 && status != 201 {
        return Err(refusal(status, &bytes));
    }
    serde_json::from_slice(&bytes).map_err(Error::invalid_json)
}

/// Gets a certificate for `key_pem` from the web listener at `web`, using the certificate of `old`, even if it has
/// recently expired. `known` is the serial of the newest stored authority.
///
/// **Errors**: if no listener of this cluster can be reached, it refuses, or its answer does not verify.
pub(crate) async fn renew(
    web: &str,
    anchors: &Anchors,
    old: &Identity,
    key_pem: &str,
    known: u64,
    clock: &SignedClock,
) -> Result<Identity, Error> {
    let csr = tls::csr_knowing(key_pem, known)?;
    let body = serde_json::to_string(&Renewal::new(old, csr)?).map_err(|error| Error::Answer(error.to_string()))?;
    let renewed: Renewed = ask(web, anchors.pin(), &clock.source(), renewal::PATH, &body).await?;
    let new = Identity::from_pem(&format!("{}{key_pem}", renewed.chain_pem))?;
    let id = old.peer().map_err(trust::Error::from)?.id;
    trust::verify_own(anchors, new.chain(), &id, clock.now_ms())?;
    Ok(new)
}

/// Asks a web listener for the list of brokers, authenticated by the certificate's key.
///
/// **Errors**: as [`enrol`].
pub async fn brokers(
    web: &str,
    anchors: &Anchors,
    own: &Identity,
    dir: &Path,
    clock: &SignedClock,
) -> Result<(Brokers, KnockKeys), Error> {
    let malformed = |error: &dyn std::fmt::Display| Error::Answer(error.to_string());
    let claim = lineage::claim(dir, own, &[])?;
    let time = clock.source();
    let body = serde_json::json!(claim).to_string();
    let known: KnownBrokers = ask(web, anchors.pin(), &time, RETURN_PATH, &body).await?;
    let keys = known.knock_keys.iter().map(hex::decode).collect::<Result<_, _>>().map_err(|error| malformed(&error))?;
    let KnownBrokers { list, signature, signer, .. } = known;
    Ok((Brokers { list, signature, signer }, KnockKeys { keys }))
}

/// Converts a broker's error response to an error.
pub fn refusal(status: u16, bytes: &[u8]) -> Error {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Problem {
        code: String,
        title: String,
        detail: String,
    }
    let problem: Problem = serde_json::from_slice(bytes).unwrap_or_default();
    let detail = [problem.detail, problem.title].into_iter().find(|text| !text.is_empty());
    Error::Refused { status, code: problem.code, detail: detail.unwrap_or_else(|| "no reason given".to_owned()) }
}

/// Adds the history to the anchors. Checks that they match the pin, that the chain ends at them, and
/// that the ID is of the requested kind.
fn verify(answer: &Answer, pin: Pin, kind: Kind) -> Result<Vec<CertificateDer<'static>>, Error> {
    if let Some(history) = &answer.authorities {
        answer.anchors.set(history).map_err(trust::Error::from)?;
    }
    if !answer.anchors.answers_to(pin) {
        return Err(Error::WrongAnchors);
    }
    if answer.spiffe.kind() != kind || answer.spiffe.trust_domain() != answer.anchors.trust_domain() {
        return Err(Error::Answer(format!("`{}` is not a {kind} of this cluster", answer.spiffe)));
    }
    let mut chain = Vec::new();
    for pem in &answer.chain {
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            chain.push(certificate.map_err(|_| Error::Answer("a certificate is not valid PEM".to_owned()))?);
        }
    }
    let now_ms = clock::unix_ms();
    trust::verify_own(&answer.anchors, &chain, &answer.spiffe, now_ms)?;
    let brokers = answer.brokers.as_ref().ok_or_else(|| Error::Answer("the broker list is missing".to_owned()))?;
    broker_list::verify(&answer.anchors, &decode_brokers(brokers)?, now_ms).map_err(trust::Error::from)?;
    if answer.knock_keys.is_empty() {
        return Err(Error::Answer("the knock keys are missing".to_owned()));
    }
    if let Some(grant) = &answer.grant {
        let bytes = STANDARD.decode(grant).map_err(|_| Error::Answer("the grant is not valid base64".to_owned()))?;
        SignedGrant::decode(&bytes[..]).map_err(|_| Error::Answer("the grant cannot be decoded".to_owned()))?;
    }
    Ok(chain)
}

/// Decodes a stored broker list into the message that carries it.
pub(crate) fn decode_brokers(signed: &SignedBrokers) -> Result<Brokers, Error> {
    let decode =
        |text: &str| STANDARD.decode(text).map_err(|_| Error::Answer("the broker list is not valid base64".to_owned()));
    Ok(Brokers { list: decode(&signed.list)?, signature: decode(&signed.signature)?, signer: decode(&signed.signer)? })
}

/// Returns the key of an unfinished enrolment, or a new one that is stored before it is used.
pub fn pending_key(dir: &Path) -> Result<Zeroizing<String>, Error> {
    Ok(tls::stored_key(&dir.join(PENDING_FILE))?)
}

/// Accepts the anchors as a JSON object, or as a string that contains one.
pub fn anchors<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Anchors, D::Error> {
    use serde::de::Error as _;
    match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::String(text) => Anchors::from_json(&text).map_err(D::Error::custom),
        value => serde_json::from_value(value).map_err(D::Error::custom),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, absent_broker};

    fn secret(pin: &[u8], random: &[u8]) -> String {
        format!("sv1.{}.{}", URL_SAFE_NO_PAD.encode(pin), URL_SAFE_NO_PAD.encode(random))
    }

    #[test]
    fn a_secret_contains_the_listeners_pin_and_is_never_printed() {
        let text = secret(&[7; 32], &[9; 32]);
        let parsed = Secret::parse(&format!(" {text}\n")).unwrap();
        assert_eq!(parsed.pin().as_bytes(), &[7; 32]);
        assert_eq!(parsed.text(), text);
        let token = text.replacen("sv1.", "connector@a.example:443/svj1.", 1);
        assert_eq!(Secret::parse(&token).unwrap().text(), text);
        assert_eq!(format!("{parsed:?}"), "***");
    }

    #[test]
    fn malformed_secrets_are_rejected() {
        let long = format!("sv1.{}", "A".repeat(10_000));
        for text in [
            "",
            "sv1",
            "sv1.",
            "sv1..",
            "sv2.AAAA.AAAA",
            &secret(&[7; 31], &[9; 32]),
            &secret(&[7; 32], &[9; 33]),
            &format!("{}.x", secret(&[7; 32], &[9; 32])),
            &format!("{}=", secret(&[7; 32], &[9; 32])),
            "sv1.ü.ü",
            &long,
        ] {
            assert!(matches!(Secret::parse(text), Err(Error::Secret(_))), "{text}");
        }
    }

    #[test]
    fn a_repeated_enrolment_uses_the_same_key() {
        let temp = tempfile::tempdir().unwrap();
        let first = pending_key(temp.path()).unwrap();
        assert_eq!(*first, *pending_key(temp.path()).unwrap());
    }

    #[tokio::test]
    async fn an_expired_enrolment_of_another_kind_is_replaced() {
        let (cluster, temp) = (Cluster::new(), tempfile::tempdir().unwrap());
        drop(cluster.connector(temp.path(), &absent_broker(), clock::unix_ms() - 1_000));
        let options = Options {
            web: "127.0.0.1:1".to_owned(),
            secret: secret(&[7; 32], &[9; 32]),
            kind: EnrolKind::Workload,
            name: "billing".to_owned(),
            state_dir: temp.path().join("state"),
        };
        let error = enrol(options).await.unwrap_err();
        assert!(matches!(error, Error::Web(_)), "it goes on to enrol: {error}");
    }

    #[test]
    fn a_refusal_includes_the_clusters_reason() {
        let error = refusal(403, br#"{"code":"SE0042","title":"t","detail":"the key is used up"}"#);
        assert_eq!(error.to_string(), "the cluster refused (403): the key is used up");
        assert_eq!(refusal(500, b"\xff").to_string(), "the cluster refused (500): no reason given");
    }
}
