//! Secrets that are shown once and stored hashed.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_proto::identity::{self, Pin};

/// Prefix of administrators' tokens.
pub const TOKEN_PREFIX: &str = "svt_";
/// Prefix of directories' SCIM tokens.
pub const DIRECTORY_PREFIX: &str = "svd_";
/// Prefix of the secrets that administrators get when they log in.
pub const LOGIN_PREFIX: &str = "svl_";
/// Longest credential that is checked, in characters.
pub(crate) const BEARER_CHARS_MAX: usize = 128;

const ENROL_VERSION: &str = "sv1";
const RANDOM_BYTES: usize = 32;

/// SHA-256 of a secret's full text, which is what the log stores.
pub fn sha256(secret: &str) -> [u8; 32] {
    identity::sha256(secret.as_bytes())
}

/// Generates a random secret that starts with `prefix`. None if the system random number generator fails.
pub fn new_secret(prefix: &str) -> Option<String> {
    Some(format!("{prefix}{}", random_text()?))
}

/// An enrolment secret: `sv1.<pin of the issuer>.<random>`. Prints as `***`.
pub struct EnrolSecret {
    text: String,
}

impl EnrolSecret {
    /// Generates a secret for the cluster with this pin. None if the system random number generator fails.
    pub fn generate(pin: &Pin) -> Option<Self> {
        Some(Self { text: format!("{ENROL_VERSION}.{}.{}", URL_SAFE_NO_PAD.encode(pin.as_bytes()), random_text()?) })
    }

    /// The secret's text, to be shown once.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Returns true if the text has the format of an enrolment secret.
    pub fn is_one(text: &str) -> bool {
        let decoded = |part: &str| URL_SAFE_NO_PAD.decode(part).is_ok_and(|bytes| bytes.len() == RANDOM_BYTES);
        text.len() <= BEARER_CHARS_MAX
            && matches!(text.split('.').collect::<Vec<_>>()[..], [ENROL_VERSION, pin, random] if decoded(pin) && decoded(random))
    }
}

impl std::fmt::Debug for EnrolSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EnrolSecret(***)")
    }
}

fn random_text() -> Option<String> {
    let mut bytes = [0; RANDOM_BYTES];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    Some(URL_SAFE_NO_PAD.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enrolment_secret_has_the_expected_format_and_prints_as_stars() {
        let secret = EnrolSecret::generate(&Pin::from([7; 32])).unwrap();
        assert!(EnrolSecret::is_one(secret.reveal()));
        assert_eq!(format!("{secret:?}"), "EnrolSecret(***)");
        for wrong in ["", "sv1..", "sv2.a.b", &format!("{}.x", secret.reveal()), &secret.reveal()[..80]] {
            assert!(!EnrolSecret::is_one(wrong), "{wrong}");
        }
    }
}
