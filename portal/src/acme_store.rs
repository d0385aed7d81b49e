//! Where a portal keeps its ACME account, its certificates and the waits that the authority has asked for: in files, or in a
//! Kubernetes Secret that all pods share. Brokers see none of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_acme::{Deferral, Failure};
use selvedge_kubernetes::secret::Secret;
use selvedge_link::clock::unix_ms;
use selvedge_proto::identity::sha256;
use selvedge_proto::tls::Identity;
use selvedge_proto::{private_file, state_file};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, warn};

/// Stands for every host name in [`Store::put_wait`].
pub(super) const ALL_NAMES: &str = "*";
const ACCOUNT: &str = "account.json";
/// The Secret's key that says which portal is ordering, and until when.
const LOCK: &str = "lock";
const LOCK_MS: u64 = 45_000;
const LOCK_RENEWAL: Duration = Duration::from_secs(10);

pub(super) struct Store {
    state: PathBuf,
    /// Differs by authority: what a staging authority has issued must not stay in use after a switch to the real one.
    prefix: String,
    secret_name: Option<String>,
    secret: OnceCell<Secret>,
    /// Entries whose write has failed. Each read includes them, and tries again.
    unsaved: Mutex<BTreeMap<String, String>>,
}

/// The entries of a [`Store`] at one moment.
pub(super) struct Stored(BTreeMap<String, String>);

/// A [`Deferral`] as it is stored.
#[derive(Deserialize, Serialize)]
pub(super) struct Wait {
    pub(super) until_ms: u64,
    pub(super) error: String,
}

impl Store {
    pub(super) fn new(state: &Path, secret_name: Option<String>, directory: &str) -> Self {
        let prefix = format!("acme-{}", hex::encode(&sha256(directory.as_bytes())[..4]));
        Self { state: state.to_owned(), prefix, secret_name, secret: OnceCell::new(), unsaved: Mutex::default() }
    }

    pub(super) async fn read(&self) -> Result<Stored, Failure> {
        let mut entries: BTreeMap<String, String> = match self.secret().await? {
            Some(secret) => {
                let all = secret.read().await?;
                let prefix = format!("{}.", self.prefix);
                all.into_iter()
                    .filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?.to_owned(), value)))
                    .collect()
            }
            None => {
                let dir = self.state.join(&self.prefix);
                spawn_blocking(move || read_files(&dir)).await??
            }
        };
        let unsaved = std::mem::take(&mut *self.unsaved.lock());
        for (key, value) in unsaved {
            self.put(&key, &value).await;
            entries.insert(key, value);
        }
        Ok(Stored(entries))
    }

    pub(super) async fn put_account(&self, credentials: &str) {
        self.put(ACCOUNT, credentials).await;
    }

    pub(super) async fn put_certificate(&self, hostname: &str, identity: &Identity) {
        self.put(&key_of(hostname, "pem"), &identity.to_pem()).await;
    }

    pub(super) async fn put_wait(&self, hostname: &str, wait: &Wait) {
        let text = serde_json::to_string(wait).expect("a number and a string are valid JSON");
        self.put(&key_of(hostname, "wait"), &text).await;
    }

    /// Does some work while no other portal with this store does. Returns none if another portal has the lock.
    pub(super) async fn locked<T>(&self, portal: &str, work: impl Future<Output = T>) -> Result<Option<T>, Failure> {
        let Some(secret) = self.secret().await? else { return Ok(Some(work.await)) };
        if !set_lock(secret, portal, unix_ms() + LOCK_MS).await? {
            return Ok(None);
        }
        let outcome = tokio::select! {
            outcome = work => Some(outcome),
            () = keep_lock(secret, portal) => None,
        };
        if let Err(error) = set_lock(secret, portal, 0).await {
            debug!(%error, "cannot release the lock on ACME orders; it will expire");
        }
        Ok(outcome)
    }

    async fn put(&self, key: &str, value: &str) {
        self.unsaved.lock().insert(key.to_owned(), value.to_owned());
        match self.write(key, value).await {
            Ok(()) => drop(self.unsaved.lock().remove(key)),
            Err(error) => warn!(entry = key, %error, "cannot store ACME data; retrying"),
        }
    }

    async fn write(&self, key: &str, value: &str) -> Result<(), Failure> {
        if let Some(secret) = self.secret().await? {
            let key = format!("{}.{key}", self.prefix);
            secret.add(&BTreeMap::from([(key.as_str(), value)])).await?;
            return Ok(());
        }
        let path = self.state.join(&self.prefix).join(key);
        let value = value.to_owned();
        Ok(spawn_blocking(move || private_file::replace(&path, value.as_bytes())).await??)
    }

    async fn secret(&self) -> Result<Option<&Secret>, Failure> {
        let Some(name) = &self.secret_name else { return Ok(None) };
        Ok(Some(self.secret.get_or_try_init(|| Secret::named(name)).await?))
    }
}

impl Stored {
    pub(super) fn account(&self) -> Option<&str> {
        self.0.get(ACCOUNT).map(String::as_str)
    }

    /// A damaged certificate counts as missing, and is ordered again.
    pub(super) fn certificate(&self, hostname: &str) -> Option<Identity> {
        Identity::from_pem(self.0.get(&key_of(hostname, "pem"))?).ok()
    }

    /// The wait that keeps a name from being ordered now.
    pub(super) fn wait(&self, hostname: &str, now_ms: u64) -> Option<Wait> {
        let waits = [hostname, ALL_NAMES].map(|name| current_wait(self.0.get(&key_of(name, "wait"))?, now_ms));
        waits.into_iter().flatten().max_by_key(|wait| wait.until_ms)
    }
}

fn key_of(hostname: &str, extension: &str) -> String {
    format!("{}.{extension}", hostname.replace('*', "_"))
}

/// Ignores a wait that was stored while the clock was far ahead.
fn current_wait(text: &str, now_ms: u64) -> Option<Wait> {
    let plausible = now_ms + 1..now_ms + 2 * Deferral::WAIT_MAX.as_millis() as u64;
    serde_json::from_str::<Wait>(text).ok().filter(|wait| plausible.contains(&wait.until_ms))
}

fn read_files(dir: &Path) -> std::io::Result<BTreeMap<String, String>> {
    std::fs::create_dir_all(dir)?;
    let mut entries = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let parse = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes).into_owned();
            let is_valid = serde_json::from_str::<IgnoredAny>(&text).is_ok() || Identity::from_pem(&text).is_ok();
            if is_valid { Ok(text) } else { Err("neither JSON nor a certificate with its key") }
        };
        let cure = if name == ACCOUNT { "restore it, or delete it to register a new account" } else { "delete it" };
        match state_file::or_report(state_file::read(&dir.join(&name), cure, parse)) {
            Some(text) => drop(entries.insert(name, text)),
            // An unreadable account must fail orders, not be replaced.
            None if name == ACCOUNT => drop(entries.insert(name, String::new())),
            None => {}
        }
    }
    Ok(entries)
}

/// Never returns: losing the lock costs at most a second order.
async fn keep_lock(secret: &Secret, portal: &str) {
    loop {
        sleep(LOCK_RENEWAL).await;
        if let Err(error) = set_lock(secret, portal, unix_ms() + LOCK_MS).await {
            debug!(%error, "cannot renew the lock on ACME orders");
        }
    }
}

/// Returns false if another portal has the lock. Also removes expired entries, because a Secret holds only 1 MiB.
async fn set_lock(secret: &Secret, portal: &str, until_ms: u64) -> Result<bool, Failure> {
    let version = secret.version().await?.ok_or("the Secret has no resource version")?;
    let entries = secret.read().await?;
    if entries.get(LOCK).is_some_and(|lock| excludes(lock, portal, unix_ms())) {
        return Ok(false);
    }
    let expired = expired_keys(&entries, unix_ms());
    Ok(secret.set_if_unchanged(&version, LOCK, &format!("{until_ms} {portal}"), &expired).await?)
}

fn excludes(lock: &str, portal: &str, now_ms: u64) -> bool {
    let is_current = |until_ms: u64| (now_ms..now_ms + 10 * LOCK_MS).contains(&until_ms);
    lock.split_once(' ').is_some_and(|(until_ms, holder)| holder != portal && until_ms.parse().is_ok_and(is_current))
}

fn expired_keys(entries: &BTreeMap<String, String>, now_ms: u64) -> Vec<&str> {
    let has_ended = |identity: Identity| identity.validity_ms().is_ok_and(|(_, end_ms)| end_ms < now_ms);
    let expired = entries.iter().filter(|(key, value)| match key.rsplit('.').next() {
        Some("pem") => Identity::from_pem(value).is_ok_and(has_ended),
        Some("wait") => current_wait(value, now_ms).is_none(),
        _ => false,
    });
    expired.map(|(key, _)| key.as_str()).filter(|key| key.starts_with("acme-")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_applies_to_its_own_name_or_to_all_until_it_ends() {
        let waits = [("a.example", 900), (ALL_NAMES, 500), ("c.example", u64::MAX)];
        let entries = waits.map(|(name, ms)| (key_of(name, "wait"), format!(r#"{{"until_ms":{ms},"error":""}}"#)));
        let stored = Stored(entries.into());
        let ends = |now_ms| ["a.example", "b.example", "c.example"].map(|it| Some(stored.wait(it, now_ms)?.until_ms));
        assert_eq!(ends(100), [Some(900), Some(500), Some(500)]);
        assert_eq!(ends(500), [Some(900), None, None]);
    }

    #[test]
    fn only_the_current_lock_of_another_portal_excludes() {
        let locks = ["2000 b", "2000 a", "0 b", "99999999999 b", "damaged"];
        assert_eq!(locks.map(|lock| excludes(lock, "a", 1_000)), [true, false, false, false, false]);
    }
}
