//! The replicated state and every decision made on it, without any I/O.
//!
//! IDs, commands, events, the state with `decide` and `evolve`, policy evaluation and path selection. Everything here
//! is pure: time and seeds are arguments, and there are no sockets, clocks or randomness, so every broker that applies
//! the same log holds the same state, byte for byte.
#![warn(missing_docs)]
#![deny(clippy::iter_over_hash_type)]

pub mod affected;
pub mod agent;
pub mod audit;
pub mod ca;
pub mod command;
pub mod credential;
pub mod decide;
pub mod dependents;
pub mod device;
pub mod document;
pub mod end_date;
pub mod enrolled;
pub mod event;
pub mod evidence;
mod feature;
pub mod history;
pub mod id;
pub mod join;
pub mod limits;
pub mod logo;
pub mod mistakes;
pub mod offline;
pub mod path;
pub mod permission;
pub mod phone;
pub mod placement;
pub mod policy;
pub mod posture;
pub mod prune;
pub mod residency;
pub mod rolled_back;
pub mod rows;
pub mod scope;
pub mod segment;
pub mod site;
pub mod spec;
pub mod state;
#[doc(hidden)]
pub mod testing;
pub mod theft;
pub mod update;
pub mod usage;
pub mod words;

pub use command::{Actor, ActorKind, Body, Command, Dedupe, Outcome, Rejected, RejectedCode};
pub use credential::{Asker, Credential};
pub use event::{Envelope, Event};
pub use feature::Feature;
pub use id::Id;
pub use permission::Permission;
pub use selvedge_types::denial;
pub use selvedge_types::{log_filter, name, printable, sha256};
pub use state::{Changes, JournalRow, RowChange, State};
