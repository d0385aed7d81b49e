//! Verifies somebody else's server with listed certificates: that of its certificate authority (CA), or its own.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// Also accepts a server that presents one of the listed certificates itself, whatever its names and constraints.
#[derive(Debug)]
pub struct Trusted {
    listed: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
    name: Option<ServerName<'static>>,
}

impl Trusted {
    /// Trusts only these certificates.
    pub fn listed(listed: Vec<CertificateDer<'static>>) -> Result<Self, rustls::Error> {
        let mut roots = RootCertStore::empty();
        for certificate in &listed {
            roots.add(certificate.clone())?;
        }
        Ok(Self { listed, ..Self::roots(roots)? })
    }

    /// Trusts these CAs. Fails if there are none.
    pub fn roots(roots: RootCertStore) -> Result<Self, rustls::Error> {
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), super::provider().clone()).build();
        let chains = chains.map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(Self { listed: Vec::new(), chains, name: None })
    }

    /// Expects this name in the certificate, if there is one, instead of the name that was dialled. Also in a listed one.
    #[must_use]
    pub fn named(self, name: Option<ServerName<'static>>) -> Self {
        Self { name, ..self }
    }

    /// TLS 1.2 and 1.3 with this verifier, up to the choice of a client certificate.
    pub fn builder(self) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
        let builder = ClientConfig::builder_with_provider(super::provider().clone());
        let builder = builder.with_safe_default_protocol_versions().expect("the provider has their cipher suites");
        builder.dangerous().with_custom_certificate_verifier(Arc::new(self))
    }

    /// The same without a client certificate.
    pub fn client(self) -> ClientConfig {
        self.builder().with_no_client_auth()
    }
}

impl ServerCertVerifier for Trusted {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        match self.chains.verify_server_cert(leaf, intermediates, self.name.as_ref().unwrap_or(name), ocsp, now) {
            // The dates are checked before anything else.
            outdated @ Err(rustls::Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => outdated,
            Err(_) if self.listed.iter().any(|listed| listed[..] == leaf[..]) => {
                if let Some(name) = &self.name {
                    rustls::client::verify_server_name(&leaf.try_into()?, name)?;
                }
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_self_signed_certificate_from_openssl_verifies_only_itself_and_only_until_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| {
            let options =
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=ldap -keyout key -out";
            let made = Command::new("openssl").args(options.split(' ')).arg(name).current_dir(&dir).output().unwrap();
            assert!(made.status.success(), "{made:?}");
            let listed = crate::certificate_file::parse(&std::fs::read(dir.path().join(name)).unwrap());
            Trusted::listed(listed.unwrap()).unwrap()
        });
        let accepts = |server: &Trusted, days: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + days * 86_400));
            own.verify_server_cert(&server.listed[0], &[], &"dc1.test".try_into().unwrap(), &[], now).is_ok()
        };
        assert_eq!([accepts(&own, 0), accepts(&other, 0), accepts(&own, 3)], [true, false, false]);
    }
}
