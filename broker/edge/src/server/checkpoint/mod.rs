//! Checkpoints: signed hashes of the committed history. Ends keep the newest and show it, which exposes a rollback.
//!
//! **Invariant:** a checkpoint proves a rollback only if it is of this epoch, a current member signed it, and after a
//! linearizable read it is ahead of the log or differs at a retained position.
//! **Invariant:** only a broker whose history a majority confirms signs a checkpoint or reports a rollback, so a diverged
//! broker can do neither. This trusts brokers not to lie.
//!
//! Each broker signs with a key of its own, not with the CA's, which removed issuers and old backups still have. So it
//! does not matter who shows a checkpoint.

mod feed;
mod key;

use prost::Message as _;
use selvedge_broker_audit::AdminChange;
use selvedge_domain::command::ReportRollback;
use selvedge_domain::rolled_back::{CAUSE, CURE};
use selvedge_domain::{Body, Id, State};
use selvedge_proto::control::{Checkpoint, SignedCheckpoint};

use super::stream::Attached;
use crate::caller::standing::Unfit;
use crate::{Edge, Ground};

pub(crate) use feed::Feed;
#[cfg(test)]
pub(crate) use key::Key;

/// The last checkpoint that this broker has signed, and its position.
pub(crate) type Newest = Option<(Id, SignedCheckpoint)>;

/// Why a stream is closed if this broker lacks a checkpoint's history and cannot prove that the cluster does too.
pub(super) const BEHIND: &str = "behind";

/// Checks the checkpoint that an end has shown, and commits a rollback that it proves.
///
/// **Errors**: why the end must not be served.
pub(super) async fn examine(edge: &Edge, from: &Attached, shown: &[u8]) -> Result<(), &'static str> {
    examine_from(edge, from.peer.id.to_string(), from.source.to_string(), shown).await
}

impl Edge {
    /// Like a control stream, commits a rollback that a checkpoint proves. Anybody may have sent it.
    pub async fn examine_checkpoint(&self, source: std::net::SocketAddr, shown: &[u8]) {
        // The sender tries again for as long as it reaches no broker.
        let _ = examine_from(self, "anonymous".to_owned(), source.to_string(), shown).await;
    }
}

async fn examine_from(edge: &Edge, actor: String, source: String, shown: &[u8]) -> Result<(), &'static str> {
    let Some(lost) = find_lost(&*edge.ground, shown).await? else { return Ok(()) };
    match edge.ground.propose(Body::ReportRollback(ReportRollback { signer: lost.node })).await {
        Ok(()) => {
            let target = format!("checkpoint/{}-{}", lost.epoch, lost.seq);
            tracing::error!(shown_by = actor, source, seq = lost.seq, "{}: {}", CAUSE, CURE);
            let change = AdminChange {
                actor,
                action: "cluster.rolled_back".to_owned(),
                target,
                outcome: "done".to_owned(),
                source,
                ..AdminChange::default()
            };
            edge.audit.note_change(change).await;
        }
        // Another end was first.
        Err(_) if edge.ground.state().rolled_back_ms().is_some() => {}
        Err(error) => tracing::warn!(%error, "cannot commit a detected rollback; retrying when the machine reconnects"),
    }
    Err(Unfit::RolledBack.as_str())
}

/// Returns the checkpoint if it proves that the cluster has lost history.
pub(crate) async fn find_lost(ground: &dyn Ground, shown: &[u8]) -> Result<Option<Checkpoint>, &'static str> {
    let Some(signed) = SignedCheckpoint::decode(shown).ok().filter(|_| !shown.is_empty()) else { return Ok(None) };
    if missing_from(ground, &ground.state(), &signed).await.is_none() {
        return Ok(None);
    }
    // This broker may only be lagging.
    let current = ground.current_state().await.ok_or(BEHIND)?;
    let Some(lost) = missing_from(ground, &current, &signed).await else { return Ok(None) };
    if !ground.confirm_history().await {
        return Err(BEHIND);
    }
    Ok(Some(lost))
}

/// Returns the checkpoint if it is authentic, and certainly not part of a state's history.
async fn missing_from(ground: &dyn Ground, state: &State, signed: &SignedCheckpoint) -> Option<Checkpoint> {
    let position = state.position();
    let checkpoint = key::verify(state, signed).filter(|checkpoint| checkpoint.epoch == position.epoch)?;
    let hash = match checkpoint.seq.cmp(&position.seq) {
        std::cmp::Ordering::Greater => return Some(checkpoint),
        std::cmp::Ordering::Equal => state.meta().journal_hash,
        std::cmp::Ordering::Less => ground.journal_hash(checkpoint.seq).await?,
    };
    let differs =
        hash != checkpoint.journal_hash && !state.was_decided_again(Id::new(checkpoint.epoch, checkpoint.seq));
    differs.then_some(checkpoint)
}
