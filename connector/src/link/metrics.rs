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
/// What workloads have open at a gateway, and what it has refused.
pub(crate) const GATEWAY_LIMITS: Limits =
    Limits { open: "selvedge_gateway_open", limited: "selvedge_gateway_limited_total" };
/// Counter: runs of `take_over`, by `outcome`.
pub(crate) const GATEWAY_TAKE_OVERS: &str = "selvedge_gateway_take_overs_total";
/// What browsers have open at a portal, and what it has refused.
pub(crate) const PORTAL_LIMITS: Limits =
    Limits { open: "selvedge_portal_open", limited: "selvedge_portal_limited_total" };
/// Counter: requests of browsers, by `outcome`.
pub(crate) const PORTAL_REQUESTS: &str = "selvedge_portal_requests_total";
/// Counter: orders of certificates, by `outcome`.
pub(crate) const PORTAL_ORDERS: &str = "selvedge_portal_acme_orders_total";
/// Gauge: host names of a portal that have no valid certificate.
pub(crate) const PORTAL_UNCERTIFIED: &str = "selvedge_portal_hostnames_without_certificate";
/// Gauge: seconds until the first of a portal's certificates expires.
pub(crate) const PORTAL_CERTIFICATE_LEFT: &str = "selvedge_portal_certificate_left_seconds";

/// The metrics of a role's limits, both by `what`.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// Gauge: places that are taken.
    pub(crate) open: &'static str,
    /// Counter: refusals because of a limit.
    pub(crate) limited: &'static str,
}
