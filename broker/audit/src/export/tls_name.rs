//! Receivers whose certificate has another name (`tls_name`) than their address.

use std::sync::Arc;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::{Error, guard};

/// Resolves every name to one `host:port`, unless that has a forbidden address.
pub(super) struct AtHost(pub(super) String);

impl Resolve for AtHost {
    fn resolve(&self, _: Name) -> Resolving {
        let address = self.0.clone();
        Box::pin(async move { Ok(Box::new(guard::resolve(&address).await?.into_iter()) as Addrs) })
    }
}

/// Verifies a certificate as usual, but for a fixed name. An IP address in a URL cannot be resolved to another.
#[derive(Debug)]
pub(super) struct VerifiedAs {
    name: ServerName<'static>,
    verifier: Arc<WebPkiServerVerifier>,
}

impl VerifiedAs {
    pub(super) fn new(name: &ServerName<'static>, roots: RootCertStore) -> Result<Arc<Self>, Error> {
        let verifier = WebPkiServerVerifier::builder(Arc::new(roots)).build();
        let verifier = verifier.map_err(|error| Error::Settings(format!("`tls_ca`: {error}")))?;
        Ok(Arc::new(Self { name: name.clone(), verifier }))
    }
}

impl ServerCertVerifier for VerifiedAs {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verifier.verify_server_cert(leaf, intermediates, &self.name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
