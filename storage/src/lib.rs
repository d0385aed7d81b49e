//! Durable storage: the Raft log, the replicated state with its event journal and snapshots, and the audit journal.
//!
//! **Invariant:** data reported as durable survives a power loss; damaged data is refused with an error that names it,
//! never silently repaired.
//! **Invariant:** only this crate names RocksDB (`engine`).
//!
//! Log and state are implemented once, on top of a small [`engine::Engine`]; the engines are RocksDB, segment files and
//! a fault-injecting in-memory engine. This crate does not know the consensus library, nor the contents of rows, events
//! or audit records.
#![warn(missing_docs)]

pub mod audit;
pub mod dir;
pub mod engine;
mod error;
pub mod inspect;
pub mod log;
pub mod metrics;
mod removal;
pub mod room;
pub mod state;
pub mod sync_times;

pub use dir::DataDir;
pub use error::Error;
