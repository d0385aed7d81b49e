//! The certification authorities that brokers trust when they connect to servers of others.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use selvedge_proto::tls::Trusted;

/// Trusts the certificates in `ca` (PEM), or the authorities of this machine if it is empty.
///
/// **Errors** with the reason, to follow the name of the setting.
pub fn trusted(ca: &str) -> Result<Trusted, String> {
    if !ca.is_empty() {
        return Trusted::listed(certificates(ca)?).map_err(|error| format!("cannot be used: {error}"));
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Trusted::roots(roots).map_err(|_| "is required: the broker's machine has no trusted CA certificates".to_owned())
}

/// Reads PEM certificates.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let parsed: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(pem.trim_start_matches('\u{feff}').as_bytes()).collect();
    parsed.ok().filter(|parsed| !parsed.is_empty()).ok_or_else(|| "is not a certificate in PEM format".to_owned())
}
