//! Certificates from an ACME authority, one for each host name, proven on the portal's own port.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use selvedge_acme::{Account, Failure, ORDER_TIMEOUT, RETRY, Settings, answer};
use selvedge_link::clock::unix_ms;
use selvedge_proto::identity::sha256;
use selvedge_proto::private_file;
use selvedge_proto::tls::Identity;
use selvedge_types::Backoff;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::Portal;
use super::certificates::Certificates;

use super::site::Site;
use crate::metric_names::PORTAL_ORDERS;

/// How often to look for new settings.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How often to parse every certificate while the settings stay the same.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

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

fn is_due(identity: &Identity) -> bool {
    selvedge_acme::is_due(identity, unix_ms())
}

/// Orders a certificate, puts it into use and stores it.
async fn obtain(acme: &Settings, dir: &Path, hostname: &str, certificates: &Certificates) -> Result<(), Failure> {
    let order = account(acme, dir).await?.order(hostname).await?;
    if let Some(digest) = &order.challenge {
        *certificates.challenge.write() = Some((hostname.to_owned(), answer(hostname, digest)?));
    }
    let identity = order.finish().await?;
    certificates.issued.write().insert(hostname.to_owned(), identity.clone());
    let path = file_of(dir, hostname);
    spawn_blocking(move || identity.save(&path)).await??;
    let is_usable = certificates.issued.read().get(hostname).is_some_and(|own| !is_due(own));
    if is_usable { Ok(()) } else { Err("the new certificate is already due for renewal: check the clock".into()) }
}

/// The stored account, or a new one.
async fn account(acme: &Settings, dir: &Path) -> Result<Account, Failure> {
    let path = dir.join("account.json");
    match tokio::fs::read(&path).await {
        Ok(stored) => return Account::load(acme, &stored).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => tokio::fs::create_dir_all(dir).await?,
        Err(error) => return Err(error.into()),
    }
    let (account, stored) = Account::create(acme).await?;
    spawn_blocking(move || private_file::replace(&path, &stored)).await??;
    Ok(account)
}
