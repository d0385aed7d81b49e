//! A service account's key, and the assertion that it exchanges for an access token (RFC 7523).

use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::Url;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::json;
use zeroize::Zeroizing;

use super::settings::endpoint;
use super::{Error, Settings};
use crate::config::read_secret;

const SCOPES: &str = "https://www.googleapis.com/auth/admin.directory.user.readonly \
                      https://www.googleapis.com/auth/admin.directory.group.readonly";
const AUDIENCE: &str = "https://oauth2.googleapis.com/token";
const LIFETIME_S: u64 = 3600;

pub(super) struct Assertion {
    pub token_url: Url,
    pub jwt: String,
}

#[derive(Deserialize)]
struct Key {
    client_email: String,
    private_key_id: String,
    private_key: String,
    token_uri: String,
}

/// Reads the key, and signs a request to act as the administrator.
pub(super) fn assertion(settings: &Settings) -> Result<Assertion, Error> {
    // A parser's own message could quote the key.
    let invalid = || Error::Key(settings.key_file.clone());
    let text = read_secret(&settings.key_file)?;
    let key: Key = serde_json::from_str(text.as_str()).map_err(|_| invalid())?;
    Ok(Assertion {
        token_url: endpoint("token_uri", &key.token_uri)?,
        jwt: sign(key, &settings.admin).ok_or_else(invalid)?,
    })
}

fn sign(key: Key, admin: &str) -> Option<String> {
    let der = PrivatePkcs8KeyDer::from_pem_slice(Zeroizing::new(key.private_key).as_bytes()).ok()?;
    let pair = RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok()?;
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
    let header = json!({"alg": "RS256", "typ": "JWT", "kid": key.private_key_id});
    let claims = json!({
        "iss": key.client_email, "sub": admin, "scope": SCOPES, "aud": AUDIENCE,
        "iat": now_s, "exp": now_s + LIFETIME_S,
    });
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let mut signature = vec![0; pair.public_modulus_len()];
    pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature).ok()?;
    Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}
