//! The certificate for the cluster's public name, from an ACME authority.
//!
//! **Invariant:** challenge and certificate are in the log, so every `web` broker serves both, whichever one ordered.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use selvedge_acme::{Account, CHALLENGE_ALPN, Deferral, Failure, ORDER_TIMEOUT, Proof, RETRY, Renewal, Settings};
use selvedge_broker_core::secrets::Field;
use selvedge_cluster::{Cluster, Done};
use selvedge_domain::command::{OrderCertificate, OrderDeferral, OrderStep, SealedField};
use selvedge_domain::rows::{Sealed, SecretScope, WebCertificate};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Asker, Body};
use selvedge_proto::jobs;
use selvedge_proto::tls::{Identity, PINNED_ALPN};
use tokio::time::{Instant, timeout};

use super::CERTIFICATE_LOADS_TOTAL;
use crate::JobsContext;

const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How long other brokers leave an order to the one that began it.
const RESERVE_MS: u64 = 120_000;
const RESERVE_RETRY: Duration = Duration::from_secs(30);
/// How long to wait until every broker has the challenge.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);

/// What the log has for the public name.
pub struct Public {
    /// The host name in the public URL.
    pub name: String,
    cluster: Cluster,
    issued: ArcSwapOption<Issued>,
    renewal: ArcSwap<Renewal>,
}

struct Issued {
    sealed: Sealed,
    identity: Identity,
    end_ms: u64,
}

impl Public {
    pub(crate) fn new(cluster: Cluster, public_url: &str) -> Arc<Self> {
        let name = reqwest::Url::parse(public_url).ok().and_then(|url| url.host_str().map(str::to_owned));
        Arc::new(Self {
            name: name.unwrap_or_default(),
            cluster,
            issued: ArcSwapOption::empty(),
            renewal: ArcSwap::default(),
        })
    }

    pub(crate) fn row(&self) -> Option<WebCertificate> {
        self.cluster.state().find(IndexKey::name(&self.name))
    }

    /// When the certificate expires; none if there is no valid one.
    pub fn end_ms(&self) -> Option<u64> {
        self.valid().map(|issued| issued.end_ms)
    }

    fn valid(&self) -> Option<Arc<Issued>> {
        self.issued.load_full().filter(|issued| self.cluster.now_ms() < issued.end_ms)
    }
}

/// Answers challenges, and shows the public certificate to whoever asks for its name.
pub(crate) struct Resolver {
    pub public: Arc<Public>,
    /// False if the operator's files take precedence.
    pub shows_issued: bool,
    pub usual: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offers = |wanted: &[u8]| hello.alpn().into_iter().flatten().any(|protocol| protocol == wanted);
        let is_public = hello.server_name().is_some_and(|name| name.eq_ignore_ascii_case(&self.public.name));
        if offers(CHALLENGE_ALPN) {
            let row = self.public.row().filter(|row| is_public && !row.challenge.is_empty())?;
            return selvedge_acme::answer(&row.name, &row.challenge).ok();
        }
        match self.public.valid().filter(|_| self.shows_issued && is_public && !offers(PINNED_ALPN)) {
            Some(issued) => Some(issued.identity.certified_key()),
            None => self.usual.resolve(hello),
        }
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Resolver")
    }
}

/// Takes over certificates from the log, and orders one when it is due. Never returns.
pub async fn keep(context: Arc<JobsContext>) {
    let mut backoff = RETRY;
    let mut not_before = Instant::now();
    // Once for each start: brokers with different settings must not take turns for ever.
    let mut may_change_authority = true;
    // Credentials that the authority has accepted, but that are not in the log yet.
    let mut unsaved = None;
    loop {
        take_over(&context);
        let settings =
            context.site.acme.as_ref().filter(|_| Instant::now() >= not_before && !context.has_valid_files());
        let settings = settings.filter(|settings| !is_deferred(&context, settings));
        if let Some(settings) = settings {
            refresh_renewal(&context, settings).await;
        }
        if let Some(settings) = settings.filter(|settings| is_due(&context, settings, may_change_authority)) {
            let name = &context.public.name;
            if let Err(error) = step(&context, OrderStep::Reserve(RESERVE_MS), Vec::new()).await {
                tracing::warn!(name, %error, "cannot start a certificate order; retrying");
                not_before = Instant::now() + RESERVE_RETRY;
                continue;
            }
            let ordered = timeout(ORDER_TIMEOUT, order(&context, settings, &mut unsaved)).await;
            let ordered = ordered.unwrap_or_else(|_| Err("timed out".into()));
            let outcome = if ordered.is_ok() { "loaded" } else { "failed" };
            ::metrics::counter!(CERTIFICATE_LOADS_TOTAL, "source" => "acme", "outcome" => outcome).increment(1);
            let wait = ordered.as_ref().err().and_then(Deferral::of).map(|deferral| deferral.wait);
            match ordered {
                Ok(()) => {
                    tracing::info!(name, "obtained a certificate");
                    may_change_authority = false;
                }
                Err(error) => {
                    let causes = std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source());
                    let why = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
                    tracing::warn!(name, error = why, "cannot obtain a certificate; retrying");
                    // If the log cannot be written either, `health` has a finding about that.
                    let _ = record_failure(&context, settings, why, wait).await;
                }
            }
            take_over(&context);
            if is_wanted(&context, may_change_authority.then_some(settings)) {
                not_before = Instant::now() + backoff.fail().max(wait.unwrap_or(Duration::ZERO));
            } else {
                backoff = RETRY;
            }
        }
        jobs::pause(LOOK_INTERVAL).await;
    }
}

fn take_over(context: &JobsContext) {
    let issued = &context.public.issued;
    let is_new = |sealed: &Sealed| issued.load().as_ref().is_none_or(|issued| issued.sealed != *sealed);
    let opened = stored(context, WebCertificate::IDENTITY).filter(is_new).and_then(|sealed| {
        let identity = Identity::from_pem(&String::from_utf8(open(context, WebCertificate::IDENTITY, &sealed)?).ok()?);
        let identity = identity.ok()?;
        Some(Issued { end_ms: identity.validity_ms().ok()?.1, identity, sealed })
    });
    if let Some(opened) = opened {
        issued.store(Some(Arc::new(opened)));
    }
}

/// Returns true while the authority has asked the cluster to wait.
pub(crate) fn is_deferred(context: &JobsContext, settings: &Settings) -> bool {
    context.public.row().is_some_and(|row| row.is_deferred(&settings.directory, context.cluster.now_ms()))
}

async fn refresh_renewal(context: &JobsContext, settings: &Settings) {
    let Some(issued) = issued_by(context, settings) else { return };
    let mut renewal = Renewal::clone(&context.public.renewal.load_full());
    if let Err(error) = renewal.refresh(settings, &issued.identity).await {
        tracing::info!(name = context.public.name, %error, "cannot ask the CA when to renew the certificate");
    }
    context.public.renewal.store(Arc::new(renewal));
    // Another broker may have renewed the certificate meanwhile.
    take_over(context);
}

/// The valid certificate, if it is from the authority of `settings`.
fn issued_by(context: &JobsContext, settings: &Settings) -> Option<Arc<Issued>> {
    context.public.row().filter(|row| row.authority == settings.directory).and(context.public.valid())
}

fn is_due(context: &JobsContext, settings: &Settings, may_change_authority: bool) -> bool {
    let now_ms = context.cluster.now_ms();
    // A broker that is behind, or lacks the key, cannot tell whether there is a certificate.
    if !context.cluster.lease().open() || seal(context, WebCertificate::ACCOUNT, &[]).is_err() {
        return false;
    }
    let is_free = |row: WebCertificate| row.broker == context.cluster.node() || row.reserved_until_ms <= now_ms;
    context.public.row().is_none_or(is_free)
        && !is_deferred(context, settings)
        && !super::front::is_awaited(context)
        && is_wanted(context, may_change_authority.then_some(settings))
}

/// Returns true if the certificate is missing, old, or not from the authority of `settings`. Rotating the keys of `web` brokers
/// replaces it too: that is done when one of them can no longer be trusted.
pub(crate) fn is_wanted(context: &JobsContext, settings: Option<&Settings>) -> bool {
    let Some((row, issued)) = context.public.row().zip(context.public.valid()) else { return true };
    context.public.renewal.load().is_due(&issued.identity, context.cluster.now_ms())
        || settings.is_some_and(|settings| settings.directory != row.authority)
        || row.issued_ms < key_made_ms(context)
}

fn key_made_ms(context: &JobsContext) -> u64 {
    context.cluster.state().newest_key(SecretScope::Web as i32).map_or(0, |key| key.made_ms)
}

async fn order(context: &JobsContext, settings: &Settings, unsaved: &mut Option<String>) -> Result<(), Failure> {
    let account = account(context, settings, unsaved).await?;
    let replaced = issued_by(context, settings).map(|issued| issued.identity.clone());
    let order = account.order(&context.public.name, Proof::Tls, replaced.as_ref()).await?;
    if let Some(digest) = &order.challenge {
        let done = step(context, OrderStep::Challenge(digest.clone()), Vec::new()).await?;
        // The authority may reach any broker.
        context.cluster.enforced(done.position, SPREAD_TIMEOUT).await;
    }
    let identity = order.finish().await?;
    if selvedge_acme::is_due(&identity, context.cluster.now_ms()) {
        return Err("the new certificate is already due for renewal: check the clock".into());
    }
    let sealed = seal(context, WebCertificate::IDENTITY, identity.to_pem().as_bytes())?;
    step(context, OrderStep::Issued(settings.directory.clone()), vec![sealed]).await.map(drop)
}

/// The stored account if it is one of this authority, or else a new one. Its key is replaced with that of `web` brokers.
async fn account(context: &JobsContext, settings: &Settings, unsaved: &mut Option<String>) -> Result<Account, Failure> {
    save_account(context, unsaved).await?;
    let authority = format!("{} ", settings.directory);
    let heading = format!("{authority}{}", key_made_ms(context));
    let text = stored(context, WebCertificate::ACCOUNT).and_then(|row| open(context, WebCertificate::ACCOUNT, &row));
    let text = text.and_then(|text| String::from_utf8(text).ok()).filter(|text| text.starts_with(&authority));
    let (stored_heading, credentials) = text.as_deref().and_then(|text| text.split_once('\n')).unzip();
    let (mut account, is_same) = match stored_heading == Some(heading.as_str()) {
        true => (Account::open(settings, credentials).await?, false),
        false => Account::open_with_new_key(settings, credentials).await?,
    };
    if account.new_credentials.is_some() {
        let url = account.url();
        match (is_same, credentials) {
            (true, _) => tracing::info!(url, "replaced the key of the ACME account"),
            (false, None) => tracing::info!(url, "registered an ACME account"),
            (false, Some(_)) => tracing::warn!(url, "registered an ACME account; someone else may control the old one"),
        }
    }
    *unsaved = account.new_credentials.take().map(|credentials| format!("{heading}\n{credentials}"));
    save_account(context, unsaved).await?;
    Ok(account)
}

async fn save_account(context: &JobsContext, unsaved: &mut Option<String>) -> Result<(), Failure> {
    if let Some(text) = unsaved {
        let sealed = seal(context, WebCertificate::ACCOUNT, text.as_bytes())?;
        step(context, OrderStep::Reserve(RESERVE_MS), vec![sealed]).await?;
    }
    *unsaved = None;
    Ok(())
}

async fn record_failure(
    context: &JobsContext,
    settings: &Settings,
    error: String,
    wait: Option<Duration>,
) -> Result<Done, Failure> {
    if let Some(wait_ms) = wait.map(|wait| wait.as_millis() as u64) {
        let deferral = OrderDeferral { authority: settings.directory.clone(), wait_ms, error };
        return step(context, OrderStep::Deferred(deferral), Vec::new()).await;
    }
    step(context, OrderStep::Failed(error), Vec::new()).await
}

async fn step(context: &JobsContext, step: OrderStep, secrets: Vec<SealedField>) -> Result<Done, Failure> {
    let order = OrderCertificate { name: context.public.name.clone(), step: Some(step), secrets };
    Ok(context.propose_checked(Asker::BROKER, Body::OrderCertificate(order), None).await?)
}

fn stored(context: &JobsContext, field: &str) -> Option<Sealed> {
    Some(context.cluster.state().secret(Table::WebCertificate, context.public.row()?.id(), field)?.value)
}

fn seal(context: &JobsContext, field: &str, clear: &[u8]) -> Result<SealedField, Failure> {
    let of = Field { kind: &Table::WebCertificate.name(), name: &context.public.name, field };
    let value = context.secrets.seal(&context.cluster.state(), SecretScope::Web, of, clear)?;
    Ok(SealedField { field: field.to_owned(), value })
}

fn open(context: &JobsContext, field: &str, sealed: &Sealed) -> Option<Vec<u8>> {
    let of = Field { kind: &Table::WebCertificate.name(), name: &context.public.name, field };
    context.secrets.open(&context.cluster.state(), of, sealed).ok().map(|clear| clear.to_vec())
}
