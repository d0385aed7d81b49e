//! Names of the web listener's metrics.

/// Requests answered, by surface (`api`, `scim`, `enrol`, `login`, `console`, `other`) and status class.
pub const REQUESTS_TOTAL: &str = "selvedge_web_requests_total";
/// Time from receiving a request's headers to sending the response headers.
pub const REQUEST_SECONDS: &str = "selvedge_web_request_seconds";
/// Open connections.
pub const CONNECTIONS: &str = "selvedge_web_connections";
/// Connections refused or abandoned, by reason (`cap`, `prefix_cap`, `evicted`, `handshake`, `timeout`).
pub const CONNECTIONS_REFUSED_TOTAL: &str = "selvedge_web_connections_refused_total";
/// Tokens presented for join rules, by outcome (`joined`, `renewed`, `failed`, or the code of the refusal).
pub const JOINS_TOTAL: &str = "selvedge_joins_total";

pub(crate) fn describe() {
    metrics::describe_counter!(REQUESTS_TOTAL, "requests answered, by surface and status class");
    metrics::describe_histogram!(
        REQUEST_SECONDS,
        metrics::Unit::Seconds,
        "time from receiving a request's headers to sending the response headers"
    );
    metrics::describe_gauge!(CONNECTIONS, "open connections");
    metrics::describe_counter!(CONNECTIONS_REFUSED_TOTAL, "connections refused or abandoned, by reason");
    metrics::describe_counter!(JOINS_TOTAL, "tokens presented for join rules, by outcome");
    metrics::counter!(JOINS_TOTAL, "outcome" => "joined").increment(0);
}
