//! Certificates from an ACME authority, one for each host name, proven on the portal's own port.
//!
//! **Source** RFC 8555; RFC 8737 (TLS-ALPN-01).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivatePkcs8KeyDer;
use selvedge_link::clock::unix_ms;
use selvedge_proto::identity::sha256;
use selvedge_proto::private_file;
use selvedge_proto::tls::{self, Identity};
use selvedge_types::Backoff;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::Portal;
use super::certificates::Certificates;
use super::config::Acme;
use super::site::Site;
use crate::metric_names::PORTAL_ORDERS;

/// How often to look for new settings.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How often to parse every certificate while the settings stay the same.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Time limit for an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(90);
/// The waits after failed orders: authorities allow few failures an hour.
const RETRY: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(2 * 3_600));

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Orders and renews the certificates that no file covers.
pub(super) async fn keep(portal: Arc<Portal>) {
    let config = portal.config.load_full();
    let Some(acme) = &config.acme else { return };
    // What a staging authority has issued must not stay in use after a switch to the real one.
    let dir = config.state.join(format!("acme-{}", hex::encode(&sha256(acme.directory.as_bytes())[..4])));
    let certificates = &portal.certificates;
    let mut failed = BTreeMap::<String, (Instant, Backoff)>::new();
    let mut checked: Option<(Arc<Site>, Instant)> = None;
    loop {
        sleep(LOOK_INTERVAL).await;
        let Some(site) = portal.site.load_full() else { continue };
        if checked.as_ref().is_some_and(|(same, at)| Arc::ptr_eq(same, &site) && at.elapsed() < CHECK_INTERVAL) {
            continue;
        }
        checked = Some((site.clone(), Instant::now()));
        certificates.issued.write().retain(|name, _| name == site.hostname() || site.application(name).is_some());
        let hostnames: Vec<&str> = site.hostnames().filter(|name| certificates.in_files(name).is_none()).collect();
        let unseen = |name: &&&str| !certificates.issued.read().contains_key(**name) && !failed.contains_key(**name);
        for hostname in hostnames.iter().filter(unseen) {
            let path = file_of(&dir, hostname);
            if let Ok(Ok(stored)) = spawn_blocking(move || Identity::load(&path)).await {
                certificates.issued.write().insert((*hostname).to_owned(), stored);
            }
        }
        for hostname in hostnames {
            let last = failed.get(hostname).copied();
            let is_good = certificates.issued.read().get(hostname).is_some_and(|own| !is_due(own));
            if is_good || last.is_some_and(|(until, _)| Instant::now() < until) {
                continue;
            }
            let ordered = timeout(ORDER_TIMEOUT, obtain(acme, &dir, hostname, certificates)).await;
            *certificates.challenge.write() = None;
            let ordered = ordered.unwrap_or_else(|_| Err("timed out".into()));
            metrics::counter!(PORTAL_ORDERS, "outcome" => if ordered.is_ok() { "issued" } else { "failed" })
                .increment(1);
            match ordered {
                Ok(()) => {
                    info!(hostname, "obtained a certificate");
                    failed.remove(hostname);
                }
                Err(error) => {
                    let mut backoff = last.map_or(RETRY, |(_, backoff)| backoff);
                    let wait = backoff.fail();
                    let error = &*error as &dyn std::error::Error;
                    warn!(hostname, error, retry_in = ?wait, "cannot obtain a certificate");
                    failed.insert(hostname.to_owned(), (Instant::now() + wait, backoff));
                }
            }
        }
    }
}

fn file_of(dir: &Path, hostname: &str) -> PathBuf {
    dir.join(format!("{hostname}.pem"))
}

/// Returns true after two thirds of a certificate's life.
fn is_due(identity: &Identity) -> bool {
    !identity.validity_ms().is_ok_and(|(begin_ms, end_ms)| unix_ms() < end_ms - end_ms.saturating_sub(begin_ms) / 3)
}

/// Orders a certificate, puts it into use and stores it.
async fn obtain(acme: &Acme, dir: &Path, hostname: &str, certificates: &Certificates) -> Result<(), Failure> {
    let account = account(acme, dir).await?;
    let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(hostname.to_owned())])).await?;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::TlsAlpn01);
            let mut challenge = challenge.ok_or("the authority does not offer the challenge `tls-alpn-01`")?;
            let answer = answer(hostname, challenge.key_authorization().digest().as_ref())?;
            *certificates.challenge.write() = Some((hostname.to_owned(), answer));
            challenge.set_ready().await?;
        }
    }
    let patience = RetryPolicy::new().timeout(ORDER_TIMEOUT);
    if order.poll_ready(&patience).await? != OrderStatus::Ready {
        return Err(refusal(&mut order).await.unwrap_or_else(|| "the challenge failed".to_owned()).into());
    }
    let key = order.finalize().await?;
    let identity = Identity::from_pem(&format!("{}\n{key}", order.poll_certificate(&patience).await?))?;
    certificates.issued.write().insert(hostname.to_owned(), identity.clone());
    let path = file_of(dir, hostname);
    spawn_blocking(move || identity.save(&path)).await??;
    let is_usable = certificates.issued.read().get(hostname).is_some_and(|own| !is_due(own));
    if is_usable { Ok(()) } else { Err("the new certificate is already due for renewal: check the clock".into()) }
}

/// The stored account, or a new one.
async fn account(acme: &Acme, dir: &Path) -> Result<Account, Failure> {
    let builder = acme.ca.as_ref().map_or_else(Account::builder, Account::builder_with_root)?;
    let path = dir.join("account.json");
    match tokio::fs::read(&path).await {
        Ok(stored) => return Ok(builder.from_credentials(serde_json::from_slice(&stored)?).await?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => tokio::fs::create_dir_all(dir).await?,
        Err(error) => return Err(error.into()),
    }
    let contact = acme.contact.as_ref().map(|address| format!("mailto:{}", address.trim_start_matches("mailto:")));
    let contact = Vec::from_iter(contact.as_deref());
    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = builder.create(&new, acme.directory.clone(), None).await?;
    let stored = serde_json::to_vec(&credentials)?;
    spawn_blocking(move || private_file::replace(&path, &stored)).await??;
    Ok(account)
}

/// The certificate that answers a challenge.
fn answer(hostname: &str, digest: &[u8]) -> Result<Arc<CertifiedKey>, Failure> {
    let (key, mut params) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new([hostname.to_owned()])?);
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(digest)];
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = tls::provider().key_provider.load_private_key(PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Why the authority did not accept the challenge.
async fn refusal(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let state = authorization.refresh().await.ok()?;
    state.challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(ToString::to_string)
}
