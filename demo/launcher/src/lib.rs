//! Launches a deployment of real processes, for the demo, `selvedge chaos`, the tests and the benchmarks. They choose
//! the machines, addresses and policies.
//!
//! It uses only documented commands and depends on none of the product's crates, so it also launches released builds.

mod broker;
mod cli;
mod enrol;
mod process;
mod wait;

pub use broker::{BrokerConfig, is_ready};
pub use cli::{Cli, Ran};
pub use process::Process;
pub use wait::retry;
