//! The web listener's certificate: loaded from the operator's files, or signed by the issuer if there are none.
//!
//! Clients that identify the listener by the issuer's pin (enrolment, late renewal, the command line) get this broker's
//! own certificate when files are configured, because the issuer did not sign the operator's.

pub mod acme;
pub mod front;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use acme::{Public, Resolver};
use arc_swap::ArcSwap;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use selvedge_broker_core::issuer::{self, Issuer};
use selvedge_proto::text_file;
use selvedge_proto::tls::{self, Identity, Renewable, TimeSource};

/// Attempts to load or renew the web listener's certificate, by source (`files`, `issuer`, `acme`) and outcome (`loaded`,
/// `failed`).
pub const CERTIFICATE_LOADS_TOTAL: &str = "selvedge_web_certificate_loads_total";
/// Time until the web listener's certificate expires; negative once expired.
pub const CERTIFICATE_LEFT_SECONDS: &str = "selvedge_web_certificate_left_seconds";

/// How often the files are checked for changes.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The operator's certificate chain and key.
#[derive(Clone, Debug)]
pub struct Files {
    /// PEM of the chain, leaf first.
    pub certificate: PathBuf,
    /// PEM of the key.
    pub key: PathBuf,
}

/// The web listener has no usable certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The certificate files cannot be used.
    #[error("cannot load the web certificate")]
    Files(#[from] tls::Error),
    /// The issuer cannot sign a certificate.
    #[error("the certificate authority (CA) cannot sign a web certificate")]
    Issuer(#[from] issuer::Error),
    /// No files are configured and this broker is not an issuer.
    #[error("the web listener needs `certificate` and `key`: this broker does not have the role `issuer`")]
    None,
}

/// Where certificates come from.
enum Source {
    Files { files: Files, seen: Option<Digest> },
    Issuer { renew_at_ms: u64 },
}

/// Signs certificates if no files are configured.
struct Signer {
    issuer: Arc<Issuer>,
    hosts: Vec<String>,
    time: TimeSource,
    /// The issuer's revision when it last signed.
    revision: AtomicU64,
}

impl Signer {
    fn is_outdated(&self) -> bool {
        self.revision.load(Ordering::Relaxed) != self.issuer.revision()
    }
}

/// The current TLS configuration, renewed when the files change or the issuer's certificate is due for renewal.
pub struct Certificates {
    current: ArcSwap<ServerConfig>,
    source: Mutex<Source>,
    signer: Option<Signer>,
    own: Renewable,
    /// Also accept TLS 1.2.
    tls12: bool,
    /// The certificate in use.
    shown: Mutex<Shown>,
}

/// A certificate chain.
#[derive(Clone, PartialEq, Eq)]
struct Shown {
    chain: Vec<CertificateDer<'static>>,
    /// Expiry time; 0 if it cannot be read.
    end_ms: u64,
    is_from_files: bool,
}

/// A certificate that is loaded but not yet in use.
pub struct Prepared {
    source: Source,
    config: ServerConfig,
    shown: Shown,
}

impl Certificates {
    /// Loads the operator's files or, without files, has the issuer sign a certificate for `hosts`.
    ///
    /// **Errors**: see [`Error`].
    pub fn new(
        files: Option<Files>,
        issuer: Option<Arc<Issuer>>,
        hosts: Vec<String>,
        own: Renewable,
        time: TimeSource,
        tls12: bool,
    ) -> Result<Self, Error> {
        let signer = issuer.map(|issuer| Signer { issuer, hosts, time, revision: AtomicU64::new(0) });
        let Prepared { source, config, shown } = load(files, signer.as_ref(), &own, tls12)?;
        let current = ArcSwap::from_pointee(config);
        Ok(Self { current, source: Mutex::new(source), signer, own, tls12, shown: Mutex::new(shown) })
    }

    /// Loads the operator's files or, without files, has the issuer sign a certificate. Does not put it into use.
    ///
    /// **Errors**: see [`Error`].
    pub fn prepare(&self, files: Option<Files>) -> Result<Option<Prepared>, Error> {
        // A certificate from the issuer stays in use until it is due for renewal.
        let stays = files.is_none() && matches!(*self.source.lock(), Source::Issuer { .. });
        if stays { Ok(None) } else { load(files, self.signer.as_ref(), &self.own, self.tls12).map(Some) }
    }

    /// Puts a prepared certificate into use. Returns true if it differs from the previous one.
    pub fn take(&self, prepared: Option<Prepared>) -> bool {
        let Some(Prepared { source, config, shown }) = prepared else { return false };
        *self.source.lock() = source;
        let is_new = std::mem::replace(&mut *self.shown.lock(), shown.clone()) != shown;
        if is_new {
            self.current.store(Arc::new(config));
        }
        is_new
    }

    /// Expiry of the certificate in use; 0 if it cannot be read.
    pub fn end_ms(&self) -> u64 {
        self.shown.lock().end_ms
    }

    /// Returns true if the certificate is the operator's.
    pub(crate) fn has_files(&self) -> bool {
        self.shown.lock().is_from_files
    }

    /// The same, unless it has expired: it must not hide one from ACME then.
    pub(crate) fn has_valid_files(&self) -> bool {
        let shown = self.shown.lock();
        shown.is_from_files && (shown.end_ms == 0 || (tls::system_time())() < shown.end_ms)
    }

    /// TLS configuration with the certificate in use.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.current.load_full()
    }

    /// TLS configuration for the next connection: also with what the log has for the public name.
    pub fn with(&self, public: Arc<Public>) -> Arc<ServerConfig> {
        // Callers that have a new pin cannot wait for the next periodic check.
        if self.signer.as_ref().is_some_and(Signer::is_outdated) && !self.has_files() {
            self.refresh(public.end_ms());
        }
        let mut config = ServerConfig::clone(&self.current());
        config.cert_resolver =
            Arc::new(Resolver { public, shows_issued: !self.has_valid_files(), usual: config.cert_resolver });
        config.alpn_protocols.push(selvedge_acme::CHALLENGE_ALPN.to_vec());
        Arc::new(config)
    }

    /// Switches to a newer certificate if there is one. If it cannot be used, the current one stays.
    pub fn refresh(&self, public_end_ms: Option<u64>) {
        let end_ms = public_end_ms.filter(|_| !self.has_valid_files()).unwrap_or_else(|| self.end_ms());
        ::metrics::gauge!(CERTIFICATE_LEFT_SECONDS).set((end_ms as f64 - (tls::system_time())() as f64) / 1_000.0);
        let Some(files) = self.due() else { return };
        let source = if files.is_some() { "files" } else { "issuer" };
        let outcome = match load(files, self.signer.as_ref(), &self.own, self.tls12) {
            Ok(prepared) => {
                self.take(Some(prepared));
                tracing::info!("renewed the web certificate");
                "loaded"
            }
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot renew the web certificate; keeping the current one"
                );
                "failed"
            }
        };
        ::metrics::counter!(CERTIFICATE_LOADS_TOTAL, "source" => source, "outcome" => outcome).increment(1);
    }

    /// The files to load, if any, when a reload is due.
    fn due(&self) -> Option<Option<Files>> {
        match &mut *self.source.lock() {
            Source::Files { files, seen } => {
                let now = digest_of(files).filter(|now| seen.as_ref().map(Digest::as_ref) != Some(now.as_ref()))?;
                *seen = Some(now);
                Some(Some(files.clone()))
            }
            Source::Issuer { renew_at_ms } => {
                let signer = self.signer.as_ref()?;
                // Also once cluster time has gone back to more than a minute before the certificate was issued.
                let since_ms = renew_at_ms.saturating_sub(issuer::BROKER_LIFETIME_MS / 3 + 60_000);
                (signer.is_outdated() || !(since_ms..*renew_at_ms).contains(&(signer.time)())).then_some(None)
            }
        }
    }
}

fn load(files: Option<Files>, signer: Option<&Signer>, own: &Renewable, tls12: bool) -> Result<Prepared, Error> {
    let (source, identity, pinned) = match (files, signer) {
        (Some(files), _) => {
            let seen = digest_of(&files);
            let identity = Identity::load_files(&files.certificate, &files.key)?;
            (Source::Files { files, seen }, identity, own.clone())
        }
        (None, Some(Signer { issuer, hosts, time, revision })) => {
            let now_ms = time();
            revision.store(issuer.revision(), Ordering::Relaxed);
            let (identity, pinned) = match issuer.issue_web(hosts, now_ms) {
                Ok(identity) => (identity.clone(), Renewable::new(issuer::pinned(&identity, issuer.anchors())?)),
                // A broker that missed a rotation must start before the log can bring it the new keys.
                Err(issuer::Error::NoKeys) => (Identity::clone(&own.now()), own.clone()),
                Err(error) => return Err(error.into()),
            };
            (Source::Issuer { renew_at_ms: now_ms + issuer::BROKER_LIFETIME_MS / 3 }, identity, pinned)
        }
        (None, None) => return Err(Error::None),
    };
    let end_ms = identity.validity_ms().map_or(0, |(_, end_ms)| end_ms);
    let shown =
        Shown { chain: identity.chain().to_vec(), end_ms, is_from_files: matches!(source, Source::Files { .. }) };
    Ok(Prepared { source, config: tls::web_server(&identity, &pinned, tls12)?, shown })
}

/// Identifies the contents of the files: copies and archives keep the time of the old ones.
fn digest_of(files: &Files) -> Option<Digest> {
    let read = |path| text_file::read_bytes(path, text_file::BYTES_MAX).ok();
    let contents = [read(&files.certificate)?, read(&files.key)?].concat();
    Some(digest(&SHA256, &contents))
}

pub(crate) fn describe_metrics() {
    metrics::describe_gauge!(
        CERTIFICATE_LEFT_SECONDS,
        metrics::Unit::Seconds,
        "time until the web listener's certificate expires"
    );
    for (source, outcome) in
        ["files", "issuer", "acme"].into_iter().flat_map(|source| [(source, "loaded"), (source, "failed")])
    {
        // Start every series at 0, so that the first increment registers as an increase.
        metrics::counter!(CERTIFICATE_LOADS_TOTAL, "source" => source, "outcome" => outcome).increment(0);
    }
    metrics::describe_counter!(
        CERTIFICATE_LOADS_TOTAL,
        "attempts to load or renew the web listener's certificate, by source and outcome"
    );
}
