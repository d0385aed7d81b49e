//! Ensures that every broker has the keys that it may have, and that no secret stays sealed under an older one.

use std::sync::Arc;
use std::time::Duration;

use selvedge_cluster::Cluster;
use selvedge_domain::command::{Body, PutSealingKey, Reseal, ResealSecrets, ShareSecretKey};
use selvedge_domain::rows::{Broker, KeyShare, PhoneAccess, Secret, SecretKey, SecretScope};
use selvedge_domain::{Asker, State};
use selvedge_proto::jobs;

use super::{Error, Field, KEYS_MISSING, Secrets};
use crate::phones;

/// Interval between checks.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a state that includes everything committed before.
const FRESH_WAIT: Duration = Duration::from_secs(5);
/// All brokers share this work. For each broker ranked before it, a broker waits this many checks before it acts.
const LOOKS_PER_RANK: u32 = 4;
/// Maximum number of secrets resealed by one command.
const RESEAL_MAX: usize = 16;

/// Proposes whatever is missing.
pub async fn keep(secrets: Arc<Secrets>, cluster: Cluster) {
    let mut waited = 0;
    loop {
        jobs::pause(LOOK_INTERVAL).await;
        let state = cluster.state();
        metrics::gauge!(KEYS_MISSING).set(secrets.missing(&state) as f64);
        let mut own = secrets.own_part(&state);
        if own.is_some() {
            // Publishing a key withdraws this broker's shares, so an outdated state must not cause it.
            let Ok(newest) = cluster.linearizable(FRESH_WAIT).await else { continue };
            own = secrets.own_part(&newest);
        }
        let body = match own.or_else(|| secrets.shared_part(&state)) {
            Some(body @ Body::PutSealingKey(_)) => body,
            Some(body) if waited >= secrets.rank(&state).saturating_mul(LOOKS_PER_RANK) => body,
            Some(_) => {
                waited += 1;
                continue;
            }
            None => {
                waited = 0;
                continue;
            }
        };
        if let Err(error) = cluster.propose(Asker::BROKER, body, None).await {
            tracing::debug!(%error, "keys of the cluster not yet distributed; retrying");
        }
    }
}

impl Secrets {
    /// Number of keys that this broker may have but cannot use.
    pub(super) fn missing(&self, state: &State) -> usize {
        let Some(own) = state.broker(self.node) else { return 0 };
        let may_have = |key: &SecretKey| SecretScope::try_from(key.scope).is_ok_and(|scope| scope.admits(&own));
        state.rows::<SecretKey>().filter(|key| may_have(key) && self.cluster_key(key).is_err()).count()
    }

    /// The part that only this broker can do: publishing the key under which others seal for it.
    pub(super) fn own_part(&self, state: &State) -> Option<Body> {
        let warn = |error: crate::issuer::Error| tracing::warn!(%error, "cannot replace this broker's sealing key");
        self.adopt_next_sealing_key(state).map_err(warn).ok()?;
        let current = self.own.lock().as_ref()?.public().to_vec();
        let row = state.broker(self.node).filter(|row| row.sealing_key != current)?;
        let may_have_leaked = state.ca().is_some_and(|ca| ca.compromised_below != 0);
        if may_have_leaked && let Some(share) = self.last_share(state) {
            return Some(Body::ShareSecretKey(share));
        }
        let public_key = if may_have_leaked { self.next_sealing_key().map_err(warn).ok()? } else { current };
        tracing::info!(name = row.name, "publishing this broker's public key for secret encryption");
        Some(Body::PutSealingKey(PutSealingKey { public_key }))
    }

    /// Passes on a key that the proposer of an emergency rotation lacked. It is sealed only for old sealing keys, and
    /// would be lost once their brokers have published new ones.
    fn last_share(&self, state: &State) -> Option<ShareSecretKey> {
        let stays = |share: &KeyShare| state.broker(share.node).is_some_and(|row| row.sealing_key == share.sealing_key);
        let is_at_risk = |key: &SecretKey| key.share(self.node).is_some() && !key.shares.iter().any(stays);
        state.rows::<SecretKey>().filter(is_at_risk).find_map(|key| {
            let shares = self.shares_lacking(state, &key).ok().filter(|shares| !shares.is_empty())?;
            Some(ShareSecretKey { scope: key.scope, number: key.number, shares })
        })
    }

    /// The part that any broker with the keys can do. Brokers that serve `web` may have all keys, and create new ones.
    pub(super) fn shared_part(&self, state: &State) -> Option<Body> {
        let own = state.broker(self.node).filter(|own| !own.sealing_key.is_empty())?;
        let unsaid = |error: Error| tracing::debug!(%error, "cannot pass on a cluster key");
        for scope in SecretScope::ALL.into_iter().filter(|_| SecretScope::Web.admits(&own)) {
            // A key that every broker has lost can no longer open anything: a new one replaces it.
            if state.newest_key(scope as i32).is_none_or(|newest| newest.shares.is_empty()) {
                return self.new_key(state, scope).map(Body::AddSecretKey).map_err(unsaid).ok();
            }
        }
        for key in state.rows::<SecretKey>().filter(|key| key.share(self.node).is_some()) {
            let shares = self.shares_lacking(state, &key).map_err(unsaid).unwrap_or_default();
            if !shares.is_empty() {
                return Some(Body::ShareSecretKey(ShareSecretKey { scope: key.scope, number: key.number, shares }));
            }
        }
        let outdated = |secret: &Secret| {
            let newest = state.newest_key(secret.value.scope);
            newest.is_some_and(|newest| newest.number > secret.value.key)
        };
        let secrets = state.rows::<Secret>().filter(outdated).filter_map(|secret| self.reseal(state, secret));
        let secrets: Vec<Reseal> = secrets.take(RESEAL_MAX).collect();
        if !secrets.is_empty() {
            return Some(Body::ResealSecrets(ResealSecrets { secrets }));
        }
        let access = state.rows::<PhoneAccess>().find(|access| access.enabled && access.public_key.is_empty())?;
        let key = phones::new_key(self, state, access.group).map(Body::SetPhoneKey);
        key.inspect_err(|error| tracing::debug!(%error, "cannot create a WireGuard key for phones")).ok()
    }

    /// The same secret under the newest key; `None` if it cannot be opened here.
    fn reseal(&self, state: &State, secret: Secret) -> Option<Reseal> {
        let (kind, name) = state.owner_of(&secret)?;
        let of = Field { kind: &kind, name: &name, field: &secret.field };
        let clear = self.open(state, of, &secret.value).ok()?;
        let scope = SecretScope::try_from(secret.value.scope).ok()?;
        let value = self.seal(state, scope, of, &clear).ok()?;
        let was = secret.value.clone();
        Some(Reseal { secret: Secret { value, ..secret }, was })
    }

    /// The number of brokers whose turn at the shared part comes before this one's.
    fn rank(&self, state: &State) -> u32 {
        let place = |broker: &Broker| (!SecretScope::Web.admits(broker), broker.node);
        let Some(own) = state.broker(self.node).map(|own| place(&own)) else { return u32::MAX };
        let before = state.rows::<Broker>().filter(|broker| !broker.removed && place(broker) < own);
        u32::try_from(before.count()).unwrap_or(u32::MAX)
    }
}
