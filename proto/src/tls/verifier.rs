use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, SignatureScheme};
use selvedge_types::span;
use webpki::{EndEntityCert, KeyUsage};

use super::{NotBefore, provider};
use crate::identity::{
    AUTHORITIES_MAX, Anchors, Check, Error, Issuers, Kind, PEER_CHAIN_MAX, Pin, SpiffeId, Usage, leads_to,
    leaf_validity_ms, refused, spki_sha256, verify,
};

const SERVER_AUTH: KeyUsage = KeyUsage::required(&[0x2b, 6, 1, 5, 5, 7, 3, 1]);

/// What a connection is for.
#[derive(Debug)]
pub(super) enum Port {
    /// A control stream or a session.
    Edge,
    /// Calls between brokers.
    Peer(NotBefore),
}

/// Accepts leaf certificates of the allowed kinds, each signed by the anchor of its role.
#[derive(Debug)]
pub(super) struct KindVerifier {
    anchors: Arc<Anchors>,
    allowed: &'static [Kind],
    expected: Option<SpiffeId>,
    port: Port,
}

impl KindVerifier {
    pub(super) fn new(anchors: Arc<Anchors>, allowed: &'static [Kind], expected: Option<SpiffeId>, port: Port) -> Self {
        KindVerifier { anchors, allowed, expected, port }
    }

    fn judge(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (issuers, judge_not_before) = match &self.port {
            Port::Edge => (Issuers::Unexpired, true),
            Port::Peer(not_before) => (Issuers::OfBrokers, not_before.is_judged()),
        };
        let check = Check { allowed: self.allowed, issuers, usage, now, judge_not_before };
        let peer = verify(leaf, 1 + others.len(), &self.anchors, &check)?;
        match &self.expected {
            Some(expected) if *expected != peer.id => {
                Err(Error::UnexpectedPeer { expected: Box::new(expected.clone()), found: Box::new(peer.id) })
            }
            _ => Ok(()),
        }
    }
}

impl ClientCertVerifier for KindVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Don't reveal names to unknown callers; a peer has only one certificate to present anyway.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.judge(end_entity, intermediates, Usage::Client, now)
            .map(|()| ClientCertVerified::assertion())
            .map_err(reject_client)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signature12(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signature13(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

impl ServerCertVerifier for KindVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.judge(end_entity, intermediates, Usage::Server, now)
            .map(|()| ServerCertVerified::assertion())
            .map_err(reject_server)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signature12(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signature13(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

/// Accepts a chain by the hash of one of its keys, regardless of names.
#[derive(Debug)]
pub(super) struct PinVerifier {
    /// `None` accepts every server.
    pin: Option<Pin>,
}

impl PinVerifier {
    pub(super) fn new(pin: Pin) -> Self {
        PinVerifier { pin: Some(pin) }
    }

    pub(super) fn accepting_anyone() -> Self {
        PinVerifier { pin: None }
    }

    fn judge(&self, leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let Some(pin) = self.pin else { return Ok(()) };
        let count = 1 + others.len();
        if others.len() > AUTHORITIES_MAX {
            return Err(Error::ChainTooLong { count });
        }
        if spki_sha256(leaf)? == *pin.as_bytes() {
            return check_validity(leaf, now);
        }
        // Only many rotations make a chain this long, and webpki limits the depth of a path.
        if count > PEER_CHAIN_MAX {
            if !leads_to(others, pin) {
                return Err(Error::PinMismatch);
            }
            return verify_under(leaf, &others[0], &[], now).map_err(refused);
        }
        let mut refusal = Error::PinMismatch;
        for authority in others {
            if spki_sha256(authority)? != *pin.as_bytes() {
                continue;
            }
            match verify_under(leaf, authority, others, now) {
                Ok(()) => return Ok(()),
                Err(error) => refusal = refused(error),
            }
        }
        Err(refusal)
    }
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.judge(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion()).map_err(reject_server)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signature12(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signature13(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

fn check_validity(leaf: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let (not_before_ms, not_after_ms) = leaf_validity_ms(leaf)?;
    let now_ms = now.as_secs().saturating_mul(1000);
    if now_ms < not_before_ms {
        return Err(Error::NotYetValid { wait_s: (not_before_ms - now_ms) / 1000 });
    }
    if now_ms > not_after_ms {
        return Err(Error::Expired { ago_s: (now_ms - not_after_ms) / 1000 });
    }
    Ok(())
}

fn verify_under(
    leaf: &CertificateDer<'_>,
    authority: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), webpki::Error> {
    let anchor = [webpki::anchor_from_trusted_cert(authority)?];
    EndEntityCert::try_from(leaf)?
        .verify_for_usage(
            provider().signature_verification_algorithms.all,
            &anchor,
            others,
            now,
            SERVER_AUTH,
            None,
            None,
        )
        .map(drop)
}

/// Why a server's certificate was rejected, as a sentence.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct RejectedServer {
    text: String,
    is_about_time: bool,
}

/// Returns true if a verifier of this module has rejected a server's certificate for its validity period.
pub(crate) fn is_about_time(error: &rustls::Error) -> bool {
    let rustls::Error::Other(other) = error else { return false };
    other.0.downcast_ref::<RejectedServer>().is_some_and(|rejected| rejected.is_about_time)
}

/// Avoids `InvalidCertificate`, which rustls prints with `Debug`: the message must stay readable even where a library
/// has turned the error into a string.
fn reject_server(error: Error) -> rustls::Error {
    const CURE: &str = "If it is right, run `sudo selvedge doctor` on a broker";
    let is_about_time = matches!(error, Error::Expired { .. } | Error::NotYetValid { .. });
    let text = match &error {
        Error::NotYetValid { wait_s } => {
            let by = span(wait_s.saturating_mul(1_000).saturating_add(crate::identity::BACKDATE_MS));
            format!(
                "the server's certificate is not valid yet: this machine's clock is at least {by} behind the cluster's. {CURE}"
            )
        }
        Error::Expired { .. } => {
            format!("the server's {error}; this machine's may be at least that far ahead of the cluster's. {CURE}")
        }
        Error::NotTrusted(_) | Error::Retired | Error::PinMismatch | Error::ForeignTrustDomain => {
            format!("the server's {error}")
        }
        _ => format!("the server's certificate was rejected: {error}"),
    };
    rustls::Error::Other(OtherError(Arc::new(RejectedServer { text, is_about_time })))
}

/// The variant selects the TLS alert, which is all that the client learns.
fn reject_client(error: Error) -> rustls::Error {
    rustls::Error::InvalidCertificate(match error {
        Error::Expired { .. } | Error::AuthorityExpired => CertificateError::Expired,
        Error::NotYetValid { .. } => CertificateError::NotValidYet,
        Error::Malformed(_) | Error::NotTrusted(webpki::Error::BadDer) => CertificateError::BadEncoding,
        Error::NotTrusted(webpki::Error::UnknownIssuer) | Error::Retired => CertificateError::UnknownIssuer,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

fn signature12(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    verify_tls12_signature(message, cert, dss, &provider().signature_verification_algorithms)
}

fn signature13(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    verify_tls13_signature(message, cert, dss, &provider().signature_verification_algorithms)
}

fn schemes() -> Vec<SignatureScheme> {
    provider().signature_verification_algorithms.supported_schemes()
}
