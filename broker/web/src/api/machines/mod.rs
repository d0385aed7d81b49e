//! Routes for devices, workloads, connectors, gateways, portals, agents and their sessions.

pub(super) mod agents;
pub(super) mod deleting;
pub(super) mod devices;
pub(super) mod ends;
pub(super) mod gateways;
pub(super) mod join_rules;
pub(super) mod phones;
pub(super) mod portals;
pub(super) mod posture;
pub(super) mod readmissions;
pub(super) mod sessions;
pub(super) mod updates;
