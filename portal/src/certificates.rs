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
use selvedge_proto::control::Challenge;
use selvedge_proto::tls::{self, Identity};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::acme_store::Wait;
use super::config::CertificateFiles;
use super::{Config, Portal};
use crate::metric_names::{PORTAL_CERTIFICATE_LEFT, PORTAL_UNCERTIFIED};

/// How often the files are read again.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const DAY_MS: u64 = 86_400_000;
/// `health` warns this long before a certificate expires, or in the last sixth of its life if that is shorter.
const WARNING_MS: u64 = 14 * DAY_MS;
/// The time that a load balancer gets to notice a ready portal before an order.
const BALANCER_MS: u64 = 180_000;

#[derive(Default)]
pub(super) struct Certificates {
    /// With where each was read from.
    files: ArcSwap<Vec<(CertificateFiles, Identity)>>,
    /// From ACME, by host name or wildcard.
    pub(super) issued: RwLock<BTreeMap<String, Identity>>,
    /// The answer to the challenge that is under way, and its host name.
    pub(super) challenge: RwLock<Option<(String, Arc<CertifiedKey>)>>,
    /// The same for every portal of the group.
    shared: RwLock<Vec<(Challenge, Arc<CertifiedKey>)>>,
    /// Why the last order for a name failed, and when the next one may begin.
    pub(super) order_errors: RwLock<BTreeMap<String, Wait>>,
}

impl Certificates {
    /// Accepts certificates that have expired: one of them must not keep the other applications from being served.
    pub(super) fn load(config: &Config) -> Result<Self, String> {
        let certificates = Self::default();
        certificates.replace_files(config).map(|()| certificates)
    }

    /// Uses the files that a configuration names, or changes nothing if one of them cannot be read.
    pub(super) fn replace_files(&self, config: &Config) -> Result<(), String> {
        let files = config.certificates.iter().map(|files| Ok((files.clone(), read(files)?)));
        self.files.store(Arc::new(files.collect::<Result<_, String>>()?));
        Ok(())
    }

    /// Answers the challenges of the group's orders from now on.
    pub(super) fn share(&self, challenges: &[Challenge]) {
        if !self.shared.read().iter().map(|(challenge, _)| challenge).eq(challenges) {
            let answer = |it: &Challenge| Some((it.clone(), selvedge_acme::answer(&it.hostname, &it.digest).ok()?));
            *self.shared.write() = challenges.iter().filter_map(answer).collect();
        }
    }

    /// Returns true if a file covers a host name now, and does not expire before ACME could take over.
    pub(super) fn lasts_in_files(&self, hostname: &str) -> bool {
        self.in_files(hostname, |identity| is_valid(identity) && !ends_within(identity, DAY_MS)).is_some()
    }

    /// The first of the wanted files that covers a host name.
    fn in_files(&self, hostname: &str, is_wanted: impl Fn(&Identity) -> bool) -> Option<Identity> {
        let name = ServerName::try_from(hostname).ok()?;
        let covers = |identity: &&Identity| {
            let leaf = identity.chain().first().and_then(|leaf| webpki::EndEntityCert::try_from(leaf).ok());
            leaf.is_some_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
        };
        self.files
            .load()
            .iter()
            .map(|(_, identity)| identity)
            .filter(covers)
            .find(|identity| is_wanted(identity))
            .cloned()
    }

    /// Returns true if a host name has a certificate that has not expired.
    pub(super) fn covers(&self, hostname: &str) -> bool {
        self.of(hostname).is_some_and(|identity| is_valid(&identity))
    }

    /// Returns true if the start page has a certificate, or an authority must soon get through a load balancer to issue one.
    /// In Kubernetes, the Service lets the authority reach pods that are not ready.
    pub(super) fn is_ready(&self, config: &Config, start_page: &str) -> bool {
        let needs_balancer =
            config.acme_secret.is_none() && config.acme.as_ref().is_some_and(|it| it.dns_hook.is_empty());
        let is_soon = self.order_errors.read().get(start_page).is_none_or(|it| it.until_ms <= unix_ms() + BALANCER_MS);
        is_behind_tls_proxy(config) || self.covers(start_page) || (needs_balancer && is_soon)
    }

    /// Files come first, but one that is about to expire, or is not valid, hides no better certificate.
    fn of(&self, hostname: &str) -> Option<Identity> {
        let issued = || {
            let issued = self.issued.read();
            let both = [wildcard_of(hostname).and_then(|wildcard| issued.get(&wildcard)), issued.get(hostname)];
            both.into_iter()
                .flatten()
                .max_by_key(|identity| identity.validity_ms().map_or(0, |(_, end_ms)| end_ms))
                .cloned()
        };
        self.in_files(hostname, |identity| is_valid(identity) && !ends_within(identity, DAY_MS))
            .or_else(|| issued().filter(is_valid))
            .or_else(|| self.in_files(hostname, is_valid))
            .or_else(|| self.in_files(hostname, |_| true))
            .or_else(issued)
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let hostname = hello.server_name()?.to_ascii_lowercase();
        if hello.alpn().into_iter().flatten().any(|protocol| protocol == CHALLENGE_ALPN) {
            let own = self.challenge.read().clone().filter(|(own, _)| *own == hostname).map(|(_, answer)| answer);
            let shared =
                || self.shared.read().iter().find(|(it, _)| it.hostname == hostname).map(|(_, answer)| answer.clone());
            return own.or_else(shared);
        }
        self.of(&hostname).map(|identity| identity.certified_key())
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}

/// Returns true if browsers get their certificates from a proxy.
fn is_behind_tls_proxy(config: &Config) -> bool {
    !config.forwarded_for_from.is_empty()
}

fn read(files: &CertificateFiles) -> Result<Identity, String> {
    Identity::load_files(&files.certificate, &files.key).map_err(|error| {
        let why = match &error {
            tls::Error::Tls(rustls::Error::InconsistentKeys(_)) => {
                "the key does not match the first certificate; put the server's certificate first in the chain"
                    .to_owned()
            }
            _ => selvedge_proto::cause::describe(&error),
        };
        format!("`{}` with the key `{}`: {why}", files.certificate.display(), files.key.display())
    })
}

/// Reads a certificate that is valid now.
pub(super) fn read_valid(files: &CertificateFiles) -> Result<Identity, String> {
    let identity = read(files)?;
    let is_early = identity.validity_ms().is_ok_and(|(begin_ms, _)| unix_ms() < begin_ms);
    let why = if is_early { "is not valid yet: check the clock" } else { "has expired" };
    Some(identity).filter(is_valid).ok_or_else(|| format!("`{}`: the certificate {why}", files.certificate.display()))
}

/// The wildcard that would cover a host name.
pub(super) fn wildcard_of(hostname: &str) -> Option<String> {
    Some(format!("*.{}", hostname.split_once('.')?.1))
}

/// Returns true if a certificate expires within this time, and is in the last sixth of its life.
fn ends_within(identity: &Identity, ms: u64) -> bool {
    let is_near = |(begin_ms, end_ms): (u64, u64)| end_ms <= unix_ms() + ms.min(end_ms.saturating_sub(begin_ms) / 6);
    identity.validity_ms().is_ok_and(is_near)
}

fn is_valid(identity: &Identity) -> bool {
    // The authority's clock may be a little ahead.
    identity
        .validity_ms()
        .is_ok_and(|(begin_ms, end_ms)| (begin_ms.saturating_sub(300_000)..end_ms).contains(&unix_ms()))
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
            warn!(error, "cannot reload a certificate; keeping the current one");
        }
        last_errors = errors;
        let lacking = lacking(&portal);
        if !lacking.is_empty() && lacking != last_lacking {
            warn!(hostnames = lacking.join(" "), "no valid certificate: browsers cannot connect to these names");
        }
        portal.troubles.set("", trouble(&portal, &lacking));
        let site = portal.site.load_full();
        let exists = |hostname: &str| site.as_ref().is_some_and(|site| site.application(hostname).is_some());
        portal.client.set_trouble(portal.troubles.summary(exists));
        last_lacking = lacking;
    }
}

/// Names a certificate that is missing or about to expire, with the reason if an order has failed.
fn trouble(portal: &Portal, lacking: &[String]) -> Option<String> {
    let (site, certificates) = (portal.site.load_full()?, &portal.certificates);
    let ending = |name: &&str| certificates.of(name).is_some_and(|identity| ends_within(&identity, WARNING_MS));
    let (hostname, what) = match lacking {
        [] => (site.hostnames().find(ending)?, "has a certificate that expires soon".to_owned()),
        [only] => (only.as_str(), "has no valid certificate".to_owned()),
        [first, more @ ..] => (first.as_str(), format!("and {} more names have no valid certificate", more.len())),
    };
    let errors = certificates.order_errors.read();
    let error = errors.get(hostname).or_else(|| errors.get(&wildcard_of(hostname)?));
    Some(format!("`{hostname}` {what}{}", error.map(|wait| format!(": {}", wait.error)).unwrap_or_default()))
}

/// The host names without a valid certificate. Also sets the metrics.
fn lacking(portal: &Portal) -> Vec<String> {
    let Some(site) = portal.site.load_full().filter(|_| !is_behind_tls_proxy(&portal.config.load())) else {
        return Vec::new();
    };
    let end_ms = |hostname| Some(portal.certificates.of(hostname)?.validity_ms().ok()?.1);
    let (ends_ms, now_ms): (Vec<_>, _) = (site.hostnames().map(|name| (name, end_ms(name))).collect(), unix_ms());
    if let Some(first_ms) = ends_ms.iter().filter_map(|(_, end_ms)| *end_ms).min() {
        metrics::gauge!(PORTAL_CERTIFICATE_LEFT).set((first_ms as f64 - now_ms as f64) / 1_000.0);
    }
    let lacking = site.hostnames().filter(|name| !portal.certificates.covers(name));
    let lacking: Vec<String> = lacking.map(str::to_owned).collect();
    metrics::gauge!(PORTAL_UNCERTIFIED).set(lacking.len() as f64);
    lacking
}
