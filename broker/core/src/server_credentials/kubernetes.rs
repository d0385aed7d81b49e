//! Tokens for Kubernetes API servers.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_domain::rows::ServerKey;
use selvedge_proto::jwks;
use serde_json::json;

use super::{Claims, Error, signature};

/// Every name has a prefix, so that none is Kubernetes' own, even if the API server adds no prefix.
pub(super) fn token(key: &ServerKey, private_key: &[u8], claims: &Claims, serial: u64) -> Result<String, Error> {
    let (start_s, end_s) = claims.validity_s();
    let accounts = claims.accounts.iter().map(|name| format!("account:{name}"));
    let header = json!({ "alg": "ES256", "typ": "JWT", "kid": jwks::key_id(&key.public_key) });
    let payload = json!({
        "iss": key.issuer_url,
        "aud": claims.server,
        "sub": claims.subject,
        "groups": Vec::from_iter(accounts.chain(claims.groups.iter().cloned())),
        "jti": serial.to_string(),
        "iat": start_s,
        "nbf": start_s,
        "exp": end_s,
    });
    let signed = [header, payload].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature(private_key, signed.as_bytes())?)))
}
