//! The certificate authorities (CAs) that verify a server.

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

/// TLS that trusts only the CAs in a file or, without one, the machine's.
pub(crate) fn client_config(ca: Option<&Path>) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = ca {
        add_file(&mut roots, path).map_err(|cause| Error { path: path.to_owned(), cause })?;
    } else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder = ClientConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has cipher suites for the default versions");
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

fn add_file(roots: &mut RootCertStore, path: &Path) -> io::Result<()> {
    for certificate in certificate_file::parse(&std::fs::read(path)?).map_err(io::Error::other)? {
        roots.add(certificate).map_err(io::Error::other)?;
    }
    Ok(())
}
