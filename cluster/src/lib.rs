//! Consensus: the replicated log of results, read and written through any broker; membership; freshness leases.
//!
//! **Invariant:** a command is reported as done only once it is durable on a quorum; the reply also waits, for a
//! limited time, until this broker has applied it.
//! **Invariant:** only this crate names the consensus library, and none of that library's layouts reaches disk or wire.
//! **Invariant:** a call between brokers comes from the node that its certificate names, in the same cluster and epoch.
//! **Invariant:** only the leader decides (`writes`). Every broker, the leader too, only applies its results (`raft::machine`).
//! **Invariant:** a command that panics or changes too much is refused. So is one that exceeds the CPU budget in its trial,
//! unless it only takes access away or finalises an upgrade, because those cannot be split (`writes::rules`).
//! **Invariant:** leases, like votes and heartbeats, share no connection with entries or snapshots (`peers::dial`).
//! **Invariant:** what a restore cannot replay still counts as evidence of revocations (`restore::replay`).
//!
//! This crate does not know what sessions are or what commands mean; `selvedge_domain` does.
#![warn(missing_docs)]

pub mod at_rest;
mod blocking;
mod cluster;
mod config;
mod conversion;
mod core;
mod error;
mod health;
mod housekeeping;
mod journal;
mod lease;
mod membership;
pub mod metrics;
mod peers;
pub mod planted;
mod published;
mod raft;
pub mod restore;
mod time;
mod writes;

pub use blocking::Blocking;
pub use cluster::Cluster;
pub use config::{LogLimits, Options, Preset};
pub use conversion::NOT_BY_UPDATE;
pub use error::{Error, Fatal, ProposeError};
pub use health::disks::DISK_STALL_LIMIT_DEFAULT;
pub use health::status::{Member, Status};
pub use health::trouble::{Cause, Trouble};
pub use journal::events::{FRAME_BYTES_MAX, Frame, WATCH_QUEUE_FRAMES};
pub use journal::history::Records as HistoryRecords;
pub use lease::Lease;
pub use lease::enforce::{Confirmation, Enforced, Enforcer, How, NothingToEnforce, Receipt};
pub use lease::read::{Mode, Read};
pub use membership::MEMBERS_MAX;
pub use membership::autopilot::AutopilotChange;
pub use peers::dial::{DialOverride, PeerChannel, Stamp, broker_id, node_of, transfer_time};
pub use peers::listen::{Caller, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
pub use peers::transport::{Handshake, Link, Listener, Steps, Stream, Tls, Transport};
pub use published::HashesAt;
pub use raft::network::RAFT_MESSAGE_BYTES_MAX;
pub use raft::snapshot::{SnapshotHead, save_at_rest};
pub use restore::piece;
pub use time::clock::{Clock, ShiftedClock, SystemClock};
pub use time::skew::Skew;
pub use writes::leader::{DECIDE_TIMEOUT, ENTRIES_IN_FLIGHT_MAX};
pub use writes::propose::{Done, PROPOSAL_TIMEOUT};
pub use writes::rules::{OwnRules, Rules};

/// The stores behind the consensus library's traits, for that library's own test suite.
#[doc(hidden)]
pub mod store {
    pub use crate::raft::log_store::LogStore;
    pub use crate::raft::machine::Machine;
    pub use crate::raft::types::TypeConfig;

    use std::path::PathBuf;
    use std::sync::Arc;

    use selvedge_storage::engine::Engine;
    use selvedge_storage::log::Log;
    use selvedge_storage::state::StateStore;

    /// Opens both stores on the given engines.
    pub async fn open(
        log: Arc<dyn Engine>,
        state: Arc<dyn Engine>,
        snapshot_dir: PathBuf,
    ) -> std::io::Result<(LogStore, Machine)> {
        let log = Log::open(log).map_err(std::io::Error::other)?;
        let store = StateStore::open(state).map_err(std::io::Error::other)?;
        let (published, _) = crate::published::Published::new(crate::SystemClock::shared());
        let machine = Machine::open(
            Arc::new(store),
            snapshot_dir,
            published,
            crate::Blocking::Threads,
            tokio::sync::watch::Sender::new(None),
            Arc::default(),
        )
        .await?;
        Ok((LogStore::new(log, crate::Blocking::Threads, Arc::default()), machine))
    }
}
