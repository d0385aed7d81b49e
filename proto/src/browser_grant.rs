//! Browser grants: with the key in its cookie for the start page, a browser lets one host name act for its login.
//!
//! **Invariant:** brokers have only the public key, and portals keep nothing, so neither can make a grant for a browser
//! that is not there.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use prost::Message as _;

use crate::control::{BrowserGrant, SignedGrant};

/// Maximum size of a signed grant in bytes.
const BYTES_MAX: usize = 1_024;
/// Signed before the grant.
const PURPOSE: &[u8] = b"selvedge browser grant\0";

/// A browser's private key.
pub struct Key(Ed25519KeyPair);

impl Key {
    /// The key that a cookie's secret stands for.
    pub fn of(secret: &[u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(secret).expect("any 32 bytes are a seed"))
    }

    /// The public key.
    pub fn public(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    /// Encodes and signs a grant.
    pub fn sign(&self, grant: &BrowserGrant) -> Vec<u8> {
        let grant = grant.encode_to_vec();
        let signature = self.0.sign(&[PURPOSE, &grant].concat()).as_ref().to_vec();
        SignedGrant { grant, signature }.encode_to_vec()
    }
}

/// A grant whose signature has not been checked.
pub struct Unverified {
    /// What it says.
    pub grant: BrowserGrant,
    signed: SignedGrant,
}

impl Unverified {
    /// Decodes a signed grant; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let signed = SignedGrant::decode(Some(bytes).filter(|bytes| bytes.len() <= BYTES_MAX)?).ok()?;
        Some(Self { grant: BrowserGrant::decode(&signed.grant[..]).ok()?, signed })
    }

    /// Returns true if it was signed with this public key's private one.
    pub fn is_signed_by(&self, key: &[u8]) -> bool {
        let signed = [PURPOSE, &self.signed.grant].concat();
        UnparsedPublicKey::new(&ED25519, key).verify(&signed, &self.signed.signature).is_ok()
    }
}
