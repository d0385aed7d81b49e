//! The certificates that verify a server: its certificate authority (CA), or its own.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use selvedge_proto::{certificate_file, tls};

/// A CA file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("cannot read `ca` from `{}`: {cause}", .path.display())]
pub struct Error {
    path: PathBuf,
    cause: io::Error,
}

/// TLS that trusts only the certificates in a file or, without one, the machine's CAs.
pub(crate) fn client_config(ca: Option<&Path>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has cipher suites for the default versions");
    let Some(path) = ca else {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(builder.with_root_certificates(roots).with_no_client_auth());
    };
    let verifier = Verifier::load(path).map_err(|cause| Error { path: path.to_owned(), cause })?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

/// Also accepts a server that presents one of the listed certificates itself, whatever its names and constraints.
#[derive(Debug)]
struct Verifier {
    listed: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn load(path: &Path) -> io::Result<Self> {
        let listed = certificate_file::parse(&std::fs::read(path)?).map_err(io::Error::other)?;
        let mut roots = RootCertStore::empty();
        for certificate in &listed {
            roots.add(certificate.clone()).map_err(io::Error::other)?;
        }
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), tls::provider().clone());
        Ok(Self { listed, chains: chains.build().map_err(io::Error::other)? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        match self.chains.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // The dates are checked before anything else.
            outdated @ Err(rustls::Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => outdated,
            Err(_) if self.listed.iter().any(|listed| listed[..] == leaf[..]) => Ok(ServerCertVerified::assertion()),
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
            Verifier::load(&dir.path().join(name)).unwrap()
        });
        let accepts = |server: &Verifier, days: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + days * 86_400));
            own.verify_server_cert(&server.listed[0], &[], &"dc1.test".try_into().unwrap(), &[], now).is_ok()
        };
        assert_eq!([accepts(&own, 0), accepts(&other, 0), accepts(&own, 3)], [true, false, false]);
    }
}
