//! The consensus library's types, as used here.

use std::{fmt, io};

use bytes::Bytes;
use openraft::EmptyNode;
use prost::Message as _;
use selvedge_domain::entry::{self, Effect};
use selvedge_proto::peer as wire;

use crate::raft::convert::invalid;

/// Largest payload of an entry.
pub(crate) const BATCH_BYTES_MAX: usize = entry::UNSPLIT_BYTES_MAX + 32;

/// The payload of an entry: an encoded `peer.v1.Batch`. Decoded when it is applied.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Batch(pub Bytes);

/// What a payload holds.
pub(crate) enum Content {
    /// What the leader decided: see [`entry`].
    Results(Bytes),
    /// Commands, as releases up to 0.5.0 stored them.
    Commands(Vec<Bytes>),
}

impl Batch {
    /// Results take the place of a single command, so that 0.5.0 stops at them. It would skip a new field.
    pub(crate) fn of(time_ms: u64, results: Vec<u8>) -> Self {
        Self(wire::Batch { time_ms, parts: vec![results.into()] }.encode_to_vec().into())
    }

    /// Returns the cluster time and the content.
    pub(crate) fn open(self) -> io::Result<(u64, Content)> {
        let wire::Batch { time_ms, parts } =
            wire::Batch::decode(self.0).map_err(|_| invalid("the entry is not a batch"))?;
        Ok(match &parts[..] {
            [results] if results.first() >= Some(&entry::FORMAT) => (time_ms, Content::Results(results.clone())),
            _ => (time_ms, Content::Commands(parts)),
        })
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[allow(deprecated, reason = "the macro names the runtime through its deprecated path")]
mod config {
    use super::{Batch, Effect, EmptyNode, Runtime};

    openraft::declare_raft_types!(
        /// Raft's type configuration.
        pub TypeConfig:
            D = Batch,
            R = Effect,
            NodeId = u64,
            Node = EmptyNode,
            AsyncRuntime = Runtime,
    );
}
pub use config::TypeConfig;

/// Raft's runtime: tokio's, with randomness derived from a seed. Each task takes its seed from the task that spawned
/// it, so Raft must be created within [`seeded`].
#[allow(deprecated, reason = "any other name for it needs a further dependency")]
pub type Runtime = openraft::rt::deterministic_rng::DeterministicRng<openraft::impls::TokioRuntime>;

/// Runs `making`, which creates Raft, with a seed for its randomness.
pub(crate) async fn seeded<F: Future>(seed: u64, making: F) -> F::Output {
    Runtime::scope(seed, making).await
}

/// Raft with this crate's state machine.
pub type Raft = openraft::Raft<TypeConfig, crate::raft::machine::Machine>;
/// Leader ID: term and node.
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
/// Log ID.
pub type LogId = openraft::LogId<LeaderId>;
/// Vote.
pub type Vote = openraft::Vote<LeaderId>;
/// Membership.
pub type Membership = openraft::Membership<u64, EmptyNode>;
/// Membership with the ID of its entry.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
/// Metadata of a snapshot.
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
/// Snapshot.
pub type Snapshot = openraft::Snapshot<LeaderId, Membership, crate::raft::snapshot::SnapshotData>;
/// Payload of an entry.
pub type Payload = openraft::EntryPayload<Batch, Membership>;
/// Entry.
pub type Entry = openraft::Entry<LeaderId, Payload>;
