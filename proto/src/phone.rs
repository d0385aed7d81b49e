//! WireGuard keys, and how a portal names a phone to a broker.
//!
//! A phone's grant proves nothing: a broker cannot check a WireGuard handshake, so it trusts the portals of the phone's group.

use std::fmt;

use aws_lc_rs::agreement::{PrivateKey, X25519};
use bytes::Bytes;
use zeroize::Zeroizing;

use crate::control::{PhoneSettings, PortalSettings};

/// Neither an encoded message nor a program's credential begins with this byte.
const MARK: u8 = 1;

/// Encodes a phone's public key for the field `grant`.
pub fn grant(public_key: &[u8; 32]) -> Bytes {
    Bytes::from([&[MARK][..], &public_key[..]].concat())
}

/// Decodes the field `grant`; `None` if that does not name a phone.
pub fn key_of(grant: &[u8]) -> Option<[u8; 32]> {
    grant.strip_prefix(&[MARK])?.try_into().ok()
}

/// An X25519 key pair.
pub struct KeyPair {
    /// The private key, clamped as by `wg genkey`.
    pub private: Zeroizing<[u8; 32]>,
    /// The public key.
    pub public: [u8; 32],
}

impl KeyPair {
    /// Creates a key pair; `None` if the system random number generator fails.
    pub fn generate() -> Option<Self> {
        let mut private = Zeroizing::new([0_u8; 32]);
        aws_lc_rs::rand::fill(&mut *private).ok()?;
        Self::from_private(private)
    }

    /// **Source** RFC 7748, section 5.
    fn from_private(mut private: Zeroizing<[u8; 32]>) -> Option<Self> {
        private[0] &= 0b1111_1000;
        private[31] &= 0b0111_1111;
        private[31] |= 0b0100_0000;
        let public = PrivateKey::from_private_key(&X25519, &private[..]).ok()?.compute_public_key().ok()?;
        let public: &[u8] = public.as_ref();
        Some(Self { private, public: public.try_into().ok()? })
    }
}

impl PortalSettings {
    /// Copies a missing WireGuard private key from settings with the same public key. Returns true if it did.
    pub fn fill_phone_key(&mut self, other: &Self) -> bool {
        let Some((own, other)) = self.phones.as_mut().zip(other.phones.as_ref()) else { return false };
        let fits = own.private_key.is_empty() && !other.private_key.is_empty() && own.public_key == other.public_key;
        if fits {
            own.private_key.clone_from(&other.private_key);
        }
        fits
    }
}

impl fmt::Debug for PhoneSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PhoneSettings").field("private_key", &"***").field("port", &self.port).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::browser_grant::Unverified;
    use crate::control::ProgramCredential;

    #[test]
    fn a_phones_grant_is_never_taken_for_another_kind() {
        let encoded = grant(&[7; 32]);
        assert_eq!(key_of(&encoded), Some([7; 32]));
        assert_eq!(key_of(&encoded[..32]), None);
        assert!(Unverified::decode(&encoded).is_none() && ProgramCredential::from_grant(&encoded).is_none());
    }

    #[test]
    fn a_phones_public_key_matches_the_example_in_rfc_7748() {
        let private = hex::decode("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a").unwrap();
        let pair = KeyPair::from_private(Zeroizing::new(private.try_into().unwrap())).unwrap();
        assert_eq!(hex::encode(pair.public), "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a");
    }
}
