//! Keeps this broker's trust anchors and its issuer in step with the certificate authorities in the log.
//!
//! A broker that missed a rotation cannot read the log, because it does not trust the others' certificates. It fetches
//! the history from their web listeners, as machines do; they accept its old certificate by its recorded key.
//!
//! **Invariant:** the anchors never go back to an earlier history, not even while old entries are applied.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_cluster::Cluster;
use selvedge_domain::Asker;
use selvedge_domain::rows::{Broker, BrokerRole, Ca};
use selvedge_proto::cause::describe;
use selvedge_proto::https;
use selvedge_proto::identity::{Anchors, Authorities};
use tokio::time::{sleep, timeout};

use super::Error;
use crate::issuer::{self, Issuer, Seal};
use crate::secrets::SealingKey;

/// Longest time until a change that leaves the revision alone is noticed, such as keys sealed for this broker.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a failure, and between fetches while there is no lease.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the members' keys are read again, which scans all certificates.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(60);
/// Code of an issuer whose keys cannot be used.
const UNUSABLE: &str = "SE0409";

/// Follows the cluster's authorities for one broker.
pub(super) struct Follower {
    pub cluster: Cluster,
    pub anchors: Arc<Anchors>,
    pub issuer: Option<Arc<Issuer>>,
    pub node_dir: PathBuf,
    pub seal: Seal,
    /// Locked while the anchors are changed.
    pub applied: Mutex<Applied>,
}

/// What the follower has put into force.
#[derive(Default)]
pub(super) struct Applied {
    /// The row, once its contents are also on disk.
    ca: Option<Ca>,
    members_read: Option<Instant>,
}

impl Follower {
    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.follow_log(), self.propose_upkeep(), self.fetch_when_cut_off());
    }

    /// Puts the applied state's authorities into force. Returns false after a failure, which it logs.
    pub async fn catch_up(self: &Arc<Self>) -> bool {
        let this = self.clone();
        let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.apply()).await else { return true };
        tracing::error!(code = UNUSABLE, error = describe(&error), "cannot store the cluster's CA; retrying");
        false
    }

    async fn follow_log(self: &Arc<Self>) {
        let mut states = self.cluster.subscribe();
        loop {
            let revision = self.cluster.state().ca_revision();
            let wait = if self.catch_up().await { CHECK_INTERVAL } else { RETRY_INTERVAL };
            let changed = async { states.wait_for(|state| state.ca_revision() != revision).await.is_ok() };
            if matches!(timeout(wait, changed).await, Ok(false)) {
                return;
            }
        }
    }

    fn apply(&self) -> Result<(), Error> {
        let mut applied = self.applied.lock();
        let ca = self.cluster.state().ca();
        let has_rotated = ca.as_ref().is_some_and(|ca| ca.newest_serial > 0) || self.anchors.newest_serial() > 0;
        let is_changed = ca != applied.ca;
        if has_rotated && (is_changed || applied.members_read.is_none_or(|at| at.elapsed() > MEMBERS_INTERVAL)) {
            // Before an authority is dropped, or the members' connections would end with it.
            self.accept_members();
            applied.members_read = Some(Instant::now());
        }
        let Some(ca) = ca else { return Ok(()) };
        let key = self.key_to_unopened_share(&ca);
        if !is_changed && key.is_none() {
            return Ok(());
        }
        applied.ca = None;
        let followed = self.issuer.as_ref().map(|issuer| issuer.follow(&ca, key.as_ref()));
        // Trust changes even if the issuer has failed.
        set_unless_older(&self.anchors, &issuer::history(&ca)?)?;
        self.save()?;
        followed.transpose()?;
        applied.ca = Some(ca);
        Ok(())
    }

    /// This broker's sealing key, if CA keys that it lacks are sealed for it. A replaced key may reach the disk after
    /// the share has reached the log.
    fn key_to_unopened_share(&self, ca: &Ca) -> Option<SealingKey> {
        let issuer = self.issuer.as_ref()?;
        let share =
            ca.trusted().filter(|row| !issuer.holds(row.serial)).find_map(|row| row.share(self.cluster.node()))?;
        // A broker reports an unusable sealing key when it starts, and in `doctor`.
        SealingKey::load(&self.node_dir, &self.seal).ok()?.filter(|key| key.public() == share.sealing_key)
    }

    fn accept_members(&self) {
        let keys = self.cluster.state().broker_keys().into_iter();
        let keys = keys.filter_map(|(node, key)| Some((node.to_string(), <[u8; 32]>::try_from(key).ok()?)));
        self.anchors.accept_retired_brokers(keys.collect());
    }

    fn save(&self) -> Result<(), Error> {
        super::home::save_authorities(&self.anchors, &self.node_dir)
    }

    async fn propose_upkeep(&self) {
        let Some(issuer) = &self.issuer else { return };
        loop {
            if let Err(error) = self.upkeep(issuer).await {
                tracing::debug!(error = describe(&*error), "the CA is not yet published to every issuer; retrying");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Proposes what the log lacks, if this broker is an issuer with an up-to-date state.
    async fn upkeep(&self, issuer: &Issuer) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let state = self.cluster.state();
        let is_issuer = state.broker(self.cluster.node()).is_some_and(|own| own.has(BrokerRole::Issuer));
        let body = if is_issuer && self.cluster.lease().open() { issuer.upkeep(&state)? } else { None };
        if let Some(body) = body {
            self.cluster.propose(Asker::BROKER, body, None).await?;
        }
        Ok(())
    }

    async fn fetch_when_cut_off(self: &Arc<Self>) {
        loop {
            sleep(RETRY_INTERVAL).await;
            if self.cluster.lease().open() {
                continue;
            }
            let is_other = |row: &Broker| !row.removed && row.node != self.cluster.node() && row.has(BrokerRole::Web);
            let others: Vec<Broker> = self.cluster.state().rows::<Broker>().filter(is_other).collect();
            futures::future::join_all(others.into_iter().map(|broker| self.fetch(broker))).await;
        }
    }

    async fn fetch(self: &Arc<Self>, broker: Broker) {
        let Ok(Ok(Some(history))) = timeout(RETRY_INTERVAL, https::authorities(&broker.web)).await else { return };
        let this = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.learn(&history)).await {
            tracing::warn!(broker = broker.name, error = describe(&error), "cannot accept another broker's CA");
        }
    }

    fn learn(&self, history: &Authorities) -> Result<(), Error> {
        let _changing = self.applied.lock();
        if Anchors::clone(&self.anchors).update(history)?.is_changed {
            self.accept_members();
            self.anchors.update(history)?;
            tracing::info!("learned of a change of the CA from another broker");
            self.save()?;
        }
        Ok(())
    }
}

/// Takes over a history from a trusted source, unless the anchors have a later one.
pub(super) fn set_unless_older(anchors: &Anchors, history: &Authorities) -> Result<(), Error> {
    if anchors.authorities().is_none_or(|held| held.order() <= history.order()) {
        anchors.set(history)?;
    }
    Ok(())
}
