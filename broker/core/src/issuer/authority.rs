use std::time::Duration;

use aws_lc_rs::rand;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SigningKey as _, SubjectPublicKeyInfo,
    date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use selvedge_proto::identity::BACKDATE_MS;
use x509_parser::asn1_rs::Tag;

use super::{DAY_MS, Error};

const ROOT_LIFETIME_MS: u64 = 20 * 365 * DAY_MS;
const INTERMEDIATE_LIFETIME_MS: u64 = 10 * 365 * DAY_MS;
// The last second that X.509 can represent: 9999-12-31T23:59:59Z.
const LAST_SECOND: u64 = 253_402_300_799;
const DER_SEQUENCE: u8 = 0x30;

/// An intermediate and its key.
pub(super) struct Intermediate {
    issuer: Issuer<'static, KeyPair>,
}

/// Contents of a leaf certificate, besides its key.
pub(super) struct Leaf {
    pub(super) names: Vec<SanType>,
    pub(super) server: bool,
    pub(super) client: bool,
    pub(super) lifetime_ms: u64,
}

impl Intermediate {
    /// `key_id` is the identifier that another CA gave this key; verifiers look for it in the leaves.
    pub(super) fn new(certificate: &CertificateDer<'_>, key: KeyPair, key_id: Option<Vec<u8>>) -> Result<Self, Error> {
        let Some(key_id) = key_id else { return Ok(Self { issuer: Issuer::from_ca_cert_der(certificate, key)? }) };
        let mut params = CertificateParams::default();
        params.distinguished_name = subject_of(certificate)?.0;
        params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
        Ok(Self { issuer: Issuer::new(params, key) })
    }

    /// Cross-signs a successor's intermediate, so that this one's pin leads to it. Pins do not expire, so nor does this.
    pub(super) fn link(&self, successor: &CertificateDer<'_>) -> Result<CertificateDer<'static>, Error> {
        let (subject, key) = subject_of(successor)?;
        let mut params = authority_params(subject, BasicConstraints::Unconstrained, 0, LAST_SECOND * 1000)?;
        // Pinned callers of every release require this usage in each certificate below the pinned one.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(params.signed_by(&key, &self.issuer)?.der().clone())
    }

    /// Signs bytes that are not a certificate: ECDSA P-256 with SHA-256 (DER).
    pub(super) fn sign_bytes(&self, bytes: &[u8]) -> Result<Vec<u8>, Error> {
        // The signed part of a certificate begins with a DER sequence; nothing else may be mistaken for one.
        if bytes.first() == Some(&DER_SEQUENCE) {
            return Err(Error::Request("bytes that could be a certificate must not be signed"));
        }
        Ok(self.issuer.key().sign(bytes)?)
    }

    pub(super) fn sign(
        &self,
        leaf: &Leaf,
        public_key: &impl PublicKeyData,
        now_ms: u64,
    ) -> Result<CertificateDer<'static>, Error> {
        let mut params = dated(now_ms, leaf.lifetime_ms)?;
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = leaf.names.clone();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        if leaf.server {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if leaf.client {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        Ok(params.signed_by(public_key, &self.issuer)?.der().clone())
    }
}

pub(super) fn make_root(name: &str, key: &KeyPair, now_ms: u64) -> Result<CertificateDer<'static>, Error> {
    let params =
        authority_params(common_name(name, true)?, BasicConstraints::Constrained(1), now_ms, ROOT_LIFETIME_MS)?;
    Ok(params.self_signed(key)?.der().clone())
}

pub(super) fn make_intermediate(
    root: &CertificateDer<'_>,
    root_key: &KeyPair,
    name: &str,
    key: &KeyPair,
    now_ms: u64,
) -> Result<CertificateDer<'static>, Error> {
    // Other CAs encode names as printable strings, and many verifiers compare the bytes.
    certify(root, root_key, common_name(name, true)?, key, now_ms)
}

/// Certifies the name and key of an intermediate for another lifetime.
pub(super) fn certify_again(
    root: &CertificateDer<'_>,
    root_key: &KeyPair,
    intermediate: &CertificateDer<'_>,
    now_ms: u64,
) -> Result<CertificateDer<'static>, Error> {
    let (subject, key) = subject_of(intermediate)?;
    certify(root, root_key, subject, &key, now_ms)
}

pub(super) fn certify(
    root: &CertificateDer<'_>,
    root_key: &KeyPair,
    subject: DistinguishedName,
    key: &impl PublicKeyData,
    now_ms: u64,
) -> Result<CertificateDer<'static>, Error> {
    let mut params = authority_params(subject, BasicConstraints::Constrained(0), now_ms, INTERMEDIATE_LIFETIME_MS)?;
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(key, &Issuer::from_ca_cert_der(root, root_key)?)?.der().clone())
}

/// The name, in its original encoding, and the key of one of our intermediates.
fn subject_of(certificate: &CertificateDer<'_>) -> Result<(DistinguishedName, SubjectPublicKeyInfo), Error> {
    let malformed = || Error::Certificate(rcgen::Error::CouldNotParseCertificate);
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| malformed())?;
    let name = parsed.subject().iter_common_name().next().ok_or_else(malformed)?;
    let subject =
        common_name(name.as_str().map_err(|_| malformed())?, name.attr_value().tag() == Tag::PrintableString)?;
    Ok((subject, SubjectPublicKeyInfo::from_der(parsed.public_key().raw)?))
}

pub(super) fn common_name(name: &str, is_printable: bool) -> Result<DistinguishedName, Error> {
    let value =
        if is_printable { DnValue::PrintableString(name.try_into()?) } else { DnValue::Utf8String(name.into()) };
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, value);
    Ok(subject)
}

fn authority_params(
    subject: DistinguishedName,
    constraints: BasicConstraints,
    now_ms: u64,
    lifetime_ms: u64,
) -> Result<CertificateParams, Error> {
    let mut params = dated(now_ms, lifetime_ms)?;
    params.distinguished_name = subject;
    params.is_ca = IsCa::Ca(constraints);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn dated(now_ms: u64, lifetime_ms: u64) -> Result<CertificateParams, Error> {
    let end_s = now_ms.saturating_add(lifetime_ms) / 1000;
    if end_s > LAST_SECOND {
        return Err(Error::Time(now_ms));
    }
    let epoch = date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.not_before = epoch + Duration::from_secs(now_ms.saturating_sub(BACKDATE_MS) / 1000);
    params.not_after = epoch + Duration::from_secs(end_s);
    params.serial_number = Some(random_serial()?);
    Ok(params)
}

// 126 random bits; the two highest are fixed so that the number is positive and always 16 bytes.
fn random_serial() -> Result<SerialNumber, Error> {
    let mut bytes = [0; 16];
    rand::fill(&mut bytes).map_err(|_| Error::Random)?;
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}
