//! Names of the metrics that ends share.

/// Gauge: attached control streams.
pub(crate) const CONTROL_STREAMS: &str = "selvedge_end_control_streams";
/// Gauge: open sessions at this end.
pub const SESSIONS: &str = "selvedge_end_sessions";
/// Counter: sessions that ended or could not be opened, by `code`.
pub const SESSIONS_ENDED: &str = "selvedge_end_sessions_ended_total";
/// Counter: application bytes, by `direction` (`up` is towards the application).
pub const BYTES: &str = "selvedge_end_bytes_total";
/// Gauge: memory that the windows of resumable sessions may take beyond their minimum.
pub(crate) const WINDOW_BYTES: &str = "selvedge_end_window_bytes";
/// Gauge: sessions that a connector holds without a hop.
pub const SESSIONS_PAUSED: &str = "selvedge_connector_paused_sessions";
/// Gauge: hops parked at brokers.
pub const PARKED_HOPS: &str = "selvedge_connector_parked_hops";
/// Counter: local connections refused by a front end, by `reason`.
pub const FRONT_REFUSED: &str = "selvedge_client_front_refused_total";
/// Gauge: names and networks in a block list, by `list`.
pub(crate) const BLOCK_LIST_ENTRIES: &str = "selvedge_end_block_list_entries";
/// Counter: connections and DNS queries that a block list has refused, by `list`.
pub(crate) const BLOCKED: &str = "selvedge_end_blocked_total";

/// Counter: reloads of the configuration file, by `outcome`.
pub(crate) const RELOADS: &str = "selvedge_end_reloads_total";
/// What is open at the health port of a connector or agent, and what it has refused.
pub(crate) const LIMITS: Limits = Limits { open: "selvedge_end_open", limited: "selvedge_end_limited_total" };

/// The metrics of a role's limits, both by `what`.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Gauge: places that are taken.
    pub open: &'static str,
    /// Counter: refusals because of a limit.
    pub limited: &'static str,
}
