//! Commands for devices, workloads, connectors, gateways, portals and agents.

pub mod agent;
pub mod connector;
pub mod device;
pub mod gateway;
pub mod join_rule;
pub mod kubernetes;
pub mod machine;
pub mod phone;
pub mod portal;
pub(super) mod readmit;
pub(super) mod report;
pub mod revoke;
pub(super) mod service;
pub mod session;
pub mod update;
pub mod workload;
