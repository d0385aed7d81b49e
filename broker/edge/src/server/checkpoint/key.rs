//! The key with which this broker signs checkpoints. It never leaves the machine; the log has its public half.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use prost::Message as _;
use selvedge_domain::command::PutCheckpointKey;
use selvedge_domain::{Body, State};
use selvedge_proto::control::{Checkpoint, SignedCheckpoint};
use selvedge_proto::{private_file, state_file};

use crate::{Edge, Ground};

const FILE_NAME: &str = "checkpoint.key";
const SEED_BYTES: usize = 32;
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
const SIGN_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Key(Ed25519KeyPair);

impl Key {
    /// Loads the key in a directory. Creates one if it is missing or truncated.
    pub(crate) fn load_or_create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE_NAME);
        let parse = |bytes: &[u8]| if bytes.len() == SEED_BYTES { Ok(bytes.to_vec()) } else { Err("wrong length") };
        let seed = match state_file::read(&path, state_file::REBUILT, parse) {
            Ok(Some(seed)) => seed,
            Err(error @ state_file::Error::Unreadable { .. }) => return Err(io::Error::other(error)),
            missing_or_damaged => {
                state_file::or_report(missing_or_damaged);
                let mut seed = vec![0; SEED_BYTES];
                aws_lc_rs::rand::fill(&mut seed).map_err(io::Error::other)?;
                private_file::replace(&path, &seed)?;
                seed
            }
        };
        Ed25519KeyPair::from_seed_unchecked(&seed).map(Self).map_err(io::Error::other)
    }

    /// The command that publishes the key.
    pub(crate) fn publication(&self) -> Body {
        Body::PutCheckpointKey(PutCheckpointKey { public_key: self.0.public_key().as_ref().to_vec() })
    }

    /// Signs an applied state if a majority of the voters has the same history.
    pub(crate) async fn sign_confirmed(&self, ground: &dyn Ground, state: Arc<State>) -> Option<SignedCheckpoint> {
        let signed = self.sign(&state, ground.node())?;
        // Whoever holds an old state has to free everything that has changed since.
        drop(state);
        ground.confirm_history().await.then_some(signed)
    }

    /// Signs the history of an applied, and therefore committed, state. `None` until the key is published.
    pub(crate) fn sign(&self, state: &State, node: u64) -> Option<SignedCheckpoint> {
        if !self.is_published(state, node) {
            return None;
        }
        let position = state.position();
        let journal_hash = state.meta().journal_hash;
        let checkpoint = Checkpoint { node, epoch: position.epoch, seq: position.seq, journal_hash }.encode_to_vec();
        let signature = self.0.sign(&checkpoint).as_ref().to_vec();
        Some(SignedCheckpoint { checkpoint, signature })
    }

    fn is_published(&self, state: &State, node: u64) -> bool {
        let public_key: &[u8] = self.0.public_key().as_ref();
        state.broker(node).is_some_and(|broker| broker.checkpoint_key == public_key)
    }
}

/// Decodes a checkpoint, if a broker that is a member in this state has signed it.
pub(super) fn verify(state: &State, signed: &SignedCheckpoint) -> Option<Checkpoint> {
    let checkpoint = Checkpoint::decode(&*signed.checkpoint).ok()?;
    let public_key = state.broker(checkpoint.node).filter(|broker| !broker.checkpoint_key.is_empty())?.checkpoint_key;
    UnparsedPublicKey::new(&ED25519, public_key).verify(&signed.checkpoint, &signed.signature).ok()?;
    Some(checkpoint)
}

impl Edge {
    /// Loads or creates the checkpoint key in `dir`, publishes it, and signs with it.
    ///
    /// **Errors** if there is no key, so that a rollback may go undetected.
    pub async fn enable_checkpoints(self: Arc<Self>, dir: PathBuf) -> io::Result<()> {
        let key = tokio::task::spawn_blocking(move || Key::load_or_create(&dir)).await??;
        self.sign_checkpoints(&key).await;
        Ok(())
    }

    async fn sign_checkpoints(&self, key: &Key) {
        let mut states = self.ground.subscribe();
        let mut signed_upto = None;
        loop {
            // An emergency rotation withdraws the published key.
            self.publish_checkpoint_key(key).await;
            let is_due = |state: &Arc<State>| signed_upto != Some(state.position());
            let Ok(state) = states.wait_for(is_due).await.map(|state| Arc::clone(&state)) else { return };
            let position = state.position();
            if let Some(signed) = key.sign_confirmed(&*self.ground, state).await {
                signed_upto = Some(position);
                self.checkpoint.send_replace(Some((position, signed)));
            }
            tokio::time::sleep(SIGN_INTERVAL).await;
        }
    }

    async fn publish_checkpoint_key(&self, key: &Key) {
        let ground = &self.ground;
        while !key.is_published(&ground.state(), ground.node()) {
            if ground.state().broker(ground.node()).is_some()
                && ground.lease_open()
                && let Err(error) = ground.propose(key.publication()).await
            {
                tracing::debug!(%error, "cannot publish the checkpoint key; retrying");
            }
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }
}
