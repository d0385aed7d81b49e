//! Signs short-lived credentials that stock servers accept: OpenSSH certificates, Kubernetes tokens and PostgreSQL client
//! certificates. It does not decide who gets one.
//!
//! **Invariant:** a credential names one server, and at least one account. Its key is not under the cluster's root.

mod kubernetes;
mod postgres;
mod ssh;

use aws_lc_rs::rand::{self, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _};
use selvedge_domain::command::AddServerKey;
use selvedge_domain::policy::CLOCK_SKEW_MS;
use selvedge_domain::rows::{SecretScope, ServerKey};
use selvedge_domain::spec::ServerKind;
use selvedge_domain::state::Table;
use selvedge_domain::{State, sha256};
use zeroize::Zeroizing;

use crate::issuer::Csr;
use crate::secrets::{self, Field, Secrets};

/// Where brokers publish the discovery document for Kubernetes, below their public URL.
pub const KUBERNETES_PATH: &str = "/kubernetes";

/// Why a key could not be created, or a credential not signed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No administrator has set up a server of this kind.
    #[error("no server is set up for this kind of credential: an administrator must run `selvedge app server-config`")]
    NoKey,
    /// This broker cannot open or seal the key.
    #[error(transparent)]
    Secret(#[from] secrets::Error),
    /// The request has no usable key, or the claims no account.
    #[error("the request needs an account and a P-256 key")]
    Request,
    /// The cryptography library failed.
    #[error("cannot sign")]
    Signing,
}

/// What a credential says.
pub struct Claims {
    /// The user or workload, as servers log them.
    pub subject: String,
    /// See [`ServerKind::server_name`].
    pub server: String,
    /// Exactly one, except for Kubernetes.
    pub accounts: Vec<String>,
    /// For Kubernetes.
    pub groups: Vec<String>,
    /// For SSH.
    pub forwarding: bool,
    /// When it is issued.
    pub now_ms: u64,
    /// When it expires.
    pub expires_ms: u64,
}

/// A signed credential.
pub struct Signed {
    /// As the client program reads it.
    pub text: String,
    /// Servers log it.
    pub serial: u64,
    /// Name of the key.
    pub key: String,
}

/// Creates and seals a key.
pub fn new_key(
    secrets: &Secrets,
    state: &State,
    kind: ServerKind,
    public_url: &str,
    now_ms: u64,
) -> Result<AddServerKey, Error> {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let public_key = pair.public_key_raw().to_vec();
    let name = format!("{}-{}", kind.name(), hex::encode(&sha256(&[&public_key])[..4]));
    let mut key = ServerKey { name, kind: kind as i32, public_key, ..ServerKey::default() };
    match kind {
        ServerKind::Postgres => key.certificate = postgres::authority(&key.name, &pair, now_ms)?,
        ServerKind::Kubernetes => {
            let earlier = state.server_keys(kind).next().map(|it| it.issuer_url);
            key.issuer_url =
                earlier.unwrap_or_else(|| format!("{}{KUBERNETES_PATH}", public_url.trim_end_matches('/')));
        }
        ServerKind::Ssh | ServerKind::None => {}
    }
    let private_key = with_field(&key, |field| secrets.seal(state, SecretScope::Web, field, pair.serialized_der()))?;
    Ok(AddServerKey { key, private_key })
}

/// What a server is given in order to trust a key: a line for OpenSSH, or a certificate. Kubernetes fetches keys itself.
pub fn trust_anchor(key: &ServerKey) -> String {
    match key.kind() {
        ServerKind::Ssh => ssh::public_key_line(key),
        _ => key.certificate.clone(),
    }
}

/// Signs a credential for the key in a certificate request. A token for Kubernetes has no key.
pub fn sign(secrets: &Secrets, state: &State, kind: ServerKind, claims: &Claims, csr: &[u8]) -> Result<Signed, Error> {
    let key = state.server_keys(kind).find(|key| key.signs).ok_or(Error::NoKey)?;
    let secret =
        key.id.and_then(|id| state.secret(Table::ServerKey, id, ServerKey::PRIVATE_KEY)).ok_or(Error::NoKey)?;
    let private_key: Zeroizing<Vec<u8>> = with_field(&key, |field| secrets.open(state, field, &secret.value))?;
    // Below 2^53, so that every JSON reader shows the same number as the server.
    let serial = u64::from_be_bytes(random()?) >> 11;
    let text = match (kind, &claims.accounts[..]) {
        (ServerKind::Kubernetes, [_, ..]) => kubernetes::token(&key, &private_key, claims, serial)?,
        (ServerKind::Ssh, [account]) => {
            ssh::certificate(&key, &private_key, claims, account, serial, holder(csr)?.public_key().der_bytes())?
        }
        (ServerKind::Postgres, [role]) => {
            postgres::certificate(&key, &private_key, claims, role, serial, &holder(csr)?)?
        }
        _ => return Err(Error::Request),
    };
    Ok(Signed { text, serial, key: key.name })
}

impl Claims {
    /// Start and end, in seconds since the Unix epoch.
    fn validity_s(&self) -> (u64, u64) {
        (self.now_ms.saturating_sub(CLOCK_SKEW_MS) / 1_000, self.expires_ms / 1_000)
    }
}

impl From<rcgen::Error> for Error {
    fn from(_: rcgen::Error) -> Self {
        Self::Signing
    }
}

fn holder(csr: &[u8]) -> Result<Csr, Error> {
    Csr::parse(csr).ok().filter(|it| it.public_key().algorithm() == &PKCS_ECDSA_P256_SHA256).ok_or(Error::Request)
}

/// The two numbers of an ECDSA signature, 32 bytes each.
fn signature(private_key: &[u8], message: &[u8]) -> Result<Vec<u8>, Error> {
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, private_key).map_err(|_| Error::Signing)?;
    Ok(pair.sign(&SystemRandom::new(), message).map_err(|_| Error::Signing)?.as_ref().to_vec())
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).map_err(|_| Error::Signing)?;
    Ok(bytes)
}

fn with_field<T>(key: &ServerKey, call: impl FnOnce(Field<'_>) -> T) -> T {
    call(Field { kind: &Table::ServerKey.name(), name: &key.name, field: ServerKey::PRIVATE_KEY })
}
