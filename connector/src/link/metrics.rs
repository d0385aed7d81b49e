//! Names of this crate's metrics.

/// Gauge: attached control streams.
pub(crate) const CONTROL_STREAMS: &str = "selvedge_end_control_streams";
/// Gauge: open sessions at this end.
pub(crate) const SESSIONS: &str = "selvedge_end_sessions";
/// Counter: sessions that ended or could not be opened, by `code`.
pub(crate) const SESSIONS_ENDED: &str = "selvedge_end_sessions_ended_total";
/// Counter: application bytes, by `direction` (`up` is towards the application).
pub(crate) const BYTES: &str = "selvedge_end_bytes_total";
/// Gauge: hops parked at brokers.
pub(crate) const PARKED_HOPS: &str = "selvedge_connector_parked_hops";
/// Counter: local connections refused by a front end, by `reason`.
pub(crate) const FRONT_REFUSED: &str = "selvedge_client_front_refused_total";
/// Counter: connections and UDP sessions of workloads, by `outcome`.
pub(crate) const GATEWAY_CONNECTIONS: &str = "selvedge_gateway_connections_total";
/// Gauge: what workloads have open at a gateway, by `what`.
pub(crate) const GATEWAY_OPEN: &str = "selvedge_gateway_open";
/// Counter: what a gateway has refused because of a limit, by `what`.
pub(crate) const GATEWAY_LIMITED: &str = "selvedge_gateway_limited_total";
/// Counter: runs of `take_over`, by `outcome`.
pub(crate) const GATEWAY_TAKE_OVERS: &str = "selvedge_gateway_take_overs_total";
