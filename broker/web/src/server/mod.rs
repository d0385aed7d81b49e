//! HTTPS server: connections and their limits, and the route table. Does not know what routes do.

mod drain;
mod eviction;
pub(super) mod listener;
pub(super) mod metrics;
mod no_quorum;
mod old_builds;
pub(super) mod router;
pub(super) mod stale;
mod tunnel;
