//! The way of a command: its trial, its proposal, and the leader that decides it.

mod head;
pub(crate) mod leader;
pub(crate) mod own_entries;
pub(crate) mod propose;
pub(crate) mod propose_stream;
pub(crate) mod queue;
pub(crate) mod rules;
pub(crate) mod trial;
pub(crate) mod version;
