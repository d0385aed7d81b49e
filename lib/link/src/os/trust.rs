//! The certificate authorities (CAs) that this machine trusts.

use rustls::{ClientConfig, RootCertStore};
use selvedge_proto::tls;

/// TLS that trusts what other programs on this machine trust, or only `SSL_CERT_FILE` and `SSL_CERT_DIR` if they are set.
pub(crate) fn client_config() -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions()?;
    // Windows downloads most roots, including Let's Encrypt's, only when its own verifier needs them.
    #[cfg(not(target_os = "linux"))]
    if ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().all(|name| std::env::var_os(name).is_none()) {
        use rustls_platform_verifier::BuilderVerifierExt as _;
        return Ok(builder.with_platform_verifier()?.with_no_client_auth());
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
