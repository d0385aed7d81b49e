use std::time::Duration;

use aws_lc_rs::digest;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::serial_in;
use super::{Anchors, Error, Kind, SpiffeId, authority_of};
use crate::tls;

/// Maximum number of certificates that a peer may present; an honest peer sends one or two.
pub const PEER_CHAIN_MAX: usize = 4;

const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The identity of a peer, read from its verified leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Peer {
    /// The leaf's only URI name.
    pub id: SpiffeId,
    /// The leaf's serial number in hex, lower case.
    pub serial: String,
    /// SHA-256 of the leaf's SubjectPublicKeyInfo.
    pub spki_sha256: [u8; 32],
    /// When the leaf was signed, in milliseconds of Unix time.
    pub issued_ms: u64,
    /// When the leaf expires, in milliseconds of Unix time.
    pub not_after_ms: u64,
    /// Serial of the authority that signed the leaf.
    #[serde(default)]
    pub authority: u64,
}

/// The validity of leaves starts this long before they are signed, to allow for ends whose clocks are slow.
pub const BACKDATE_MS: u64 = 3_600_000;

/// Verifies the certificates that a peer presented and returns its identity.
///
/// `certs` is in handshake order: the first one is the certificate whose key was proven; the others are ignored,
/// because the anchor of each role signs all its leaves directly.
///
/// **Errors**: if the leaf does not verify against the anchor of an `allowed` kind, is not valid at `now_ms`, does not
/// have exactly one URI name, or its kind is not allowed.
pub fn peer(certs: &[CertificateDer<'_>], anchors: &Anchors, allowed: &[Kind], now_ms: u64) -> Result<Peer, Error> {
    let check = Check {
        allowed,
        issuers: Issuers::Trusted,
        usage: Usage::Any,
        now: UnixTime::since_unix_epoch(Duration::from_millis(now_ms)),
        judge_not_before: true,
    };
    let leaf = certs.first().ok_or(Error::NoCertificate)?;
    verify(leaf, certs.len(), anchors, &check)
}

/// Verifies a leaf against an authority that the caller trusts for `kind`, and returns its identity.
///
/// **Errors**: if the leaf was not signed by the authority, is not valid at `now_ms`, or is of another kind.
pub fn peer_under(
    leaf: &CertificateDer<'_>,
    authority: &CertificateDer<'_>,
    kind: Kind,
    now_ms: u64,
) -> Result<Peer, Error> {
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
    verify_to(leaf, authority, Usage::Any, now).map_err(refused)?;
    let peer = Peer::of_verified_leaf(leaf)?;
    if peer.id.kind() == kind { Ok(peer) } else { Err(Error::WrongKind(peer.id.kind())) }
}

/// SHA-256 of a certificate's SubjectPublicKeyInfo.
///
/// **Errors**: [`Error::Malformed`].
pub fn spki_sha256(certificate: &CertificateDer<'_>) -> Result<[u8; 32], Error> {
    Ok(sha256(parse(certificate)?.public_key().raw))
}

/// SHA-256 of any bytes, such as a SubjectPublicKeyInfo in DER.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest::digest(&digest::SHA256, bytes).as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
}

impl Peer {
    /// Reads the identity from a leaf that was already verified by a handshake with one of the configurations in
    /// [`crate::tls`]. Does not verify anything itself.
    ///
    /// **Errors**: those of [`peer`] that concern the form of the leaf.
    pub fn of_verified_leaf(leaf: &CertificateDer<'_>) -> Result<Self, Error> {
        let certificate = parse(leaf)?;
        Ok(Peer {
            id: only_uri_name(&certificate)?.parse()?,
            serial: hex::encode(certificate.tbs_certificate.raw_serial()),
            spki_sha256: sha256(certificate.public_key().raw),
            issued_ms: unix_ms(certificate.validity().not_before.timestamp()) + BACKDATE_MS,
            not_after_ms: unix_ms(certificate.validity().not_after.timestamp()),
            authority: serial_in(certificate.issuer()),
        })
    }
}

/// The usage for which a leaf must be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// The peer accepted the connection.
    Server,
    /// The peer opened the connection.
    Client,
    /// Either, if the handshake has already checked the usage.
    Any,
}

/// The authorities whose leaves are accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Issuers {
    /// Trusted ones that have not expired: for control streams and sessions.
    Unexpired,
    /// Trusted ones.
    Trusted,
    /// As [`Anchors::accepts_broker`]. Expiry does not count, because renewing the authority needs a quorum.
    OfBrokers,
    /// All in the history. The caller must find the certificate in the state.
    Known,
}

impl Issuers {
    fn check(self, peer: &Peer, anchors: &Anchors, now: UnixTime) -> Result<(), Error> {
        let has_expired = || anchors.not_after_ms(peer.authority).is_none_or(|end_ms| now.as_secs() > end_ms / 1000);
        match self {
            Issuers::Unexpired | Issuers::Trusted if !anchors.trusts(peer.authority) => Err(Error::Retired),
            Issuers::Unexpired if has_expired() => Err(Error::AuthorityExpired),
            Issuers::OfBrokers if !anchors.accepts_broker(peer) => Err(Error::Retired),
            _ => Ok(()),
        }
    }
}

/// The requirements for a leaf.
pub(crate) struct Check<'a> {
    pub(crate) allowed: &'a [Kind],
    pub(crate) issuers: Issuers,
    pub(crate) usage: Usage,
    pub(crate) now: UnixTime,
    /// False while this machine's clock is not reliable enough to check when a certificate becomes valid.
    pub(crate) judge_not_before: bool,
}

pub(crate) fn verify(
    leaf: &CertificateDer<'_>,
    presented: usize,
    anchors: &Anchors,
    check: &Check<'_>,
) -> Result<Peer, Error> {
    if presented > PEER_CHAIN_MAX {
        return Err(Error::ChainTooLong { count: presented });
    }
    let now = if check.judge_not_before {
        check.now
    } else {
        let (not_before_ms, _) = leaf_validity_ms(leaf)?;
        let not_before = UnixTime::since_unix_epoch(Duration::from_millis(not_before_ms));
        check.now.max(not_before)
    };
    let mut roles: Vec<_> = check.allowed.iter().map(|kind| kind.role()).collect();
    roles.sort_unstable();
    roles.dedup();

    let mut refusal = webpki::Error::UnknownIssuer;
    let trust = anchors.current();
    let Some(intermediates) = trust.intermediates_of(authority_of(leaf)?) else { return Err(refused(refusal)) };
    for role in roles {
        match verify_to(leaf, &intermediates[role as usize], check.usage, now) {
            Ok(()) => {
                let peer = Peer::of_verified_leaf(leaf)?;
                if peer.id.trust_domain() != anchors.trust_domain() {
                    return Err(Error::ForeignTrustDomain);
                }
                let kind = peer.id.kind();
                if kind.role() != role || !check.allowed.contains(&kind) {
                    return Err(Error::WrongKind(kind));
                }
                check.issuers.check(&peer, anchors, now)?;
                return Ok(peer);
            }
            Err(webpki::Error::UnknownIssuer) => {}
            Err(other) => refusal = other,
        }
    }
    Err(refused(refusal))
}

pub(crate) fn refused(error: webpki::Error) -> Error {
    match error {
        webpki::Error::CertExpired { time, not_after } => {
            Error::Expired { ago_s: time.as_secs().saturating_sub(not_after.as_secs()) }
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            Error::NotYetValid { wait_s: not_before.as_secs().saturating_sub(time.as_secs()) }
        }
        other => Error::NotTrusted(other),
    }
}

/// Start and end of a certificate's validity, in milliseconds of Unix time.
pub fn leaf_validity_ms(leaf: &CertificateDer<'_>) -> Result<(u64, u64), Error> {
    let certificate = parse(leaf)?;
    let validity = certificate.validity();
    Ok((unix_ms(validity.not_before.timestamp()), unix_ms(validity.not_after.timestamp())))
}

// Presented intermediates are never used, because the anchor signs leaves directly. So a peer can neither extend the
// path nor make us spend time on other certificates.
fn verify_to(
    leaf: &CertificateDer<'_>,
    anchor: &CertificateDer<'_>,
    usage: Usage,
    now: UnixTime,
) -> Result<(), webpki::Error> {
    let anchor = [webpki::anchor_from_trusted_cert(anchor)?];
    EndEntityCert::try_from(leaf)?
        .verify_for_usage(tls::provider().signature_verification_algorithms.all, &anchor, &[], now, usage, None, None)
        .map(drop)
}

impl ExtendedKeyUsageValidator for Usage {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let wanted: &[&'static [u8]] = match self {
            Usage::Server => &[SERVER_AUTH],
            Usage::Client => &[CLIENT_AUTH],
            Usage::Any => &[SERVER_AUTH, CLIENT_AUTH],
        };
        let mut present = Vec::new();
        for purpose in purposes {
            let purpose = purpose?;
            if wanted.iter().any(|oid| KeyPurposeId::new(oid) == purpose) {
                return Ok(());
            }
            present.push(purpose.to_decoded_oid());
        }
        Err(webpki::Error::RequiredEkuNotFoundContext(webpki::RequiredEkuNotFoundContext {
            required: KeyUsage::required(wanted[0]),
            present,
        }))
    }
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let (rest, parsed) = X509Certificate::from_der(certificate).map_err(|_| Error::Malformed("cannot be parsed"))?;
    if !rest.is_empty() {
        return Err(Error::Malformed("trailing bytes"));
    }
    Ok(parsed)
}

fn only_uri_name<'a>(certificate: &'a X509Certificate<'_>) -> Result<&'a str, Error> {
    let mut found = None;
    for extension in certificate.extensions() {
        if extension.oid != OID_X509_EXT_SUBJECT_ALT_NAME {
            continue;
        }
        let ParsedExtension::SubjectAlternativeName(names) = extension.parsed_extension() else {
            return Err(Error::Malformed("invalid subject alternative names"));
        };
        for name in &names.general_names {
            match name {
                GeneralName::URI(uri) if found.is_none() => found = Some(*uri),
                GeneralName::URI(_) => return Err(Error::ManyUriNames),
                GeneralName::Invalid(..) => {
                    return Err(Error::Malformed("invalid subject alternative name"));
                }
                _ => {}
            }
        }
    }
    found.ok_or(Error::NoUriName)
}

fn unix_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}
