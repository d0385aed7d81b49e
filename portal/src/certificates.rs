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
pub(super) use selvedge_acme::CHALLENGE_ALPN;
use selvedge_link::clock::unix_ms;
use selvedge_proto::tls::{self, Identity};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::config::CertificateFiles;
use super::{Config, Portal};
use crate::metric_names::{PORTAL_CERTIFICATE_LEFT, PORTAL_UNCERTIFIED};

/// How often the files are read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Certificates {
    /// With where each was read from.
    files: ArcSwap<Vec<(CertificateFiles, Identity)>>,
    /// From ACME, by host name.
    pub(super) issued: RwLock<BTreeMap<String, Identity>>,
    /// The answer to the challenge that is under way, and its host name.
    pub(super) challenge: RwLock<Option<(String, Arc<CertifiedKey>)>>,
}

impl Certificates {
    /// Accepts certificates that have expired: one of them must not keep the other applications from being served.
    pub(super) fn load(config: &Config) -> Result<Self, String> {
        let certificates = Self { files: ArcSwap::default(), issued: RwLock::default(), challenge: RwLock::default() };
        certificates.replace_files(config).map(|()| certificates)
    }

    /// Uses the files that a configuration names, or changes nothing if one of them cannot be read.
    pub(super) fn replace_files(&self, config: &Config) -> Result<(), String> {
        let files = config.certificates.iter().map(|files| Ok((files.clone(), read(files)?)));
        self.files.store(Arc::new(files.collect::<Result<_, String>>()?));
        Ok(())
    }

    /// The first of the files that covers a host name.
    pub(super) fn in_files(&self, hostname: &str) -> Option<Identity> {
        let name = ServerName::try_from(hostname).ok()?;
        let covers = |identity: &&Identity| {
            let leaf = identity.chain().first().and_then(|leaf| webpki::EndEntityCert::try_from(leaf).ok());
            leaf.is_some_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
        };
        self.files.load().iter().map(|(_, identity)| identity).find(covers).cloned()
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

fn read(files: &CertificateFiles) -> Result<Identity, String> {
    Identity::load_files(&files.certificate, &files.key).map_err(|error| {
        let why = match &error {
            tls::Error::Tls(rustls::Error::InconsistentKeys(_)) => {
                "the key is not that of the first certificate; a chain begins with the server's own".to_owned()
            }
            _ => {
                std::error::Error::source(&error).map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
            }
        };
        format!("`{}` with the key `{}`: {why}", files.certificate.display(), files.key.display())
    })
}

/// Reads a certificate that has not expired.
pub(super) fn read_valid(files: &CertificateFiles) -> Result<Identity, String> {
    Some(read(files)?)
        .filter(is_valid)
        .ok_or_else(|| format!("`{}`: the certificate has expired", files.certificate.display()))
}

fn is_valid(identity: &Identity) -> bool {
    identity.validity_ms().is_ok_and(|(_, end_ms)| unix_ms() < end_ms)
}

/// Takes over files that have changed, and reports host names without a valid certificate.
pub(super) async fn keep(portal: Arc<Portal>) {
    let (mut last_errors, mut last_lacking) = (Vec::new(), Vec::new());
    loop {
        sleep(CHECK_INTERVAL).await;
        let before = portal.certificates.files.load_full();
        let files = before.clone();
        let read = spawn_blocking(move || files.iter().map(|(files, _)| read_valid(files)).collect::<Vec<_>>());
        let read = read.await.unwrap_or_default();
        let (mut now, mut errors) = (Vec::clone(&before), Vec::new());
        for ((_, current), read) in now.iter_mut().zip(read) {
            match read {
                Ok(new) if new.chain() == current.chain() => {}
                Ok(new) => {
                    *current = new;
                    info!("loaded a changed certificate");
                }
                Err(error) => errors.push(error),
            }
        }
        // Unless a reload has replaced the list meanwhile.
        portal.certificates.files.compare_and_swap(&before, Arc::new(now));
        for error in errors.iter().filter(|error| !last_errors.contains(*error)) {
            warn!(error, "cannot load a certificate again; keeping the current one");
        }
        last_errors = errors;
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
