//! The certificates that verify a server: its certificate authority (CA), or its own.

use std::io;
use std::path::{Path, PathBuf};

use rustls::{ClientConfig, RootCertStore};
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
    let Some(path) = ca else {
        let builder =
            ClientConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider has cipher suites for the default versions");
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(builder.with_root_certificates(roots).with_no_client_auth());
    };
    Ok(load(path).map_err(|cause| Error { path: path.to_owned(), cause })?.client())
}

fn load(path: &Path) -> io::Result<tls::Trusted> {
    let listed = certificate_file::parse(&std::fs::read(path)?).map_err(io::Error::other)?;
    tls::Trusted::listed(listed).map_err(io::Error::other)
}
