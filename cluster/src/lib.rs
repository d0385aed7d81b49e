//! Consensus: the replicated log of commands, read and written through any broker; membership; freshness leases.
//!
//! **Invariant:** a command is reported as done only once it is durable on a quorum; the reply also waits, for a
//! limited time, until this broker has applied it.
//! **Invariant:** only this crate names the consensus library, and none of that library's layouts reaches disk or wire.
//! **Invariant:** a call between brokers comes from the node that its certificate names, in the same cluster and epoch.
//! **Invariant:** a command that panics in its trial is not proposed. Nor is one that exceeds the CPU budget, unless
//! it only takes access away or finalises an upgrade, because those cannot be split (`trial`). Only recovery leaves a
//! committed command out (`restore::left_out`).
//! **Invariant:** leases, like votes and heartbeats, share no connection with entries or snapshots (`dial`).
//! **Invariant:** what a restore cannot replay still counts as evidence of revocations (`restore::replay`).
//!
//! This crate does not know what sessions are or what commands mean; `selvedge_domain` does.
#![warn(missing_docs)]

mod acquaintance;
pub mod at_rest;
mod autopilot;
mod blocking;
mod clock;
mod cluster;
mod commands;
mod config;
mod convert;
mod core;
mod detour;
mod dial;
mod disks;
mod enforce;
mod error;
mod events;
mod history;
mod housekeeping;
mod journal;
mod leader;
mod leap;
mod lease;
mod links;
mod listen;
mod log_store;
mod machine;
mod members;
mod membership;
pub mod metrics;
mod network;
pub mod piece;
pub mod planted;
mod propose;
mod propose_stream;
mod published;
mod raft_types;
mod reach;
mod read;
mod reports;
pub mod restore;
mod service;
mod skew;
mod snapshot;
mod status;
mod transport;
mod trial;
mod trouble;
mod trusted;
mod tunnel;
mod version;
mod watchdog;
mod watched;

pub use autopilot::AutopilotChange;
pub use blocking::Blocking;
pub use clock::{Clock, ShiftedClock, SystemClock};
pub use cluster::Cluster;
pub use config::{LogLimits, Options, Preset};
pub use dial::{DialOverride, PeerChannel, Stamp, broker_id, node_of, transfer_time};
pub use disks::DISK_STALL_LIMIT_DEFAULT;
pub use enforce::{Confirmation, Enforced, Enforcer, How, NothingToEnforce, Receipt};
pub use error::{Error, Fatal, ProposeError};
pub use events::{FRAME_BYTES_MAX, Frame, WATCH_QUEUE_FRAMES};
pub use history::Records as HistoryRecords;
pub use leader::ENTRIES_IN_FLIGHT_MAX;
pub use lease::Lease;
pub use listen::{Caller, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
pub use membership::MEMBERS_MAX;
pub use network::MESSAGE_BYTES_MAX;
pub use propose::{Done, PROPOSAL_TIMEOUT};
pub use published::HashesAt;
pub use read::{Mode, Read};
pub use skew::Skew;
pub use snapshot::{SnapshotHead, save_at_rest};
pub use status::{Member, Status};
pub use transport::{Handshake, Link, Listener, Steps, Stream, Tls, Transport};
pub use trouble::{Cause, Trouble};

/// The stores behind the consensus library's traits, for that library's own test suite.
#[doc(hidden)]
pub mod store {
    pub use crate::log_store::LogStore;
    pub use crate::machine::Machine;
    pub use crate::raft_types::TypeConfig;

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
        )
        .await?;
        Ok((LogStore::new(log, crate::Blocking::Threads), machine))
    }
}
