//! The cluster on one thread in virtual time, with its network and storage engines in memory.

mod autopilot;
mod brokers;
#[path = "../common/mod.rs"]
mod common;
mod deciding;
mod freshness;
mod membership;
#[path = "../../../chaos/simulation/src/monotonic.rs"]
mod monotonic;
mod network;
mod proposals;
mod slow;
mod watching;
