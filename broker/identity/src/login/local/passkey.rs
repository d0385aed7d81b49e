//! Checks what a browser sends about a passkey. There is no attestation: any authenticator that verifies its user counts.
//!
//! **Source** Web Authentication Level 3, sections 7.1 and 7.2.

use aws_lc_rs::signature::{self, ParsedPublicKey, VerificationAlgorithm};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reqwest::Url;
use selvedge_domain::Id;
use selvedge_domain::rows::Passkey;
use selvedge_proto::identity::sha256;
use serde::{Deserialize, Deserializer};

use super::attestation;

/// Flags of the authenticator: the user was present, and verified.
const PRESENT_AND_VERIFIED: u8 = 0b101;

/// Why a passkey is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("the browser's passkey response is malformed")]
    Malformed,
    #[error("passkey challenge or origin mismatch")]
    Misdirected,
    #[error("the passkey did not ask for your PIN or fingerprint")]
    Unverified,
    #[error("this kind of passkey is not supported")]
    Algorithm,
    #[error("this passkey does not belong to an account here")]
    Unknown,
}

/// What `passkey.js` sends.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Answer {
    #[serde(deserialize_with = "base64")]
    client_data: Vec<u8>,
    #[serde(deserialize_with = "base64")]
    authenticator_data: Vec<u8>,
    #[serde(deserialize_with = "base64")]
    attestation_object: Vec<u8>,
    #[serde(deserialize_with = "base64")]
    signature: Vec<u8>,
    #[serde(deserialize_with = "base64")]
    user: Vec<u8>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClientData {
    r#type: String,
    challenge: String,
    origin: String,
    #[serde(default)]
    cross_origin: bool,
}

/// What an answer must be for.
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub public_url: &'a str,
    pub challenge: [u8; 32],
}

impl Answer {
    pub fn parse(text: &str) -> Result<Self, Error> {
        serde_json::from_str(text).map_err(|_| Error::Malformed)
    }

    /// The passkey that was just made.
    pub fn created(mut self, expected: Expected<'_>) -> Result<Passkey, Error> {
        self.authenticator_data = attestation::authenticator_data(&self.attestation_object)?;
        let passkey = attestation::credential(&self.authenticator_data)?;
        Ok(Passkey { counter: self.check("webauthn.create", expected)?, ..passkey })
    }

    /// The user whom the passkey claims to be. The handle of an added passkey may have a suffix.
    pub fn user(&self) -> Option<Id> {
        std::str::from_utf8(&self.user).ok()?.split(' ').next()?.parse().ok()
    }

    /// The index of the passkey that has signed, and the authenticator's counter.
    pub fn signer(&self, passkeys: &[Passkey], expected: Expected<'_>) -> Result<(u32, u32), Error> {
        let mut outcomes =
            (0_u32..).zip(passkeys).map(|(index, key)| self.signed_by(key, expected).map(|counter| (index, counter)));
        outcomes.find(|outcome| *outcome != Err(Error::Unknown)).unwrap_or(Err(Error::Unknown))
    }

    /// Verifies the signature, and returns the authenticator's counter.
    fn signed_by(&self, passkey: &Passkey, expected: Expected<'_>) -> Result<u32, Error> {
        let signed = [&self.authenticator_data[..], &sha256(&self.client_data)].concat();
        // First, so that nobody without the key learns whether the account exists.
        key_of(passkey.algorithm, &passkey.public_key)?
            .verify_sig(&signed, &self.signature)
            .map_err(|_| Error::Unknown)?;
        self.check("webauthn.get", expected)
    }

    fn check(&self, ceremony: &str, expected: Expected<'_>) -> Result<u32, Error> {
        let client: ClientData = serde_json::from_slice(&self.client_data).map_err(|_| Error::Malformed)?;
        let (site_sha256, rest) = self.authenticator_data.split_first_chunk::<32>().ok_or(Error::Malformed)?;
        let [flags, counter @ ..] = *rest.first_chunk::<5>().ok_or(Error::Malformed)?;
        let url = Url::parse(expected.public_url).map_err(|_| Error::Misdirected)?;
        let is_ours = client.r#type == ceremony
            && client.challenge == URL_SAFE_NO_PAD.encode(expected.challenge)
            && client.origin == url.origin().ascii_serialization()
            && !client.cross_origin
            && url.host_str().is_some_and(|host| sha256(host.as_bytes()) == *site_sha256);
        if !is_ours {
            return Err(Error::Misdirected);
        }
        if flags & PRESENT_AND_VERIFIED != PRESENT_AND_VERIFIED {
            return Err(Error::Unverified);
        }
        Ok(u32::from_be_bytes(counter))
    }
}

pub(super) fn key_of(algorithm: i32, public_key: &[u8]) -> Result<ParsedPublicKey, Error> {
    let algorithm: &'static dyn VerificationAlgorithm = match algorithm {
        -7 => &signature::ECDSA_P256_SHA256_ASN1,
        -8 => &signature::ED25519,
        -257 => &signature::RSA_PKCS1_2048_8192_SHA256,
        _ => return Err(Error::Algorithm),
    };
    ParsedPublicKey::new(algorithm, public_key).map_err(|_| Error::Algorithm)
}

fn base64<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(from)?).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
    use serde_json::json;

    use super::*;

    const EXPECTED: Expected<'static> = Expected { public_url: "https://access.example:443", challenge: [7; 32] };

    fn answer(key: &KeyPair, site: &str, flags: u8, changed: (&str, serde_json::Value)) -> Answer {
        let challenge = URL_SAFE_NO_PAD.encode(EXPECTED.challenge);
        let mut client = json!({ "type": "webauthn.get", "challenge": challenge, "origin": "https://access.example" });
        client[changed.0] = changed.1;
        let client_data = client.to_string().into_bytes();
        let authenticator_data = [&sha256(site.as_bytes())[..], &[flags, 0, 0, 1, 2]].concat();
        let signature = key.sign(&[&authenticator_data[..], &sha256(&client_data)].concat()).unwrap();
        Answer { client_data, authenticator_data, signature, ..Answer::default() }
    }

    #[test]
    fn only_a_verified_signature_for_this_page_counts() {
        for (algorithm, kind) in
            [(-7, &rcgen::PKCS_ECDSA_P256_SHA256), (-8, &rcgen::PKCS_ED25519), (-257, &rcgen::PKCS_RSA_SHA256)]
        {
            let [key, other] = [(); 2].map(|()| KeyPair::generate_for(kind).unwrap());
            let passkey = Passkey { public_key: key.subject_public_key_info(), algorithm, ..Passkey::default() };
            let same = || ("more", json!(1));
            for (answer, outcome) in [
                (answer(&key, "access.example", 5, same()), Ok(258)),
                (answer(&other, "access.example", 5, same()), Err(Error::Unknown)),
                (answer(&key, "access.example", 1, same()), Err(Error::Unverified)),
                (answer(&key, "example", 5, same()), Err(Error::Misdirected)),
                (
                    answer(&key, "access.example", 5, ("origin", json!("https://a.access.example"))),
                    Err(Error::Misdirected),
                ),
                (answer(&key, "access.example", 5, ("challenge", json!("AAAA"))), Err(Error::Misdirected)),
                (answer(&key, "access.example", 5, ("type", json!("webauthn.create"))), Err(Error::Misdirected)),
                (answer(&key, "access.example", 5, ("crossOrigin", json!(true))), Err(Error::Misdirected)),
            ] {
                assert_eq!(answer.signed_by(&passkey, EXPECTED), outcome, "{algorithm}");
            }
        }
    }
}
