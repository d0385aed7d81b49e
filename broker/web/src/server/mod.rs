//! HTTPS server: connections and their limits, the route table, request bodies and problems. Does not know what routes
//! do.

pub(crate) mod acme;
pub(super) mod certificate;
mod drain;
mod eviction;
pub(crate) mod front;
pub(super) mod input;
pub(super) mod limit;
pub(super) mod listener;
pub(super) mod metrics;
mod no_quorum;
pub(super) mod problem;
pub(super) mod rejection;
pub(super) mod router;
mod tunnel;
