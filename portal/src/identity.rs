//! The signed header that tells an application who its caller is.
//!
//! **Source** RFC 7519; RFC 7518, section 3.4.

use std::io;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use selvedge_link::clock::unix_ms;
use selvedge_link::state;
use selvedge_proto::control::Visitor;
use selvedge_proto::{jwks, private_file, state_file};
use serde_json::json;

use super::site::Site;
use super::{Error, plain_identity};

const HEADER: HeaderName = HeaderName::from_static("x-selvedge-identity");
/// How long a token is valid.
const LIFE: Duration = Duration::from_secs(300);

/// This portal's key.
pub(super) struct Signer(EcdsaKeyPair);

impl Signer {
    /// Reads the key from the state directory, or creates it. Its file is named after the portal, so that one that is
    /// enrolled again after a revocation gets another key.
    pub(super) fn open(state: &Path, portal: &str) -> Result<Self, Error> {
        let path = state.join(format!("signing-{portal}.key"));
        let parse = |bytes: &[u8]| EcdsaKeyPair::from_pkcs8(&ES256, bytes).map_err(|_| "not a private key");
        let cure = "restore it from a backup, or delete it to create another key";
        if let Some(key) = state_file::read(&path, cure, parse)
            .map_err(|error| selvedge_session::Error::from(state::Error::from(error)))?
        {
            return Ok(Self(key));
        }
        let create = || {
            let new = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).map_err(io::Error::other)?;
            private_file::replace(&path, new.as_ref())?;
            parse(new.as_ref()).map_err(io::Error::other)
        };
        create().map(Self).map_err(|source| Error::SigningKey { path: path.display().to_string(), source })
    }

    pub(super) fn public_key(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    /// Every header that says who a visitor is; `None` if signing fails.
    pub(super) fn headers(&self, site: &Site, hostname: &str, login: &str, visitor: &Visitor) -> Option<HeaderMap> {
        if visitor.user.is_empty() {
            return Some(HeaderMap::new());
        }
        let names = site.application(hostname).and_then(|own| own.identity_headers.as_ref());
        let mut headers = names.map(|names| plain_identity::headers(names, visitor)).unwrap_or_default();
        headers.insert(HEADER, self.token(site, hostname, login, visitor)?);
        Some(headers)
    }

    fn token(&self, site: &Site, hostname: &str, login: &str, visitor: &Visitor) -> Option<HeaderValue> {
        let now_s = unix_ms() / 1_000;
        let mut claims = json!({
            "iss": site.sign_in_origin(hostname),
            "aud": site.origin(hostname),
            "sub": visitor.user,
            "iat": now_s,
            "exp": now_s + LIFE.as_secs(),
        });
        let texts = [
            ("preferred_username", &visitor.user_name),
            ("directory", &visitor.directory),
            ("name", &visitor.display_name),
            ("email", &visitor.email),
            ("workload", &visitor.workload),
            ("token_id", &visitor.token),
        ];
        for (claim, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            claims[claim] = json!(text);
        }
        if visitor.token.is_empty() {
            claims["sid"] = json!(login);
            claims["auth_time"] = json!(visitor.login_ms / 1_000);
        }
        match visitor.groups_omitted {
            true => claims["groups_omitted"] = json!(true),
            false => claims["groups"] = json!(visitor.groups),
        }
        let header = json!({ "alg": "ES256", "typ": "JWT", "kid": jwks::key_id(self.public_key()) });
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.0.sign(&SystemRandom::new(), signed.as_bytes()).ok()?;
        HeaderValue::try_from(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))).ok()
    }
}
