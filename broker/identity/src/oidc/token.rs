//! ID tokens: what an identity provider says about a user, signed.
//!
//! **Invariant:** the key comes from the provider's own key set, never from the token, and the algorithm from the list
//! here.

use std::fmt;

use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode};
use selvedge_types::span;
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::{Map, Value};

/// Longest token accepted, in bytes.
const TOKEN_BYTES_MAX: usize = 64 * 1024;
/// How long ago a token may have been issued, in seconds.
pub(super) const AGE_S_MAX: u64 = 600;

/// Signature algorithms accepted. None uses a shared secret.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::EdDSA,
];

/// Why a token is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The key is not in the key set, which may be out of date.
    #[error("the signing key is unknown")]
    KeyUnknown,
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

/// An ID token comes straight from the provider, so its time of issue shows the provider's clock.
fn clocks_differ(issued_s: u64, now_s: u64) -> Invalid {
    let by = span(issued_s.abs_diff(now_s).saturating_mul(1_000));
    let direction = if now_s > issued_s { "ahead of" } else { "behind" };
    invalid(format!("this broker's clock is {by} {direction} the identity provider's (`iat`): check both clocks"))
}

/// The library prints only the names of its error variants.
fn rejected(error: jsonwebtoken::errors::Error) -> Invalid {
    match error.into_kind() {
        ErrorKind::InvalidSignature => invalid("the signature does not match the issuer's key"),
        ErrorKind::ExpiredSignature => invalid("it has expired (`exp`): check the clocks"),
        ErrorKind::ImmatureSignature => invalid("it is not valid yet (`nbf`): check the clocks"),
        ErrorKind::InvalidIssuer => invalid("its issuer (`iss`) does not match `issuer`"),
        ErrorKind::InvalidAudience => invalid("its audience (`aud`) does not match `client_id`"),
        ErrorKind::InvalidAlgorithm => invalid("its `alg` does not match the issuer's key"),
        ErrorKind::MissingRequiredClaim(name) => invalid(format!("`{name}` is missing")),
        ErrorKind::InvalidClaimFormat(name) => invalid(format!("`{name}` is malformed")),
        ErrorKind::Json(_) => invalid("it contains malformed JSON or a duplicate claim"),
        ErrorKind::InvalidToken | ErrorKind::Base64(_) | ErrorKind::Utf8(_) => invalid("it is malformed"),
        _ => invalid("the issuer's key is malformed or not supported"),
    }
}

pub(super) fn invalid(why: impl fmt::Display) -> Invalid {
    Invalid::Other(why.to_string())
}

/// What a token must match.
pub(super) struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    /// The nonce of the login; `None` for a token that came with a refresh.
    pub nonce: Option<&'a str>,
    /// The access token that came with it.
    pub access_token: Option<&'a str>,
}

/// What a provider says about one claim.
pub(crate) enum Said {
    Values(Vec<String>),
    /// Nothing, because there are too many values, or it could not be asked.
    Withheld,
    Nothing,
}

/// The claims of a verified token.
#[derive(Debug)]
pub(crate) struct Claims(Map<String, Value>);

impl Claims {
    /// All claims.
    pub(super) fn fields(&self) -> &Map<String, Value> {
        &self.0
    }

    /// A claim that is text.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// A claim that is text and not empty.
    pub(crate) fn id(&self, name: &str) -> Option<&str> {
        self.text(name).filter(|text| !text.is_empty())
    }

    /// A claim that is true, however the provider writes that.
    pub(crate) fn is_true(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|value| *value == true || *value == 1 || *value == "true" || *value == "1")
    }

    /// What the provider says about a claim, for policies.
    ///
    /// **Source** OpenID Connect Core 1.0, section 5.6.2: `_claim_names` lists claims that have to be fetched elsewhere.
    /// Microsoft does that for more than 200 groups, or sends `hasgroups`.
    pub(crate) fn said(&self, name: &str) -> Said {
        match self.0.get(name) {
            Some(Value::Array(values)) => Said::Values(values.iter().filter_map(text_of).collect()),
            Some(value) => text_of(value).map_or(Said::Nothing, |value| Said::Values(vec![value])),
            None if self.0.get("_claim_names").is_some_and(|names| names.get(name).is_some()) => Said::Withheld,
            None if name == "groups" && self.is_true("hasgroups") => Said::Withheld,
            None => Said::Nothing,
        }
    }

    /// Returns true if the provider sent a claim, even as `null`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The values of a claim; none if it is missing.
    pub(crate) fn values(&self, name: &str) -> Vec<String> {
        match self.said(name) {
            Said::Values(values) => values,
            Said::Withheld | Said::Nothing => Vec::new(),
        }
    }

    /// Adds what the UserInfo endpoint says and the token does not.
    ///
    /// **Source** OpenID Connect Core 1.0, section 5.3.2: it must be about the same user.
    pub(super) fn add(&mut self, mut more: Self) -> Result<(), Invalid> {
        if more.0.get("sub") != self.0.get("sub") {
            return Err(invalid("its UserInfo endpoint describes another user"));
        }
        // It must not vouch for another address, and knows nothing about this login.
        if self.text("email").is_some_and(|own| more.text("email") != Some(own)) {
            more.0.remove("email_verified");
        }
        more.0.retain(|name, _| !["auth_time", "amr", "acr", "acrs", "sid"].contains(&name.as_str()));
        for (name, value) in more.0 {
            self.0.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// A claim that is a time in seconds.
    pub(crate) fn seconds(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.as_f64().filter(|seconds| *seconds >= 0.0).map(|seconds| seconds as u64)
    }
}

/// Refuses a name that appears twice: which of the two counts would depend on the reader.
impl<'de> Deserialize<'de> for Claims {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Unique;
        impl<'de> Visitor<'de> for Unique {
            type Value = Claims;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Claims, A::Error> {
                let mut map = Map::new();
                while let Some((name, value)) = entries.next_entry::<String, Value>()? {
                    if map.insert(name.clone(), value).is_some() {
                        return Err(A::Error::custom(format!("`{name}` appears twice")));
                    }
                }
                Ok(Claims(map))
            }
        }
        deserializer.deserialize_map(Unique)
    }
}

/// The text of a claim's value, unless it is a list, an object or null.
pub(super) fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    }
}

/// A token's claims without any check, to find out whose keys verify it.
pub(super) fn unverified(token: &str) -> Option<Claims> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
}

/// Verifies only the signature of a token, and returns its claims with the key.
pub(super) fn signed<'a>(token: &str, keys: &'a JwkSet) -> Result<(Claims, &'a Jwk), Invalid> {
    let (algorithm, key) = signer(token, keys)?;
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    Ok((decode(token, &DecodingKey::from_jwk(key).map_err(rejected)?, &validation).map_err(rejected)?.claims, key))
}

/// The algorithm and the key that a token's header names.
fn signer<'a>(token: &str, keys: &'a JwkSet) -> Result<(Algorithm, &'a Jwk), Invalid> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(invalid("it is too long"));
    }
    let header = token.split('.').next().unwrap_or_default();
    let header = URL_SAFE_NO_PAD.decode(header).map_err(|_| invalid("the header is not base64"))?;
    let header: Claims = serde_json::from_slice(&header).map_err(|_| invalid("the header is malformed"))?;
    if let Some(name) = ["crit", "jku", "x5u", "jwk"].into_iter().find(|name| header.0.contains_key(*name)) {
        return Err(invalid(format!("the header has `{name}`")));
    }
    let algorithm: Algorithm = header.text("alg").unwrap_or_default().parse().map_err(|_| invalid("unknown `alg`"))?;
    if !ALGORITHMS.contains(&algorithm) {
        return Err(invalid("its `alg` is not accepted"));
    }
    Ok((algorithm, key(keys, header.text("kid"), algorithm)?))
}

/// Verifies an ID token and returns its claims.
pub(super) fn verify(token: &str, keys: &JwkSet, expected: &Expected<'_>, now_s: u64) -> Result<Claims, Invalid> {
    let (algorithm, key) = signer(token, keys)?;
    let mut validation = Validation::new(algorithm);
    validation.set_issuer(&[expected.issuer]);
    validation.set_audience(&[expected.client_id]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;
    let key = DecodingKey::from_jwk(key).map_err(rejected)?;
    let claims: Claims = match decode::<Claims>(token, &key, &validation) {
        Ok(data) => data.claims,
        Err(error) if matches!(error.kind(), ErrorKind::ExpiredSignature | ErrorKind::ImmatureSignature) => {
            let issued_s =
                signed(token, keys)?.0.seconds("iat").filter(|at_s| at_s.abs_diff(now_s) > validation.leeway);
            return Err(issued_s.map_or_else(|| rejected(error), |issued_s| clocks_differ(issued_s, now_s)));
        }
        Err(error) => return Err(rejected(error)),
    };

    let issued_s = claims.seconds("iat").ok_or_else(|| invalid("`iat` is missing"))?;
    if issued_s.abs_diff(now_s) > AGE_S_MAX {
        return Err(clocks_differ(issued_s, now_s));
    }
    if claims.text("sub").is_none_or(str::is_empty) {
        return Err(invalid("`sub` is empty"));
    }
    let audiences = claims.0.get("aud").and_then(Value::as_array).map_or(1, Vec::len);
    let party = claims.text("azp");
    if party.is_some_and(|party| party != expected.client_id) || (audiences > 1 && party.is_none()) {
        return Err(invalid("it was issued to another client (`azp`)"));
    }
    if expected.nonce.is_some() && claims.text("nonce") != expected.nonce {
        return Err(invalid("`nonce` belongs to another sign-in"));
    }
    if let (Some(hash), Some(access_token)) = (claims.text("at_hash"), expected.access_token)
        && hash != half_hash(algorithm, access_token)
    {
        return Err(invalid("`at_hash` does not match the access token"));
    }
    Ok(claims)
}

/// The key that a token names. One that names none is accepted only if there is a single candidate.
fn key<'a>(keys: &'a JwkSet, id: Option<&str>, algorithm: Algorithm) -> Result<&'a Jwk, Invalid> {
    let fits = |key: &&Jwk| {
        let named = key.common.key_algorithm.map(|algorithm| algorithm.to_string());
        key.common.public_key_use != Some(PublicKeyUse::Encryption)
            && named.is_none_or(|named| named.parse() == Ok(algorithm))
            && id.is_none_or(|id| key.common.key_id.as_deref() == Some(id))
    };
    let mut fitting = keys.keys.iter().filter(fits);
    match (fitting.next(), fitting.next()) {
        (Some(key), None) => Ok(key),
        (Some(_), Some(_)) => Err(invalid("it does not identify its signing key (`kid`)")),
        (None, _) => Err(Invalid::KeyUnknown),
    }
}

/// The left half of a token's hash, as `at_hash` has it.
fn half_hash(algorithm: Algorithm, token: &str) -> String {
    let hash = match algorithm {
        Algorithm::RS384 | Algorithm::PS384 | Algorithm::ES384 => &SHA384,
        Algorithm::RS512 | Algorithm::PS512 | Algorithm::EdDSA => &SHA512,
        _ => &SHA256,
    };
    let hash = digest(hash, token.as_bytes());
    URL_SAFE_NO_PAD.encode(&hash.as_ref()[..hash.as_ref().len() / 2])
}
