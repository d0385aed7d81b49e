//! Commands about devices, workloads, connectors, gateways, portals and agents.

pub(super) mod agent;
pub(super) mod availability;
pub(super) mod delete;
#[cfg(test)]
mod delete_tests;
pub(crate) mod device_approval;
pub(super) mod enrol;
#[cfg(test)]
mod enrol_tests;
pub(super) mod ephemeral;
pub(super) mod join_rule;
#[cfg(test)]
mod join_tests;
pub(super) mod offline;
pub(super) mod phone;
#[cfg(test)]
mod phone_tests;
pub(super) mod posture;
#[cfg(test)]
mod posture_tests;
pub(crate) mod readmission;
pub(super) mod retire;
pub(super) mod session;
pub(super) mod sighting;
pub(super) mod site;
pub(super) mod update;
