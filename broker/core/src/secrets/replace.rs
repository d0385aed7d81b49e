//! Replaces this broker's sealing key after an emergency rotation, because a leaked backup contains the old one.
//!
//! **Invariant:** the next key is on disk before it is proposed, and replaces the current one only once the log has it. A
//! crash therefore never leaves shares that no stored key opens.

use std::path::PathBuf;

use selvedge_domain::State;
use selvedge_domain::command::AddSecretKey;
use selvedge_domain::rows::{Broker, SecretKey, SecretScope};

use super::{ClusterKey, Error, SealingKey, Secrets, shares};
use crate::issuer::{self, Seal};

impl Secrets {
    /// Sets where the sealing key is stored, so that it can be replaced.
    pub fn stored_in(self, node_dir: PathBuf, seal: Seal) -> Self {
        Self { store: Some((node_dir, seal)), ..self }
    }

    /// The public half of a sealing key that has never been in a backup. Blocks.
    pub fn next_sealing_key(&self) -> Result<Vec<u8>, issuer::Error> {
        let (dir, seal) = self.store.as_ref().ok_or(issuer::Error::Unseal("the sealing key has no file"))?;
        let _exclusive = self.own.lock();
        Ok(SealingKey::load_or_make_next(dir, seal)?.public().to_vec())
    }

    /// Starts to use the next sealing key if the state has it. Blocks if the state has another key than the current one.
    pub fn adopt_next_sealing_key(&self, state: &State) -> Result<(), issuer::Error> {
        let (Some((dir, seal)), Some(row)) = (&self.store, state.broker(self.node)) else { return Ok(()) };
        let mut own = self.own.lock();
        if own.as_ref().is_none_or(|own| own.public() != row.sealing_key)
            && let Some(next) = SealingKey::promote_next(dir, seal, &row.sealing_key)?
        {
            *own = Some(next);
        }
        Ok(())
    }

    /// The cluster keys that this broker can open, and a new one of each scope, sealed only for `holder`.
    pub fn replacement_keys(&self, state: &State, holder: &Broker) -> Result<Vec<AddSecretKey>, Error> {
        let sealed = |scope, number, key: &ClusterKey| {
            let shares = shares(scope, number, key, [holder.clone()]);
            AddSecretKey { scope, number, shares }
        };
        // A key that this broker lacks must not block the recovery: the thief could have withheld it.
        let existing = |row: SecretKey| Some(sealed(row.scope, row.number, &self.cluster_key(&row).ok()?));
        let mut keys: Vec<AddSecretKey> = state.rows::<SecretKey>().filter_map(existing).collect();
        for scope in SecretScope::ALL.map(|scope| scope as i32) {
            let mut key = ClusterKey::default();
            aws_lc_rs::rand::fill(&mut *key).map_err(|_| Error::Random)?;
            keys.push(sealed(scope, state.newest_key(scope).map_or(1, |newest| newest.number + 1), &key));
        }
        Ok(keys)
    }
}
