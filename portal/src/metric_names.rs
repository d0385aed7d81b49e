//! Names of the portal's metrics.

use selvedge_link::metrics::Limits;

/// What browsers have open at a portal, and what it has refused.
pub(crate) const PORTAL_LIMITS: Limits =
    Limits { open: "selvedge_portal_open", limited: "selvedge_portal_limited_total" };
/// Counter: requests of browsers, by `outcome`.
pub(crate) const PORTAL_REQUESTS: &str = "selvedge_portal_requests_total";
/// Counter: WireGuard handshakes of phones, by `outcome`.
pub(crate) const PORTAL_PHONE_HANDSHAKES: &str = "selvedge_portal_phone_handshakes_total";
/// Counter: orders of certificates, by `outcome`.
pub(crate) const PORTAL_ORDERS: &str = "selvedge_portal_acme_orders_total";
/// Gauge: host names of a portal that have no valid certificate.
pub(crate) const PORTAL_UNCERTIFIED: &str = "selvedge_portal_hostnames_without_certificate";
/// Gauge: seconds until the first of a portal's certificates expires.
pub(crate) const PORTAL_CERTIFICATE_LEFT: &str = "selvedge_portal_certificate_left_seconds";
