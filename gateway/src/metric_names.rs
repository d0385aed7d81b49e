//! Names of the gateway's metrics.

use selvedge_link::metrics::Limits;

/// Counter: connections and UDP sessions of workloads, by `outcome`.
pub(crate) const GATEWAY_CONNECTIONS: &str = "selvedge_gateway_connections_total";
/// What workloads have open at a gateway, and what it has refused.
pub(crate) const GATEWAY_LIMITS: Limits =
    Limits { open: "selvedge_gateway_open", limited: "selvedge_gateway_limited_total" };
/// Counter: runs of `take_over`, by `outcome`.
pub(crate) const GATEWAY_TAKE_OVERS: &str = "selvedge_gateway_take_overs_total";
