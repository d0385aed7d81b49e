//! The cluster as a SAML 2.0 service provider: requests that browsers carry to identity providers, and the responses that
//! they bring back.
//!
//! **Invariant:** a response is parsed once, and what is read of it is what a valid signature covers.

mod metadata;
mod own;
mod request;
mod response;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use selvedge_domain::spec;
use uppsala::Document;
use uppsala::parser::Parser;

use crate::oidc::{Error, Http, check_url};
use metadata::Provider;

pub(crate) use own::own_metadata;
pub(crate) use request::{Binding, Start};
pub(crate) use response::{Asserted, Expected};

/// Namespaces.
const ASSERTION: &str = "urn:oasis:names:tc:SAML:2.0:assertion";
const PROTOCOL: &str = "urn:oasis:names:tc:SAML:2.0:protocol";
/// How the response comes back.
const POST: &str = "urn:oasis:names:tc:SAML:2.0:bindings:HTTP-POST";
/// How long a provider's metadata is used before it is fetched again.
const KNOWN_FOR: Duration = Duration::from_secs(3_600);
/// Deepest nesting of elements.
const DEPTH_MAX: u32 = 64;

struct Known {
    provider: Provider,
    since: Instant,
}

/// The SAML identity providers of all directories.
pub struct Providers {
    allow_private: bool,
    proxy_names: Vec<String>,
    /// By issuer, metadata and certification authority.
    known: Mutex<BTreeMap<[String; 3], Arc<Known>>>,
}

/// Checks that a directory's settings can work, as far as that is possible without asking the provider.
pub fn check(settings: &spec::Directory) -> Result<(), Error> {
    if let Some(key) = settings.client_secret.as_ref().and_then(spec::SecretText::text) {
        SigningKey::parse(key)?;
    }
    match is_url(&settings.saml_metadata) {
        // Which addresses are allowed is up to each broker.
        true => check_url(&settings.saml_metadata, true).map(drop),
        false => metadata::parse(&settings.saml_metadata, &settings.issuer).map(drop),
    }
}

fn is_url(metadata: &str) -> bool {
    metadata.starts_with("https://") || metadata.starts_with("http://")
}

impl Providers {
    /// `allow_private`: also connect to loopback and private addresses.
    pub fn new(allow_private: bool) -> Self {
        Self { allow_private, proxy_names: Vec::new(), known: Mutex::default() }
    }

    /// Lets these names go to the proxy although this broker cannot resolve them.
    #[must_use]
    pub fn with_proxy_names(self, proxy_names: Vec<String>) -> Self {
        Self { proxy_names, ..self }
    }

    /// How the browser takes a request to the provider.
    pub(crate) async fn start(&self, settings: &spec::Directory, start: &Start<'_>) -> Result<Binding, Error> {
        let known = self.known(settings).await?;
        let url = check_url(&known.provider.sign_in_url, self.allow_private)?;
        if known.provider.is_by_post {
            start.in_form(&settings.client_id, &url)
        } else {
            start.in_url(&settings.client_id, &url)
        }
    }

    /// Reads a response (base64) that a browser has brought back.
    pub(crate) async fn read(
        &self,
        settings: &spec::Directory,
        response: &str,
        expected: &Expected<'_>,
    ) -> Result<Asserted, Error> {
        let known = self.known(settings).await?;
        response::read(response, &known.provider.keys, expected)
    }

    /// Checks that the provider's metadata can be used.
    pub async fn test(&self, settings: &spec::Directory) -> Result<(), Error> {
        self.known.lock().remove(&key_of(settings));
        self.known(settings).await.map(drop)
    }

    async fn known(&self, settings: &spec::Directory) -> Result<Arc<Known>, Error> {
        let key = key_of(settings);
        let known = self.known.lock().get(&key).cloned();
        if let Some(known) = known.filter(|known| known.since.elapsed() < KNOWN_FOR) {
            return Ok(known);
        }
        let text = match is_url(&settings.saml_metadata) {
            true => {
                Http::new(&settings.ca, self.allow_private)?
                    .with_proxy_names(&self.proxy_names)
                    .text(&settings.saml_metadata)
                    .await?
            }
            false => settings.saml_metadata.clone(),
        };
        let provider = metadata::parse(&text, &settings.issuer)?;
        let known = Arc::new(Known { provider, since: Instant::now() });
        self.known.lock().insert(key, known.clone());
        Ok(known)
    }
}

fn key_of(settings: &spec::Directory) -> [String; 3] {
    [&settings.issuer, &settings.saml_metadata, &settings.ca].map(Clone::clone)
}

/// A private key that signs requests.
enum SigningKey {
    Rsa(RsaKeyPair),
    P256(EcdsaKeyPair),
}

impl SigningKey {
    fn parse(pem: &str) -> Result<Self, Error> {
        let key =
            PrivateKeyDer::from_pem_slice(pem.trim_start_matches('\u{feff}').as_bytes()).map_err(|_| Self::wrong())?;
        let rsa = match &key {
            PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der()),
            key => RsaKeyPair::from_pkcs8(key.secret_der()),
        };
        if let Ok(rsa) = rsa {
            return Ok(Self::Rsa(rsa));
        }
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.secret_der());
        pair.map(Self::P256).map_err(|_| Self::wrong())
    }

    fn wrong() -> Error {
        let why = "`client_secret` must be an RSA or P-256 private key in PEM format, which signs requests";
        Error::Settings(why.to_owned())
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa(_) => "http://www.w3.org/2001/04/xmldsig-more#rsa-sha256",
            Self::P256(_) => "http://www.w3.org/2001/04/xmldsig-more#ecdsa-sha256",
        }
    }

    fn sign(&self, data: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        match self {
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &random, data, &mut signature).map_err(|_| Self::wrong())?;
                Ok(signature)
            }
            Self::P256(pair) => Ok(pair.sign(&random, data).map_err(|_| Self::wrong())?.as_ref().to_vec()),
        }
    }
}

/// Parses XML without a document type, so that it has no entities and refers to nothing elsewhere.
fn xml(text: &str) -> Result<Document<'_>, String> {
    let parser = Parser::new().with_forbid_dtd(true).with_forbid_entities(true).with_max_depth(DEPTH_MAX);
    parser.parse(text).map_err(|error| error.to_string())
}
