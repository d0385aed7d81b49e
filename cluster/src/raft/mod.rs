//! The consensus library's side: its types, its log, its state machine, its snapshots and its calls.

pub(crate) mod convert;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod service;
pub(crate) mod snapshot;
pub(crate) mod types;
