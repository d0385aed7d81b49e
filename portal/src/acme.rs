//! Certificates from an ACME authority, one for each wildcard and each other host name, proven on the group's port or in DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use selvedge_acme::{
    Account, Deferral, Failure, ORDER_TIMEOUT, Order, Proof, RETRY, Renewal, Settings, answer, record,
};
use selvedge_link::clock::unix_ms;
use selvedge_proto::cause::describe;
use selvedge_proto::tls::Identity;
use selvedge_types::Backoff;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::acme_store::{ALL_NAMES, Store, Stored, Wait};
use super::certificates::wildcard_of;
use super::site::Site;
use super::{Portal, challenges, dns_hook};
use crate::metric_names::PORTAL_ORDERS;

/// How often to look for new settings.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How often to parse every certificate while the settings stay the same.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How often to read the store while another portal orders, or while the store is unavailable.
const STORE_INTERVAL: Duration = Duration::from_secs(2);
/// The pause in requests for renewal information after one has failed, so that timeouts do not add up over all names.
const RENEWALS_PAUSE: Duration = Duration::from_secs(300);
/// What sharing a challenge adds to the time of an order.
const SHARING: Duration = Duration::from_secs(10);

/// Orders and renews the certificates that no file covers.
pub(super) async fn keep(portal: Arc<Portal>) {
    let config = portal.config.load_full();
    let Some(acme) = &config.acme else { return };
    let store = Store::new(&config.state, config.acme_secret.clone(), &acme.directory);
    let mut orders = Orders {
        portal: &portal,
        acme,
        store: &store,
        failed: BTreeMap::new(),
        renewals: BTreeMap::new(),
        renewals_paused_until: Instant::now(),
    };
    let mut checked: Option<(Arc<Site>, Instant)> = None;
    let mut store_error = None;
    loop {
        sleep(LOOK_INTERVAL).await;
        let Some(site) = portal.site.load_full() else { continue };
        if checked.as_ref().is_some_and(|(same, until)| Arc::ptr_eq(same, &site) && Instant::now() < *until) {
            continue;
        }
        let outcome =
            orders.check(&site).await.map_err(|error| format!("cannot use ACME storage: {}", describe(&*error)));
        if let Err(error) = &outcome {
            if store_error.as_ref() != Some(error) {
                warn!(%error, "cannot order certificates; retrying");
            }
            for hostname in site.hostnames() {
                orders.report(&orders.ordered_as(hostname), Wait { until_ms: unix_ms(), error: error.clone() });
            }
        }
        checked = Some((site, Instant::now() + *outcome.as_ref().unwrap_or(&STORE_INTERVAL)));
        store_error = outcome.err();
    }
}

struct Orders<'a> {
    portal: &'a Portal,
    acme: &'a Settings,
    store: &'a Store,
    /// When to retry a name. Unlike the authority's waits, these end with a restart.
    failed: BTreeMap<String, (Instant, Backoff)>,
    renewals: BTreeMap<String, Renewal>,
    renewals_paused_until: Instant,
}

impl Orders<'_> {
    /// Orders the certificates that are due, and returns the time until the next check. Fails only if the store does.
    async fn check(&mut self, site: &Site) -> Result<Duration, Failure> {
        let (portal, store) = (self.portal, self.store);
        let mut stored = self.load(site).await?;
        let wanted = self.wanted(site);
        portal.certificates.order_errors.write().retain(|name, _| wanted.contains(name));
        self.renewals.retain(|name, _| wanted.contains(name));
        for hostname in &wanted {
            self.refresh_renewal(hostname, &stored).await;
            if self.should_order(hostname, &stored) {
                let locked = store.locked(portal.client.id(), self.order_if_due(site, hostname)).await?;
                let Some(after) = locked else { return Ok(STORE_INTERVAL) };
                stored = after?;
            }
        }
        Ok(CHECK_INTERVAL)
    }

    /// Reads the store, and puts its certificates into use.
    async fn load(&self, site: &Site) -> Result<Stored, Failure> {
        let stored = self.store.read().await?;
        // Certificates for single names serve until their wildcard is there.
        let known: BTreeSet<String> =
            site.hostnames().flat_map(|name| [name.to_owned(), self.ordered_as(name)]).collect();
        let found = Vec::from_iter(known.iter().filter_map(|name| Some((name.clone(), stored.certificate(name)?))));
        let mut issued = self.portal.certificates.issued.write();
        issued.retain(|name, _| known.contains(name));
        issued.extend(found);
        Ok(stored)
    }

    /// The names that need ACME. The start page comes first: nobody can sign in without it. Renewals come last.
    fn wanted(&self, site: &Site) -> Vec<String> {
        let uncovered = site.hostnames().filter(|name| !self.portal.certificates.lasts_in_files(name));
        let mut wanted = Vec::from_iter(BTreeSet::from_iter(uncovered.map(|name| self.ordered_as(name))));
        let is_issued = |name: &str| self.portal.certificates.issued.read().contains_key(name);
        wanted.sort_by_cached_key(|name| (*name != self.ordered_as(site.hostname()), is_issued(name)));
        wanted
    }

    fn ordered_as(&self, name: &str) -> String {
        wildcard_of(name).filter(|it| self.acme.wildcards.contains(it)).unwrap_or_else(|| name.to_owned())
    }

    async fn refresh_renewal(&mut self, hostname: &str, stored: &Stored) {
        let renewal = self.renewals.entry(hostname.to_owned()).or_default();
        if self.renewals_paused_until <= Instant::now()
            && stored.wait(ALL_NAMES, unix_ms()).is_none()
            && let Some(identity) = stored.certificate(hostname)
            && let Err(error) = renewal.refresh(self.acme, &identity).await
        {
            info!(hostname, %error, "cannot ask the CA when to renew the certificate");
            self.renewals_paused_until = Instant::now() + Deferral::of(&error).map_or(RENEWALS_PAUSE, |it| it.wait);
        }
    }

    /// Also updates what `health` says about the name, which another portal may have ordered.
    fn should_order(&mut self, hostname: &str, stored: &Stored) -> bool {
        let current = stored.certificate(hostname).zip(self.renewals.get(hostname));
        if current.is_some_and(|(identity, renewal)| !renewal.is_due(&identity, unix_ms())) {
            self.clear_failures(hostname);
            return false;
        }
        if let Some(wait) = stored.wait(hostname, unix_ms()) {
            self.report(hostname, wait);
            return false;
        }
        self.failed.get(hostname).is_none_or(|(until, _)| *until <= Instant::now())
    }

    /// Checks again, now under the lock. Returns what is stored afterwards.
    async fn order_if_due(&mut self, site: &Site, hostname: &str) -> Result<Stored, Failure> {
        let stored = self.load(site).await?;
        if !self.should_order(hostname, &stored) {
            return Ok(stored);
        }
        let (ordered, scope) = match in_time(Account::open(self.acme, stored.account())).await {
            Ok(account) => (self.obtain(&account, hostname, stored.certificate(hostname)).await, hostname),
            Err(error) => (Err(error), ALL_NAMES),
        };
        metrics::counter!(PORTAL_ORDERS, "outcome" => if ordered.is_ok() { "issued" } else { "failed" }).increment(1);
        match ordered {
            Ok(()) => {
                info!(hostname, "obtained a certificate");
                self.clear_failures(hostname);
            }
            Err(failure) => self.record_failure(hostname, scope, failure).await,
        }
        self.load(site).await
    }

    /// Orders a certificate, stores it and puts it into use.
    async fn obtain(&self, account: &Account, hostname: &str, replaced: Option<Identity>) -> Result<(), Failure> {
        let (portal, acme) = (self.portal, self.acme);
        if let Some(credentials) = &account.new_credentials {
            self.store.put_account(credentials).await;
        }
        let proof = if acme.dns_hook.is_empty() { Proof::Tls } else { Proof::Dns };
        let order = in_time(account.order(hostname, proof, replaced.as_ref())).await?;
        let identity = match order.challenge.clone() {
            None => in_time(order.finish()).await?,
            Some(digest) => {
                let proven = match proof {
                    Proof::Tls => prove_on_port(portal, hostname, &digest, order).await,
                    Proof::Dns => prove_in_dns(portal, &acme.dns_hook, hostname, &digest, order).await,
                };
                *portal.certificates.challenge.write() = None;
                challenges::withdraw(portal).await;
                proven?
            }
        };
        self.store.put_certificate(hostname, &identity).await;
        let is_due = selvedge_acme::is_due(&identity, unix_ms());
        portal.certificates.issued.write().insert(hostname.to_owned(), identity);
        if is_due { Err("the new certificate is already due for renewal: check the clock".into()) } else { Ok(()) }
    }

    /// `scope` is the name to which a rate limit applies, or [`ALL_NAMES`].
    async fn record_failure(&mut self, hostname: &str, scope: &str, failure: Failure) {
        let error = describe(&*failure);
        let lasting = |wait: Duration| Wait { until_ms: unix_ms() + wait.as_millis() as u64, error: error.clone() };
        let mut backoff = self.failed.get(hostname).map_or(RETRY, |(_, backoff)| *backoff);
        let mut wait = backoff.fail();
        self.failed.insert(hostname.to_owned(), (Instant::now() + wait, backoff));
        if let Some(deferral) = Deferral::of(&failure) {
            self.store.put_wait(if deferral.is_outage() { ALL_NAMES } else { scope }, &lasting(deferral.wait)).await;
            wait = wait.max(deferral.wait);
        }
        warn!(hostname, error, retry_in_s = wait.as_secs(), "cannot obtain a certificate");
        self.report(hostname, lasting(wait));
    }

    fn clear_failures(&mut self, hostname: &str) {
        self.failed.remove(hostname);
        self.portal.certificates.order_errors.write().remove(hostname);
    }

    fn report(&self, hostname: &str, wait: Wait) {
        self.portal.certificates.order_errors.write().insert(hostname.to_owned(), wait);
    }
}

async fn prove_on_port(portal: &Portal, hostname: &str, digest: &[u8], order: Order) -> Result<Identity, Failure> {
    challenges::share(portal, hostname, digest, ORDER_TIMEOUT + SHARING).await?;
    *portal.certificates.challenge.write() = Some((hostname.to_owned(), answer(hostname, digest)?));
    in_time(order.finish()).await
}

async fn prove_in_dns(
    portal: &Portal,
    hook: &[String],
    hostname: &str,
    digest: &[u8],
    order: Order,
) -> Result<Identity, Failure> {
    challenges::share(portal, hostname, digest, ORDER_TIMEOUT + SHARING + 2 * dns_hook::TIMEOUT).await?;
    let record = record(hostname, digest);
    let proven = match dns_hook::run(hook, "present", &record).await {
        Ok(()) => in_time(order.finish()).await,
        Err(error) => Err(error),
    };
    if let Err(error) = dns_hook::run(hook, "cleanup", &record).await {
        warn!(record = record[0], %error, "cannot remove the DNS record of an ACME challenge");
    }
    proven
}

async fn in_time<T>(step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(ORDER_TIMEOUT, step).await.map_err(|_| "timed out waiting for the certificate authority (CA)")?
}
