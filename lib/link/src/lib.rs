//! What everything that dials out shares: enrolment, the identity on disk, control streams to the best brokers, and hops.
//!
//! **Invariant:** private keys are generated here and never leave this machine.
//!
//! This crate does not know what the streams are used for: that is up to connector, client and agent.

pub mod allow;
pub mod authorities;
pub mod block_list;
mod checkpoint;
pub mod clock;
pub mod contact;
pub mod copy;
pub mod dial;
pub mod dns;
pub mod doctor;
pub mod end;
pub mod enrol;
pub mod flush;
pub mod hop_by_hop;
pub mod hop_socket;
pub mod join;
mod lineage;
pub mod login;
pub mod metrics;
pub mod os;
pub mod places;
mod pulse;
mod rejection;
mod remembered;
pub mod resume;
pub mod retire;
mod roaming;
pub mod selection;
pub mod service;
pub mod spare;
pub mod state;
pub mod stream;
pub mod streams;
#[doc(hidden)]
pub mod testing;
pub mod trace;
mod trust;
pub mod udp;
pub mod updates;
pub mod ways;
pub mod worker;

pub use selvedge_proto::seldom;
