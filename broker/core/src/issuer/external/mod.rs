//! Certificates that an external CA issues for the keys of the cluster's intermediates.
//!
//! **Invariant:** nothing here makes a key trusted. Imported chains only let third parties verify the cluster's leaves
//! under the external root; machines keep verifying against the cluster's own intermediates.

mod names;
mod path;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType, DnValue, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use selvedge_proto::certificate_file;
use selvedge_proto::identity::{Role, chain_pem};
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

use super::Error;

/// Maximum number of different certificates in one import.
const CERTIFICATES_MAX: usize = 64;
/// Chains are stored in the log and sent in handshakes.
const CERTIFICATE_BYTES_MAX: usize = 8 * 1024;
const SUBJECT_KEY_ID: &[u64] = &[2, 5, 29, 14];
const DER_OCTET_STRING: u8 = 0x04;

/// What imported certificates must fit.
#[derive(Clone, Copy, Debug)]
pub struct Requirements<'a> {
    /// The cluster's own intermediates, in the order of [`Role::ALL`].
    pub intermediates: &'a [CertificateDer<'static>; 3],
    /// The host of every leaf's SPIFFE ID.
    pub trust_domain: &'a str,
    /// Host names and addresses in the brokers' certificates.
    pub hosts: &'a [String],
    /// Cluster time.
    pub now_ms: u64,
}

/// Verified chains for the three intermediates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// In the order of [`Role::ALL`]; each starts with the intermediate and ends with the external root.
    pub chains: [Vec<CertificateDer<'static>>; 3],
    /// The earliest expiry in the chains.
    pub not_after_ms: u64,
    /// Subject of the CA that signed the intermediates.
    pub signed_by: String,
}

impl Import {
    /// The chains as the log stores them: a JSON array of three PEM texts.
    pub fn encode(&self) -> Vec<u8> {
        let texts: serde_json::Value = self.chains.iter().map(|chain| chain_pem(chain)).collect();
        texts.to_string().into_bytes()
    }
}

/// Why certificates cannot be imported. Certificates are named by their subjects.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The input exceeds a limit.
    #[error("too many certificates, or too long a chain: import only the three intermediates and the CAs above them")]
    TooMany,
    /// A certificate cannot be parsed.
    #[error("a certificate is malformed or larger than {CERTIFICATE_BYTES_MAX} bytes: export it from your CA again")]
    Malformed,
    /// No certificate has the key of this role.
    #[error(
        "found no certificate for the key of the `{0}` intermediate: sign `{0}.csr` from `selvedge ca csr`, and \
         import all three certificates together"
    )]
    Missing(&'static str),
    /// A certificate has the role's subject, but another key.
    #[error("the certificate for the `{0}` intermediate has the wrong key: sign `{0}.csr` from `selvedge ca csr`")]
    WrongKey(&'static str),
    /// The certificate did not come from an external CA.
    #[error("`{0}` is signed by the cluster's own root: import the certificates that your CA issued")]
    OwnRoot(String),
    /// The signer changed the subject, which leaves name as their issuer.
    #[error("your CA changed the subject `{0}` to `{1}`: sign the request again, and keep its subject")]
    Subject(String, String),
    /// The chain does not reach a root.
    #[error("the chain is incomplete: add the certificate of `{1}`, which issued `{0}`")]
    Incomplete(String, String),
    /// The issuer's key does not verify the certificate.
    #[error(
        "cannot verify the signature on `{0}` with the key of `{1}`: check that this is the right CA certificate, \
         and sign with SHA-256 or stronger and RSA (2048 to 8192 bits; with PSS, a salt as long as the digest), \
         ECDSA (P-256, P-384, P-521) or Ed25519"
    )]
    Signature(String, String),
    /// The certificate is for an end entity.
    #[error("`{0}` lacks the CA flag (`basicConstraints = CA:TRUE`): sign it as a subordinate CA")]
    NotCa(String),
    /// The certificate restricts its key to other uses.
    #[error("the key usage of `{0}` does not allow `{1}`: issue it again with that usage")]
    Usage(String, &'static str),
    /// A CA allows fewer CAs below it than the chain has.
    #[error("`{0}` has a path length of {1}, but this chain needs {2}: sign with a CA that may have subordinate CAs")]
    PathLength(String, u32, usize),
    /// A CA may not certify a name that the cluster uses.
    #[error("a name constraint of `{0}` does not allow {1}: permit that name, or sign with another CA")]
    NameConstraint(String, String),
    /// Verifiers would reject the cluster's leaves because of an extension.
    #[error("the extension {1} of `{0}` is malformed or unsupported: issue the certificate without it")]
    Extension(String, String),
    /// The certificate's validity has ended.
    #[error("`{0}` expired on {1}: import a current certificate")]
    Expired(String, String),
    /// The certificate's validity has not begun.
    #[error("`{0}` is not valid until {1}: check your CA's clock, or import it then")]
    NotYetValid(String, String),
}

/// Finds the longest-lived valid chain for each intermediate. Order, duplicates and unrelated certificates are ignored.
pub fn check(certificates: &[CertificateDer<'_>], required: &Requirements<'_>) -> Result<Import, Refusal> {
    let distinct: BTreeSet<&[u8]> = certificates.iter().map(|certificate| certificate.as_ref()).collect();
    if distinct.len() > CERTIFICATES_MAX {
        return Err(Refusal::TooMany);
    }
    let pool = distinct.into_iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let mut chains: [Vec<CertificateDer<'static>>; 3] = Default::default();
    let mut not_after_ms = u64::MAX;
    let mut signers = BTreeSet::new();
    for ((role, own), chain) in Role::ALL.into_iter().zip(required.intermediates).zip(&mut chains) {
        let found = path::find(&pool, &parse(own)?, role, required)?;
        not_after_ms = not_after_ms.min(path::not_after_ms(&found));
        signers.insert(found[0].issuer().to_string());
        chain.extend(found.iter().map(|certificate| CertificateDer::from(certificate.as_raw().to_vec())));
    }
    Ok(Import { chains, not_after_ms, signed_by: Vec::from_iter(signers).join("; ") })
}

/// Decodes the result of [`Import::encode`]. No chain is empty.
pub fn chains(encoded: &[u8]) -> Result<[Vec<CertificateDer<'static>>; 3], Error> {
    let unreadable = || Error::Bundle("cannot read the imported certificates");
    let texts: [String; 3] = serde_json::from_slice(encoded).map_err(|_| unreadable())?;
    let [brokers, connectors, clients] =
        texts.map(|text| certificate_file::parse(text.as_bytes()).map_err(|_| unreadable()));
    Ok([brokers?, connectors?, clients?])
}

/// Creates a certificate signing request (PEM) with the subject of an intermediate.
pub(super) fn request(certificate: &CertificateDer<'_>, key: &KeyPair) -> Result<String, Error> {
    let unreadable = || Error::Bundle("cannot read an intermediate certificate");
    let parsed = parse(certificate).map_err(|_| unreadable())?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for attribute in parsed.subject().iter_attributes() {
        let oid: Vec<u64> = attribute.attr_type().iter().ok_or_else(unreadable)?.collect();
        let text = attribute.as_str().map_err(|_| unreadable())?;
        let value = if attribute.attr_value().tag() == Tag::PrintableString {
            DnValue::PrintableString(text.try_into()?)
        } else {
            DnValue::Utf8String(text.to_owned())
        };
        params.distinguished_name.push(DnType::from_oid(&oid), value);
    }
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // If the signer copies the key ID, leaves from before the import verify under its root too.
    if let Some(id) = subject_key_id(&parsed) {
        let mut content = vec![DER_OCTET_STRING, u8::try_from(id.len()).map_err(|_| unreadable())?];
        content.extend_from_slice(id);
        params.custom_extensions.push(CustomExtension::from_oid_content(SUBJECT_KEY_ID, content));
    }
    Ok(params.serialize_request(key)?.pem()?)
}

/// The subject key ID of a CA certificate, which OpenSSL requires its leaves to repeat.
pub fn key_id(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    subject_key_id(&parse(certificate).ok()?).map(<[u8]>::to_vec)
}

/// Returns true if the name constraints of an imported chain allow a host name or address.
pub fn permits_host(chain: &[CertificateDer<'_>], host: &str) -> bool {
    chain.iter().all(|der| parse(der).is_ok_and(|authority| names::check_host(&authority, host).is_ok()))
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Refusal> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) if der.len() <= CERTIFICATE_BYTES_MAX => Ok(certificate),
        _ => Err(Refusal::Malformed),
    }
}

fn subject_key_id<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}
