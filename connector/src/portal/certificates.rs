//! The certificates that browsers get: from the operator's files, or else from ACME.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::ServerName;
use selvedge_proto::tls::{self, Identity};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::config::CertificateFiles;
use super::{Config, Portal};
use crate::link::clock::unix_ms;
use crate::link::metrics::{PORTAL_CERTIFICATE_LEFT, PORTAL_UNCERTIFIED};

/// The protocol with which an authority asks for the answer to its challenge (RFC 8737).
pub(super) const CHALLENGE_ALPN: &[u8] = b"acme-tls/1";
/// How often the files are read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Certificates {
    files: ArcSwap<Vec<Identity>>,
    /// From ACME, by host name.
    pub(super) issued: RwLock<BTreeMap<String, Identity>>,
    /// The answer to the challenge that is under way, and its host name.
    pub(super) challenge: RwLock<Option<(String, Arc<CertifiedKey>)>>,
}

impl Certificates {
    pub(super) fn load(config: &Config) -> Result<Self, String> {
        let files = ArcSwap::from_pointee(read(&config.certificates)?);
        Ok(Self { files, issued: RwLock::default(), challenge: RwLock::default() })
    }

    /// The first of the files that covers a host name.
    pub(super) fn in_files(&self, hostname: &str) -> Option<Identity> {
        let name = ServerName::try_from(hostname).ok()?;
        let covers = |identity: &&Identity| {
            let leaf = identity.chain().first().and_then(|leaf| webpki::EndEntityCert::try_from(leaf).ok());
            leaf.is_some_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
        };
        self.files.load().iter().find(covers).cloned()
    }

    /// Returns true if a host name has a certificate that has not expired.
    pub(super) fn covers(&self, hostname: &str) -> bool {
        self.of(hostname).is_some_and(|identity| is_valid(&identity))
    }

    fn of(&self, hostname: &str) -> Option<Identity> {
        self.in_files(hostname).or_else(|| self.issued.read().get(hostname).cloned())
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let hostname = hello.server_name()?.to_ascii_lowercase();
        if hello.alpn().into_iter().flatten().any(|protocol| protocol == CHALLENGE_ALPN) {
            return self.challenge.read().clone().filter(|(own, _)| *own == hostname).map(|(_, answer)| answer);
        }
        self.of(&hostname).map(|identity| identity.certified_key())
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}

/// Reads the files. An expired certificate is an error, so that it never replaces a valid one.
fn read(all: &[CertificateFiles]) -> Result<Vec<Identity>, String> {
    let one = |CertificateFiles { certificate, key }: &CertificateFiles| {
        let why = match Identity::load_files(certificate, key) {
            Ok(identity) if is_valid(&identity) => return Ok(identity),
            Ok(_) => "the certificate has expired".to_owned(),
            Err(tls::Error::Tls(rustls::Error::InconsistentKeys(_))) => {
                "the key is not that of the first certificate; a chain begins with the server's own".to_owned()
            }
            Err(error) => {
                let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
                format!("{error}{}", cause.unwrap_or_default())
            }
        };
        Err(format!("`{}` with the key `{}`: {why}", certificate.display(), key.display()))
    };
    all.iter().map(one).collect()
}

fn is_valid(identity: &Identity) -> bool {
    identity.validity_ms().is_ok_and(|(_, end_ms)| unix_ms() < end_ms)
}

/// Takes over files that have changed, and reports host names without a valid certificate.
pub(super) async fn keep(portal: Arc<Portal>) {
    let (mut last_error, mut last_lacking) = (None, Vec::new());
    loop {
        sleep(CHECK_INTERVAL).await;
        let files = portal.config.certificates.clone();
        let error = match spawn_blocking(move || read(&files)).await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(now) => {
                let now = Arc::new(now);
                let before = portal.certificates.files.swap(now.clone());
                if !before.iter().map(Identity::chain).eq(now.iter().map(Identity::chain)) {
                    info!("loaded changed certificates");
                }
                None
            }
            Err(error) => Some(error),
        };
        if error.is_some() && error != last_error {
            warn!(error, "cannot load the certificates again; keeping the current ones");
        }
        last_error = error;
        let lacking = lacking(&portal);
        if !lacking.is_empty() && lacking != last_lacking {
            warn!(hostnames = lacking.join(" "), "no valid certificate: browsers cannot connect to these names");
        }
        last_lacking = lacking;
    }
}

/// The host names without a valid certificate. Also sets the metrics.
fn lacking(portal: &Portal) -> Vec<String> {
    let Some(site) = portal.site.load_full() else { return Vec::new() };
    let end_ms = |hostname| Some(portal.certificates.of(hostname)?.validity_ms().ok()?.1);
    let (ends_ms, now_ms): (Vec<_>, _) = (site.hostnames().map(|name| (name, end_ms(name))).collect(), unix_ms());
    if let Some(first_ms) = ends_ms.iter().filter_map(|(_, end_ms)| *end_ms).min() {
        metrics::gauge!(PORTAL_CERTIFICATE_LEFT).set((first_ms as f64 - now_ms as f64) / 1_000.0);
    }
    let lacking = ends_ms.into_iter().filter(|(_, end_ms)| end_ms.is_none_or(|end_ms| end_ms <= now_ms));
    let lacking: Vec<String> = lacking.map(|(name, _)| name.to_owned()).collect();
    metrics::gauge!(PORTAL_UNCERTIFIED).set(lacking.len() as f64);
    lacking
}
