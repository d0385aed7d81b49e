//! Requests for a new certificate, signed with the key of the old one, which may have expired a while ago.
//!
//! A TLS handshake cannot prove an expired certificate, so the request is signed instead. An intercepted request is
//! useless to others: the new certificate is for a key that only the requester has.
//!
//! This module does not check revocation: the caller looks up ID and serial number in the state.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};

use crate::identity::{self, Anchors, Check, Issuers, Kind, Peer, Usage, leaf_validity_ms, sha256};
use crate::tls::{self, Identity};

/// Path of renewal requests on the web listener.
pub const PATH: &str = "/enrol/v1/renew";
/// How long after its expiry a certificate can still be renewed, in milliseconds.
pub const LATE_MS_MAX: u64 = 30 * 24 * 3_600_000;

const CONTEXT: &[u8] = b"selvedge renewal 1";
const KINDS: &[Kind] =
    &[Kind::Broker, Kind::Connector, Kind::Client, Kind::Workload, Kind::Gateway, Kind::Agent, Kind::Web];

/// The reason why a renewal was refused.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The certificate is malformed or belongs to another cluster.
    #[error(transparent)]
    Identity(#[from] identity::Error),
    /// The certificate expired too long ago.
    #[error("certificate expired more than 30 days ago; enrol again")]
    TooLate,
    /// The request is not signed with the certificate's key.
    #[error("request is not signed with the certificate's key")]
    Signature,
}

/// A request to replace a certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Renewal {
    /// The old leaf certificate, DER.
    #[serde(with = "hexadecimal")]
    pub certificate: Vec<u8>,
    /// The certificate signing request with the new key, DER.
    #[serde(with = "hexadecimal")]
    pub csr: Vec<u8>,
    /// Signature over both, made with the old key.
    #[serde(with = "hexadecimal")]
    pub signature: Vec<u8>,
}

/// The response to a [`Renewal`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Renewed {
    /// The new certificates, PEM, leaf first.
    pub chain_pem: String,
}

/// The response at [`crate::lineage::RETURN_PATH`]: the signed broker list, and the keys for knocking.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownBrokers {
    /// Encoded `control.v1.BrokerList`.
    #[serde(with = "hexadecimal")]
    pub list: Vec<u8>,
    /// The issuer's signature over it.
    #[serde(with = "hexadecimal")]
    pub signature: Vec<u8>,
    /// The issuer's certificate, DER.
    #[serde(with = "hexadecimal")]
    pub signer: Vec<u8>,
    /// Knock keys, hexadecimal; the first one is current.
    pub knock_keys: Vec<String>,
}

impl Renewal {
    /// Creates a request from `old` for a certificate for the key of `csr`.
    ///
    /// **Errors**: if the old key cannot sign.
    pub fn new(old: &Identity, csr: Vec<u8>) -> Result<Self, tls::Error> {
        let certificate = old.chain().first().map(|leaf| leaf.to_vec()).unwrap_or_default();
        let signature = old.sign(&signed_bytes(&certificate, &csr))?;
        Ok(Self { certificate, csr, signature })
    }

    /// Verifies the request and returns the requester. The certificate must belong to this cluster and have expired at
    /// most [`LATE_MS_MAX`] before `now_ms`.
    ///
    /// **Errors**: see [`Error`]. Cheap checks come first.
    pub fn verify(&self, anchors: &Anchors, now_ms: u64) -> Result<Peer, Error> {
        self.verify_under(Issuers::Trusted, anchors, now_ms)
    }

    /// Like [`Renewal::verify`], but also accepts dropped authorities. Their keys may be stolen, so the caller must find
    /// the serial number and the key of such a certificate in the state.
    pub fn verify_for_exchange(&self, anchors: &Anchors, now_ms: u64) -> Result<Peer, Error> {
        self.verify_under(Issuers::Known, anchors, now_ms)
    }

    /// Verifies only that the requester has the certificate's key. Anybody could have written its other fields.
    pub fn verify_key_only(&self) -> Result<Peer, Error> {
        let leaf = CertificateDer::from(self.certificate.as_slice());
        let peer = Peer::of_verified_leaf(&leaf)?;
        let has_key = tls::has_signed(&leaf, &signed_bytes(&self.certificate, &self.csr), &self.signature);
        if has_key { Ok(peer) } else { Err(Error::Signature) }
    }

    fn verify_under(&self, issuers: Issuers, anchors: &Anchors, now_ms: u64) -> Result<Peer, Error> {
        let leaf = CertificateDer::from(self.certificate.as_slice());
        let (_, end_ms) = leaf_validity_ms(&leaf)?;
        if now_ms > end_ms.saturating_add(LATE_MS_MAX) {
            return Err(Error::TooLate);
        }
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms.min(end_ms)));
        // A certificate that was issued while cluster time was ahead is exchanged here, too.
        let check = Check { allowed: KINDS, issuers, usage: Usage::Any, now, judge_not_before: false };
        let peer = identity::verify(&leaf, 1, anchors, &check)?;
        if tls::has_signed(&leaf, &signed_bytes(&self.certificate, &self.csr), &self.signature) {
            Ok(peer)
        } else {
            Err(Error::Signature)
        }
    }
}

fn signed_bytes(certificate: &[u8], csr: &[u8]) -> Vec<u8> {
    [CONTEXT, &sha256(certificate), &sha256(csr)].concat()
}

/// Bytes as hexadecimal text.
mod hexadecimal {
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        hex::decode(String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::testing::{Cluster, DAY_MS, Leaf, NOW_MS};

    #[test]
    fn a_certificate_can_be_renewed_until_30_days_after_its_expiry() {
        let cluster = Cluster::new();
        for kind in [Kind::Broker, Kind::Connector, Kind::Client, Kind::Workload] {
            // Expires one day after NOW_MS.
            let old = cluster.member(kind, "m1");
            let (_, csr) = tls::new_key_and_csr().unwrap();
            let renewal = Renewal::new(&old, csr).unwrap();
            let read: Renewal = serde_json::from_str(&serde_json::to_string(&renewal).unwrap()).unwrap();
            for days in [0, 2, 30] {
                let peer = read.verify(&cluster.anchors, NOW_MS + days * DAY_MS).unwrap();
                assert_eq!(peer, old.peer().unwrap());
            }
            read.verify(&cluster.anchors, NOW_MS - 40 * DAY_MS).expect("cluster time was taken back");
            let late = read.verify(&cluster.anchors, NOW_MS + 31 * DAY_MS + 1_000);
            assert!(matches!(late, Err(Error::TooLate)), "{late:?}");
        }
    }

    #[test]
    fn changed_requests_and_foreign_certificates_are_refused() {
        let cluster = Cluster::new();
        let old = cluster.member(Kind::Client, "m1");
        let (_, csr) = tls::new_key_and_csr().unwrap();
        let good = Renewal::new(&old, csr).unwrap();
        let verify = |renewal: &Renewal| renewal.verify(&cluster.anchors, NOW_MS);
        verify(&good).unwrap();

        let (_, other) = tls::new_key_and_csr().unwrap();
        let swapped = Renewal { csr: other, ..good.clone() };
        assert!(matches!(verify(&swapped), Err(Error::Signature)));
        let victim = cluster.member(Kind::Client, "victim").chain()[0].to_vec();
        let stolen = Renewal { certificate: victim, ..good.clone() };
        assert!(matches!(verify(&stolen), Err(Error::Signature)));
        for at in 0..good.signature.len() {
            let mut changed = good.clone();
            changed.signature[at] ^= 1;
            assert!(matches!(verify(&changed), Err(Error::Signature)), "byte {at}");
        }
        let foreign = Renewal::new(&Cluster::new().member(Kind::Client, "m1"), good.csr.clone()).unwrap();
        assert!(matches!(verify(&foreign), Err(Error::Identity(_))));
        // Signed by an intermediate of this cluster, but of the wrong role.
        let broker = Leaf::named(crate::identity::Role::Clients, "spiffe://corp.example/broker/1");
        let forged = Renewal::new(&cluster.sign(&broker), good.csr.clone()).unwrap();
        assert!(matches!(verify(&forged), Err(Error::Identity(_))));
        let empty = Renewal { certificate: Vec::new(), ..good };
        assert!(matches!(verify(&empty), Err(Error::Identity(_))));
    }
}
