//! One generation of the cluster's certificate authority (CA), and the proofs that tie it to its predecessor.
//!
//! **Invariant:** every signature is checked as ECDSA P-256 with SHA-256, whatever a certificate claims. With a choice
//! of algorithms, an attacker could construct a root key that fits existing signatures.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_parser::x509::X509Name;

use super::anchors::check_intermediates;
use super::peer::parse;
use super::{AUTHORITIES_MAX, Error, Pin, Role, leaf_validity_ms, sha256};

const PURPOSE: &[u8] = b"selvedge succession 1\0";

/// A root certificate and the three intermediates that it has signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// 0 for a cluster's first authority; greater for each later one.
    pub serial: u64,
    /// Its key names successors and renews the intermediates. It is never an anchor for leaves.
    #[serde(with = "encoded")]
    pub root: CertificateDer<'static>,
    /// The original certificates, in the order of [`Role::ALL`].
    #[serde(with = "encoded")]
    pub intermediates: [CertificateDer<'static>; 3],
    /// Absent only for the first authority.
    pub succession: Option<Succession>,
    /// Later certificates from the root, for the same keys and subjects.
    #[serde(with = "encoded")]
    pub renewed: Option<[CertificateDer<'static>; 3]>,
    /// The brokers' intermediate, cross-signed by the predecessor's so that older pins keep working.
    #[serde(with = "encoded")]
    pub link: Option<CertificateDer<'static>>,
    /// The rotation to this authority was rolled back.
    pub is_abandoned: bool,
}

/// The signatures over [`Authority::succession_bytes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// Serial of the predecessor.
    pub follows: u64,
    /// Set in an emergency: all earlier authorities are compromised, since this Unix time.
    pub compromised_since_ms: Option<u64>,
    /// Made with the predecessor's root key. Without it, each machine must be given the new pin by hand.
    #[serde(with = "encoded")]
    pub by_root: Option<Vec<u8>>,
    /// Made with the successor's own brokers' key, so that its pin also covers its root and other intermediates.
    #[serde(with = "encoded")]
    pub by_itself: Vec<u8>,
}

impl Authority {
    /// Creates an authority without a succession.
    pub fn new(serial: u64, root: CertificateDer<'static>, intermediates: [CertificateDer<'static>; 3]) -> Self {
        Self { serial, root, intermediates, succession: None, renewed: None, link: None, is_abandoned: false }
    }

    /// The bytes that a [`Succession`] signs.
    pub fn succession_bytes(&self, cluster_id: [u8; 16], follows: u64, compromised_since_ms: Option<u64>) -> Vec<u8> {
        let mut bytes = [PURPOSE, &cluster_id, &self.serial.to_be_bytes(), &follows.to_be_bytes()].concat();
        bytes.extend(sha256(&self.root));
        bytes.extend(self.intermediates.iter().flat_map(|certificate| sha256(certificate)));
        bytes.extend(compromised_since_ms.into_iter().flat_map(u64::to_be_bytes));
        bytes
    }

    /// The fingerprint of the brokers' intermediate; one that matches no key if that is malformed.
    pub fn pin(&self) -> Pin {
        Pin::of(self.certificate(Role::Brokers)).unwrap_or(Pin::from([0; 32]))
    }

    /// The original certificate of a role.
    pub fn certificate(&self, role: Role) -> &CertificateDer<'static> {
        &self.intermediates[role as usize]
    }

    /// The renewed certificate of a role, or else the original.
    pub fn latest(&self, role: Role) -> &CertificateDer<'static> {
        &self.renewed.as_ref().unwrap_or(&self.intermediates)[role as usize]
    }

    /// When the first of the latest certificates expires, in Unix time. An imported chain may expire earlier.
    pub fn not_after_ms(&self) -> u64 {
        earliest_expiry_ms(self.renewed.as_ref().unwrap_or(&self.intermediates))
    }

    /// If an emergency rotation created this authority: since when its predecessors are compromised.
    pub fn compromised_since_ms(&self) -> Option<u64> {
        self.succession.as_ref()?.compromised_since_ms
    }

    /// Returns true if the key of `root` has named this authority as a successor.
    pub fn is_endorsed_by(&self, cluster_id: [u8; 16], root: &CertificateDer<'_>) -> bool {
        let Some(Succession { follows, compromised_since_ms, by_root: Some(signature), .. }) = &self.succession else {
            return false;
        };
        is_signed_by(root, &self.succession_bytes(cluster_id, *follows, *compromised_since_ms), signature)
    }

    /// Checks everything that does not depend on other authorities.
    pub(super) fn check(&self, cluster_id: [u8; 16]) -> Result<(), Error> {
        check_intermediates(&self.intermediates)?;
        for role in Role::ALL {
            let original = self.certificate(role);
            require(serial_in(parse(original)?.subject()) == self.serial, "an intermediate has the wrong name")?;
            require(has_certified(&self.root, original), "an intermediate was not signed by its root")?;
            if self.renewed.is_some() {
                check_same_holder(original, self.latest(role))?;
                require(has_certified(&self.root, self.latest(role)), "a renewal was not signed by its root")?;
            }
        }
        let brokers = self.certificate(Role::Brokers);
        if let Some(link) = &self.link {
            check_same_holder(brokers, link)?;
        }
        let Some(Succession { follows, compromised_since_ms, by_itself, .. }) = &self.succession else {
            return require(self.serial == 0 && !self.is_abandoned, "a CA does not name its predecessor");
        };
        require(*follows < self.serial, "a CA is older than its predecessor")?;
        if compromised_since_ms.is_some() {
            require(self.link.is_none() && !self.is_abandoned, "an emergency rotation keeps a compromised CA in use")?;
        }
        let signed = self.succession_bytes(cluster_id, *follows, *compromised_since_ms);
        require(is_signed_by(brokers, &signed, by_itself), "a CA was changed after it was created")
    }
}

/// The common name of an intermediate. It ends with the serial, so each leaf says which authority has signed it.
pub fn authority_name(cluster_id: [u8; 16], role: Role, serial: u64) -> String {
    format!("{} {} {serial}", hex::encode(cluster_id), role.as_str())
}

/// The serial of the authority that a leaf names as its issuer. Does not verify the leaf.
///
/// **Errors**: [`Error::Malformed`].
pub fn authority_of(leaf: &CertificateDer<'_>) -> Result<u64, Error> {
    Ok(serial_in(parse(leaf)?.issuer()))
}

/// Returns true if the key of the first certificate in a [`super::History::pin_chain`] is the pinned key, or has
/// replaced it in planned rotations.
pub fn leads_to(chain: &[CertificateDer<'_>], pin: Pin) -> bool {
    let pinned = chain.iter().take(AUTHORITIES_MAX).position(|one| Pin::of(one).is_ok_and(|found| found == pin));
    let is_link = |one: &CertificateDer<'_>| parse(one).is_ok_and(|one| one.is_ca() && serial_in(one.subject()) > 0);
    pinned.is_some_and(|at| chain[..=at].windows(2).all(|pair| is_link(&pair[0]) && has_certified(&pair[1], &pair[0])))
}

/// Returns true if a certificate's P-256 key has signed `message`.
pub(crate) fn is_signed_by(certificate: &CertificateDer<'_>, message: &[u8], signature: &[u8]) -> bool {
    parse(certificate).is_ok_and(|parsed| {
        let key = &parsed.public_key().subject_public_key.data;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).verify(message, signature).is_ok()
    })
}

pub(super) fn has_certified(issuer: &CertificateDer<'_>, certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|one| is_signed_by(issuer, one.tbs_certificate.as_ref(), &one.signature_value.data))
}

/// Any name that is not an [`authority_name`] is that of a first authority.
pub(super) fn serial_in(name: &X509Name<'_>) -> u64 {
    let serial = || -> Option<u64> {
        let (rest, serial) = name.iter_common_name().next()?.as_str().ok()?.rsplit_once(' ')?;
        serial.parse().ok().filter(|_| Role::ALL.iter().any(|role| rest.ends_with(role.as_str())))
    };
    serial().unwrap_or(0)
}

/// A malformed certificate counts as expired.
pub(super) fn earliest_expiry_ms(certificates: &[CertificateDer<'_>; 3]) -> u64 {
    certificates.iter().map(|one| leaf_validity_ms(one).map_or(0, |(_, end_ms)| end_ms)).fold(u64::MAX, u64::min)
}

pub(super) fn require(condition: bool, otherwise: &'static str) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::Authorities(otherwise)) }
}

fn check_same_holder(original: &CertificateDer<'_>, other: &CertificateDer<'_>) -> Result<(), Error> {
    let (original, other) = (parse(original)?, parse(other)?);
    let has_same_key = original.public_key().raw == other.public_key().raw;
    let has_same_name = original.subject().as_raw() == other.subject().as_raw();
    require(has_same_key && has_same_name && other.is_ca(), "a certificate does not match its intermediate")
}

/// Certificates and signatures as base64.
pub(super) mod encoded {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use rustls::pki_types::CertificateDer;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer, de};
    use serde_json::Value;

    pub trait Binary: Sized {
        fn encode(&self) -> Value;
        fn decode(value: &Value) -> Option<Self>;
    }

    pub fn serialize<T: Binary, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        value.encode().serialize(serializer)
    }

    pub fn deserialize<'de, T: Binary, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        T::decode(&Value::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("expected base64"))
    }

    impl Binary for Vec<u8> {
        fn encode(&self) -> Value {
            STANDARD.encode(self).into()
        }

        fn decode(value: &Value) -> Option<Self> {
            STANDARD.decode(value.as_str()?).ok()
        }
    }

    impl Binary for CertificateDer<'static> {
        fn encode(&self) -> Value {
            STANDARD.encode(self).into()
        }

        fn decode(value: &Value) -> Option<Self> {
            Vec::<u8>::decode(value).map(Self::from)
        }
    }

    impl<T: Binary> Binary for [T; 3] {
        fn encode(&self) -> Value {
            self.iter().map(T::encode).collect()
        }

        fn decode(value: &Value) -> Option<Self> {
            value.as_array()?.iter().map(T::decode).collect::<Option<Vec<T>>>()?.try_into().ok()
        }
    }

    impl<T: Binary> Binary for Option<T> {
        fn encode(&self) -> Value {
            self.as_ref().map_or(Value::Null, T::encode)
        }

        fn decode(value: &Value) -> Option<Self> {
            if value.is_null() { Some(None) } else { T::decode(value).map(Some) }
        }
    }
}
