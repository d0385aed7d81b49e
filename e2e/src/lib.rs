//! The harness for tests and benchmarks that run real processes.
//!
//! A [`Deployment`] is brokers, connectors and clients on loopback. [`network`] runs a test again in a network of its
//! own, where [`sites`] and [`hosts`] add gateways and agents; [`machines`] simulates separate machines. Everything
//! panics if it fails, and ends its processes when it is dropped.
//!
//! The harness uses the product only as users do. It depends on none of its crates, so a change in them does not
//! recompile it.

pub mod alerts;
mod binary;
mod deployment;
pub mod hosts;
mod http;
mod kafka;
pub mod links;
pub mod machines;
pub mod network;
pub mod phone;
mod ports;
mod process;
mod runtime;
pub mod shop;
pub mod sites;
mod tools;
mod wait;

pub use binary::{binary, without_settings};
pub use deployment::{Broker, BrowserScript, Deployment};
pub use http::{assert_closed, http_get, request, scim_group, scim_user};
pub use kafka::Kafka;
pub use ports::{free_ports, use_own_loopback};
pub use process::{Process, print_log_tail, said, text};
pub use rustix::process::Signal;
pub use selvedge_launcher::{CpuCap, cpu_seconds, metric_sum};
pub use tools::{fake_clock, install_tool, is_long, released_build, tool};
pub use wait::{DEADLINE, wait, wait_for};
