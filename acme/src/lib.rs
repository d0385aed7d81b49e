//! Orders a certificate for one host name from an ACME authority. Callers store what it returns, and answer the challenge
//! on their own port.
//!
//! **Source** RFC 8555; RFC 8737 (TLS-ALPN-01).

mod client;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivatePkcs8KeyDer;
use selvedge_proto::tls::{self, Identity};
use selvedge_types::Backoff;
use serde::Deserialize;

/// The protocol with which an authority asks for the answer to its challenge.
pub const CHALLENGE_ALPN: &[u8] = b"acme-tls/1";
/// Time limit for an order.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
/// The waits after failed orders: authorities allow few failures an hour.
pub const RETRY: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(2 * 3_600));

/// Why there is no certificate. Callers can only report it and try again.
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
}

/// The directory URL of Let's Encrypt.
pub fn lets_encrypt() -> String {
    instant_acme::LetsEncrypt::Production.url().to_owned()
}

/// An account at an authority.
pub struct Account(instant_acme::Account);

impl Account {
    /// Registers a new account, and returns what [`Account::load`] needs. That is a secret.
    pub async fn create(settings: &Settings) -> Result<(Self, Vec<u8>), Failure> {
        let contact = settings.contact.as_ref().map(|to| format!("mailto:{}", to.trim_start_matches("mailto:")));
        let contact = Vec::from_iter(contact.as_deref());
        let terms_of_service_agreed = settings.agree_to_terms;
        let new = NewAccount { contact: &contact, terms_of_service_agreed, only_return_existing: false };
        let (account, credentials) = builder(settings)?.create(&new, settings.directory.clone(), None).await?;
        Ok((Self(account), serde_json::to_vec(&credentials)?))
    }

    /// Continues with an account that [`Account::create`] made.
    pub async fn load(settings: &Settings, stored: &[u8]) -> Result<Self, Failure> {
        Ok(Self(builder(settings)?.from_credentials(serde_json::from_slice(stored)?).await?))
    }

    /// Begins an order.
    pub async fn order(&self, hostname: &str) -> Result<Order, Failure> {
        let mut order = self.0.new_order(&NewOrder::new(&[Identifier::Dns(hostname.to_owned())])).await?;
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.ok_or("the order has no authorization")??;
        let mut challenge = None;
        if authorization.status == AuthorizationStatus::Pending {
            let offered = authorization.challenge(ChallengeType::TlsAlpn01).ok_or(NOT_OFFERED)?;
            challenge = Some(offered.key_authorization().digest().as_ref().to_vec());
        }
        Ok(Order { order, challenge })
    }
}

const NOT_OFFERED: &str = "the authority does not offer the challenge `tls-alpn-01`";

fn builder(settings: &Settings) -> Result<instant_acme::AccountBuilder, Failure> {
    Ok(instant_acme::Account::builder_with_http(Box::new(client::Client::new(settings)?)))
}

/// An order that is under way.
pub struct Order {
    order: instant_acme::Order,
    /// The digest to [`answer`] with, before [`Order::finish`]; none if the authority remembers an earlier proof.
    pub challenge: Option<Vec<u8>>,
}

impl Order {
    /// Has the authority check the challenge and issue the certificate.
    pub async fn finish(mut self) -> Result<Identity, Failure> {
        if self.challenge.is_some() {
            let mut authorizations = self.order.authorizations();
            while let Some(mut authorization) = authorizations.next().await.transpose()? {
                authorization.challenge(ChallengeType::TlsAlpn01).ok_or(NOT_OFFERED)?.set_ready().await?;
            }
        }
        let patience = RetryPolicy::new().timeout(ORDER_TIMEOUT);
        if self.order.poll_ready(&patience).await? != OrderStatus::Ready {
            return Err(self.refusal().await.unwrap_or_else(|| "the challenge failed".to_owned()).into());
        }
        let key = self.order.finalize().await?;
        Ok(Identity::from_pem(&format!("{}\n{key}", self.order.poll_certificate(&patience).await?))?)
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
    let (key, mut params) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new([hostname.to_owned()])?);
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(digest)];
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = tls::provider().key_provider.load_private_key(PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Returns true after two thirds of a certificate's life.
pub fn is_due(identity: &Identity, now_ms: u64) -> bool {
    !identity.validity_ms().is_ok_and(|(begin_ms, end_ms)| now_ms < end_ms - end_ms.saturating_sub(begin_ms) / 3)
}
