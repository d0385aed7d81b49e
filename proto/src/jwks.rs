//! The published keys of portals, as a JSON Web Key Set.
//!
//! **Source** RFC 7517; RFC 7518, section 6.2; RFC 7638 (key IDs).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::identity::sha256;

/// The set of these keys, each an uncompressed P-256 point.
pub fn set<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Value {
    let jwk = |key| {
        let (x, y) = coordinates(key);
        json!({ "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": key_id(key), "x": x, "y": y })
    };
    json!({ "keys": keys.into_iter().map(jwk).collect::<Vec<_>>() })
}

/// A key's thumbprint.
pub fn key_id(key: &[u8]) -> String {
    let (x, y) = coordinates(key);
    URL_SAFE_NO_PAD.encode(sha256(format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#).as_bytes()))
}

fn coordinates(key: &[u8]) -> (String, String) {
    let part = |range| URL_SAFE_NO_PAD.encode(key.get(range).unwrap_or_default());
    (part(1..33), part(33..65))
}
