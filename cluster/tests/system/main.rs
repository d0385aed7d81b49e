//! The cluster over real storage and real connections, in real time. Tests that mount disks need root.

mod brokers;
#[path = "../common/mod.rs"]
mod common;
mod crash;
mod disk;
mod faults;
mod joining;
mod kill;
mod links;
mod peer_port;
mod persistence;
mod process;
mod restore;
mod snapshot;
mod store_suite;
mod threads;
mod time;
mod versions;
