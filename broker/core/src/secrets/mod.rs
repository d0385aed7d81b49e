//! Secrets that only the brokers need, all of them or those that serve `web`: tokens of log receivers, client secrets
//! of identity providers.
//!
//! A value is sealed under a cluster key. Each broker gets the cluster keys from the log, which has a share of each,
//! sealed under the broker's own key. That own key never leaves the machine, where it is in a sealed file.
//!
//! **Invariant:** neither a value nor a cluster key is on a disk, in the log or in a record in plain text.

mod keep;
pub(crate) mod keys;
mod replace;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use aws_lc_rs::hmac;
use metrics::describe_gauge;
use parking_lot::Mutex;
use selvedge_domain::State;
use selvedge_domain::command::AddSecretKey;
use selvedge_domain::rows::{Broker, KeyShare, Sealed, SecretKey, SecretScope};
use zeroize::Zeroizing;

use crate::issuer::{Seal, seal};

pub use keep::keep;
pub use keys::SealingKey;

/// Cluster keys that this broker may have but lacks.
pub const KEYS_MISSING: &str = "selvedge_secret_keys_missing";
const KEY_BYTES: usize = 32;

type ClusterKey = Zeroizing<[u8; KEY_BYTES]>;

/// Why a secret cannot be sealed or opened here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The broker has no share of the key, may not have one, or has lost its own key.
    #[error("this broker does not have encryption key {number} for scope `{scope}`")]
    NoKey {
        /// The key's scope.
        scope: &'static str,
        /// The key's number; 0 for the first one, if it does not exist yet.
        number: u32,
    },
    /// The value was modified, or belongs to another field.
    #[error("cannot decrypt the secret: it was modified, or belongs to another field")]
    Unseal,
    /// The system random number generator failed.
    #[error("system random number generator failed")]
    Random,
}

/// Identifies a value, which opens only for its own field.
#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    /// Kind of the object.
    pub kind: &'a str,
    /// Name of the object, in any case.
    pub name: &'a str,
    /// Name of the field.
    pub field: &'a str,
}

impl Field<'_> {
    /// The separator is unambiguous, because no name has a control character.
    fn bind(&self, scope: i32, key: u32) -> Vec<u8> {
        format!("{}\0{}\0{}\0{scope}\0{key}", self.kind, self.name.to_lowercase(), self.field).into_bytes()
    }
}

/// Seals and opens the cluster's secrets on this broker.
pub struct Secrets {
    node: u64,
    own: Mutex<Option<SealingKey>>,
    /// The directory of the sealing key, and what seals it there.
    store: Option<(PathBuf, Seal)>,
    /// Cluster keys that have been opened, by scope and number.
    opened: Mutex<BTreeMap<(i32, u32), ClusterKey>>,
}

impl Secrets {
    /// The secrets as seen by node `node`; without a sealing key of its own it can open none.
    pub fn new(node: u64, own: Option<SealingKey>) -> Self {
        describe_gauge!(KEYS_MISSING, "cluster encryption keys that this broker is entitled to but has not received");
        Self { node, own: Mutex::new(own), store: None, opened: Mutex::default() }
    }

    /// Seals a value under the newest key of a scope.
    pub fn seal(&self, state: &State, scope: SecretScope, of: Field<'_>, value: &[u8]) -> Result<Sealed, Error> {
        let newest = state.newest_key(scope as i32).ok_or(Error::NoKey { scope: scope.name(), number: 0 })?;
        let key = self.cluster_key(&newest)?;
        let bytes = seal::seal(&key, &of.bind(newest.scope, newest.number), value).map_err(|_| Error::Random)?;
        Ok(Sealed { scope: newest.scope, key: newest.number, bytes })
    }

    /// Opens the value of a field.
    pub fn open(&self, state: &State, of: Field<'_>, sealed: &Sealed) -> Result<Zeroizing<Vec<u8>>, Error> {
        let missing = Error::NoKey { scope: sealed.scope().name(), number: sealed.key };
        let key = self.cluster_key(&state.secret_key(sealed.scope, sealed.key).ok_or(missing)?)?;
        seal::open(&key, &of.bind(sealed.scope, sealed.key), &sealed.bytes).map_err(|_| Error::Unseal)
    }

    /// Creates a new key of a scope, sealed for every broker that may have it.
    pub fn new_key(&self, state: &State, scope: SecretScope) -> Result<AddSecretKey, Error> {
        let number = state.newest_key(scope as i32).map_or(1, |newest| newest.number + 1);
        let mut key = ClusterKey::default();
        aws_lc_rs::rand::fill(&mut *key).map_err(|_| Error::Random)?;
        let brokers = state.rows::<Broker>().filter(|broker| scope.admits(broker));
        let shares = shares(scope as i32, number, &key, brokers);
        Ok(AddSecretKey { scope: scope as i32, number, shares })
    }

    /// Derives a key for one purpose from the newest cluster key that all brokers have.
    pub(crate) fn mac_key(&self, state: &State, purpose: &str) -> Result<hmac::Key, Error> {
        let scope = SecretScope::Brokers;
        let newest = state.newest_key(scope as i32).ok_or(Error::NoKey { scope: scope.name(), number: 0 })?;
        let root = hmac::Key::new(hmac::HMAC_SHA256, &self.cluster_key(&newest)?[..]);
        Ok(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&root, purpose.as_bytes()).as_ref()))
    }

    /// Shares of a key for the brokers that may have it but lack it.
    fn shares_lacking(&self, state: &State, key: &SecretKey) -> Result<Vec<KeyShare>, Error> {
        let lacking: Vec<Broker> = key.lacking(state).filter(|broker| !broker.sealing_key.is_empty()).collect();
        if lacking.is_empty() {
            return Ok(Vec::new());
        }
        Ok(shares(key.scope, key.number, &*self.cluster_key(key)?, lacking))
    }

    /// Opens a cluster key from this broker's share.
    fn cluster_key(&self, row: &SecretKey) -> Result<ClusterKey, Error> {
        let id = (row.scope, row.number);
        if let Some(key) = self.opened.lock().get(&id) {
            return Ok(key.clone());
        }
        let missing = Error::NoKey { scope: row.scope().name(), number: row.number };
        let share = row.share(self.node).ok_or(missing)?;
        let key =
            self.own.lock().as_ref().and_then(|own| own.open(row.scope, row.number, &share.sealed)).ok_or(missing)?;
        self.opened.lock().insert(id, key.clone());
        Ok(key)
    }
}

/// Seals a key for each broker; one whose sealing key is unusable gets no share.
fn shares(scope: i32, number: u32, key: &[u8; KEY_BYTES], brokers: impl IntoIterator<Item = Broker>) -> Vec<KeyShare> {
    let share = |broker: Broker| {
        let sealed = keys::seal_for(&broker.sealing_key, scope, number, key)?;
        Some(KeyShare { node: broker.node, sealed, sealing_key: broker.sealing_key })
    };
    brokers.into_iter().filter_map(share).collect()
}
