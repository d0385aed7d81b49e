//! Devices' reports about themselves, signed with the device's key.
//!
//! This module does not check whether a report is current: the cluster accepts each report number once.

use std::collections::HashMap;
use std::time::Duration;

use prost::Message as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::control::{CertificateProof, PostureReport, SignedPosture};
use crate::identity::{Peer, sha256, spki_sha256};
use crate::tls::{self, Identity};

const REPORT_CONTEXT: &[u8] = b"selvedge posture 1";
const PROOF_CONTEXT: &[u8] = b"selvedge posture certificate 1";
/// Certificates in one proof.
const CHAIN_MAX: usize = 5;

/// The reason why a report was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are not a report.
    #[error("malformed posture report")]
    Malformed,
    /// Not signed with the device's key.
    #[error("posture report is not signed with the device's key")]
    Signature,
    /// Another device's report.
    #[error("posture report of another device")]
    Device,
}

/// Encodes and signs a report.
///
/// **Errors**: if the device's key cannot sign.
pub fn sign(identity: &Identity, report: &PostureReport) -> Result<SignedPosture, tls::Error> {
    let report = report.encode_to_vec();
    let signature = identity.sign(&[REPORT_CONTEXT, &sha256(&report)].concat())?;
    let certificate = identity.chain().first().map(|leaf| leaf.to_vec()).unwrap_or_default();
    Ok(SignedPosture { report, signature, certificate })
}

/// Verifies that `peer` signed a report about itself, and decodes it.
pub fn verify(signed: &SignedPosture, peer: &Peer) -> Result<PostureReport, Error> {
    let leaf = CertificateDer::from(signed.certificate.as_slice());
    if spki_sha256(&leaf).map_err(|_| Error::Malformed)? != peer.spki_sha256 {
        return Err(Error::Signature);
    }
    if !tls::has_signed(&leaf, &[REPORT_CONTEXT, &sha256(&signed.report)].concat(), &signed.signature) {
        return Err(Error::Signature);
    }
    let report = PostureReport::decode(&signed.report[..]).map_err(|_| Error::Malformed)?;
    if report.device == peer.id.id() { Ok(report) } else { Err(Error::Device) }
}

/// Proves that this device has the key of a certificate.
///
/// **Errors**: if the key cannot sign.
pub fn prove(fact: &str, identity: &Identity, device: &str, number: u64) -> Result<CertificateProof, tls::Error> {
    let chain = identity.chain().iter().take(CHAIN_MAX).map(|certificate| certificate.to_vec()).collect();
    let signature = identity.sign(&proof_bytes(fact, device, number))?;
    Ok(CertificateProof { fact: fact.to_owned(), chain, signature })
}

/// Returns true if a proof in a report holds: the certificate is valid at `now_ms`, was issued by `authority` (PEM), and
/// the device has its key.
pub fn is_proven(report: &PostureReport, proof: &CertificateProof, authority: &str, now_ms: u64) -> bool {
    let Ok(authority) = CertificateDer::from_pem_slice(authority.as_bytes()) else { return false };
    let Ok(anchor) = anchor_from_trusted_cert(&authority) else { return false };
    let chain: Vec<_> = proof.chain.iter().take(CHAIN_MAX).map(|der| CertificateDer::from(der.as_slice())).collect();
    let Some((leaf, intermediates)) = chain.split_first() else { return false };
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
    let algorithms = tls::provider().signature_verification_algorithms.all;
    let is_issued = EndEntityCert::try_from(leaf).is_ok_and(|leaf| {
        leaf.verify_for_usage(algorithms, &[anchor], intermediates, now, KeyUsage::client_auth(), None, None).is_ok()
    });
    is_issued && tls::has_signed(leaf, &proof_bytes(&proof.fact, &report.device, report.number), &proof.signature)
}

fn proof_bytes(fact: &str, device: &str, number: u64) -> Vec<u8> {
    let subject = [sha256(fact.as_bytes()), sha256(device.as_bytes())].concat();
    [PROOF_CONTEXT, &subject, &number.to_be_bytes()].concat()
}

/// Facts by name, as in messages.
pub type Facts = HashMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Kind;
    use crate::identity::testing::{Cluster, DAY_MS, NOW_MS};

    fn report() -> PostureReport {
        let facts = [("disk_encrypted".to_owned(), "true".to_owned())].into();
        PostureReport { number: 7, device: "1-5".into(), facts, certificates: Vec::new() }
    }

    #[test]
    fn only_the_device_itself_can_report() {
        let cluster = Cluster::new();
        let device = cluster.member(Kind::Client, "1-5");
        let signed = sign(&device, &report()).unwrap();
        assert_eq!(verify(&signed, &device.peer().unwrap()), Ok(report()));

        let other = cluster.member(Kind::Client, "1-6");
        assert_eq!(verify(&signed, &other.peer().unwrap()), Err(Error::Signature));
        let claimed = sign(&other, &report()).unwrap();
        assert_eq!(verify(&claimed, &other.peer().unwrap()), Err(Error::Device));
        let changed = PostureReport { number: 8, ..report() }.encode_to_vec();
        let changed = SignedPosture { report: changed, ..signed };
        assert_eq!(verify(&changed, &device.peer().unwrap()), Err(Error::Signature));
    }

    #[test]
    fn a_certificate_needs_its_authority_and_its_key() {
        let (company, stranger) = (Cluster::new(), Cluster::new());
        let authority = |cluster: &Cluster| {
            crate::identity::certificate_pem(&cluster.anchors.certificate(crate::identity::Role::Clients))
        };
        let machine = company.member(Kind::Client, "laptop");
        let proof = prove("certificate /etc/machine.pem", &machine, "1-5", 7).unwrap();
        assert!(is_proven(&report(), &proof, &authority(&company), NOW_MS));
        assert!(!is_proven(&report(), &proof, &authority(&company), NOW_MS + 2 * DAY_MS), "expired");
        assert!(!is_proven(&report(), &proof, &authority(&stranger), NOW_MS));
        assert!(!is_proven(&PostureReport { number: 8, ..report() }, &proof, &authority(&company), NOW_MS), "replayed");
        let other = company.member(Kind::Client, "other");
        let copied = CertificateProof { chain: proof.chain, ..prove(&proof.fact, &other, "1-5", 7).unwrap() };
        assert!(!is_proven(&report(), &copied, &authority(&company), NOW_MS), "only the certificate was copied");
    }
}
