//! Orders a certificate for one host name from an ACME authority. Callers store what it returns, and answer the challenge
//! on their own port.
//!
//! **Source** RFC 8555, also for DNS-01 and external account binding; RFC 8737 (TLS-ALPN-01).

mod account;
mod client;
mod deferral;
mod renewal;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instant_acme::{ChallengeType, ExternalAccountKey, OrderStatus, RetryPolicy};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivatePkcs8KeyDer;
use selvedge_proto::text_file;
use selvedge_proto::tls::{self, Identity};
use selvedge_types::Backoff;
use serde::Deserialize;

pub use account::Account;
pub use deferral::Deferral;
pub use renewal::Renewal;

/// The protocol with which an authority asks for the answer to its challenge.
pub const CHALLENGE_ALPN: &[u8] = b"acme-tls/1";
/// Time limit for an order.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
/// The waits after failed orders: authorities allow few failures an hour.
pub const RETRY: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(2 * 3_600));

/// Why there is no certificate. Callers report it and try again, but not before its [`Deferral`] ends.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The table `acme` of a configuration.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The authority's directory URL.
    #[serde(default = "lets_encrypt")]
    pub directory: String,
    /// The operator accepts the authority's terms of service.
    #[serde(default)]
    pub agree_to_terms: bool,
    /// An e-mail address.
    pub contact: Option<String>,
    /// Verifies the directory's own certificate, in place of the machine's authorities.
    pub ca: Option<PathBuf>,
    /// The key ID of an account that the authority has created in advance (external account binding).
    pub eab_key_id: Option<String>,
    /// File with that account's key, in base64.
    pub eab_key_file: Option<PathBuf>,
    /// For portals: a program and its first arguments, which publishes challenges in DNS.
    #[serde(default)]
    pub dns_hook: Vec<String>,
    /// For portals: names such as `*.apps.example.com`, each of which gets one certificate.
    #[serde(default)]
    pub wildcards: Vec<String>,
}

impl Settings {
    /// Checks that the external account, if there is one, can be read.
    pub fn check(&self) -> Result<(), Failure> {
        self.external_account().map(drop)
    }

    fn external_account(&self) -> Result<Option<ExternalAccountKey>, Failure> {
        let (id, path) = match (&self.eab_key_id, &self.eab_key_file) {
            (None, None) => return Ok(None),
            (Some(id), Some(path)) => (id, path),
            _ => return Err("`acme.eab_key_id` and `acme.eab_key_file` must be set together".into()),
        };
        let wrong = |why: &dyn ToString| format!("`acme.eab_key_file`: `{}`: {}", path.display(), why.to_string());
        let text = text_file::read(path).map_err(|error| wrong(&error))?;
        // Authorities hand out both alphabets, with and without padding.
        let text = text.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = URL_SAFE_NO_PAD.decode(text).ok().filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| wrong(&"the file must contain only the HMAC key, in base64"))?;
        Ok(Some(ExternalAccountKey::new(id.trim().to_owned(), &key)))
    }
}

/// The directory URL of Let's Encrypt.
pub fn lets_encrypt() -> String {
    instant_acme::LetsEncrypt::Production.url().to_owned()
}

/// How the authority checks a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// It connects to port 443.
    Tls,
    /// It looks up a TXT record.
    Dns,
}

impl Proof {
    fn kind(self) -> ChallengeType {
        match self {
            Self::Tls => ChallengeType::TlsAlpn01,
            Self::Dns => ChallengeType::Dns01,
        }
    }

    fn not_offered(self) -> &'static str {
        match self {
            Self::Tls => "the CA does not offer the `tls-alpn-01` challenge",
            Self::Dns => "the CA does not offer the `dns-01` challenge",
        }
    }
}

/// An order that is under way.
pub struct Order {
    order: instant_acme::Order,
    proof: Proof,
    /// The digest to [`answer`] with, or for the [`record`], before [`Order::finish`]; none if the authority remembers an earlier proof.
    pub challenge: Option<Vec<u8>>,
}

impl Order {
    /// Has the authority check the challenge and issue the certificate.
    pub async fn finish(mut self) -> Result<Identity, Failure> {
        if self.challenge.is_some() {
            let mut authorizations = self.order.authorizations();
            while let Some(mut authorization) = authorizations.next().await.transpose()? {
                authorization.challenge(self.proof.kind()).ok_or(self.proof.not_offered())?.set_ready().await?;
            }
        }
        let patience = RetryPolicy::new().timeout(ORDER_TIMEOUT);
        if self.order.poll_ready(&patience).await? != OrderStatus::Ready {
            return Err(self.refusal().await.unwrap_or_else(|| "the ACME challenge failed".to_owned()).into());
        }
        let key = self.request_certificate().await?;
        Ok(Identity::from_pem(&format!("{}\n{key}", self.order.poll_certificate(&patience).await?))?)
    }

    /// Returns the new key, as PEM. The library would choose P-384, which makes every TLS handshake cost more.
    async fn request_certificate(&mut self) -> Result<String, Failure> {
        let (mut names, mut identifiers) = (Vec::new(), self.order.identifiers());
        while let Some(identifier) = identifiers.next().await.transpose()? {
            names.push(identifier.to_string());
        }
        let mut params = rcgen::CertificateParams::new(names)?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        self.order.finalize_csr(params.serialize_request(&key)?.der()).await?;
        Ok(key.serialize_pem())
    }

    /// Why the authority did not accept the challenge.
    async fn refusal(&mut self) -> Option<String> {
        let mut authorizations = self.order.authorizations();
        let mut authorization = authorizations.next().await?.ok()?;
        let state = authorization.refresh().await.ok()?;
        state.challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(ToString::to_string)
    }
}

/// The certificate that answers a challenge.
pub fn answer(hostname: &str, digest: &[u8]) -> Result<Arc<CertifiedKey>, Failure> {
    let (key, mut params) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        rcgen::CertificateParams::new([hostname.to_owned()])?,
    );
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(digest)];
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = tls::provider().key_provider.load_private_key(PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Name and value of the TXT record that answers a challenge.
pub fn record(hostname: &str, digest: &[u8]) -> [String; 2] {
    [format!("_acme-challenge.{}.", hostname.trim_start_matches("*.")), URL_SAFE_NO_PAD.encode(digest)]
}

/// Returns true after two thirds of a certificate's life.
pub fn is_due(identity: &Identity, now_ms: u64) -> bool {
    !identity.validity_ms().is_ok_and(|(begin_ms, end_ms)| now_ms < end_ms - end_ms.saturating_sub(begin_ms) / 3)
}
