//! Launches a deployment of real processes, for the demo, `selvedge chaos`, the tests and the benchmarks. They choose
//! the machines, addresses and policies.
//!
//! It uses only documented commands and depends on none of the product's crates, so it also launches released builds.

mod broker;
mod cli;
mod cpu_cap;
mod enrol;
mod process;
mod usage;
mod wait;

pub use broker::{BrokerConfig, is_ready};
pub use cli::{Cli, Ran};
pub use cpu_cap::CpuCap;
pub use process::Process;
pub use usage::{cpu_seconds, metric_sum};
pub use wait::retry;
