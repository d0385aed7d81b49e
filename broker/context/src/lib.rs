//! What a broker's request handlers and background jobs share: reading the state, proposing changes and authenticating callers.
//!
//! **Invariant:** authorisation happens where a change is applied: handlers pass on the caller's identity, `decide`
//! accepts or rejects the change.
//!
//! State that only one part of the broker uses belongs in that part's own context.

mod agent_receipts;
pub mod auth;
pub mod bearer;
pub mod change;
pub mod input;
pub mod issuing;
pub mod limit;
pub mod names;
mod offline_receipts;
pub mod problem;
pub mod proof;
pub mod read;
mod receipts;
pub mod rejection;
pub mod route;
pub mod shut_out;
pub mod spelling;
#[doc(hidden)]
pub mod testing;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use selvedge_broker_audit as audit;
use selvedge_broker_core::decision::Decider;
use selvedge_broker_core::issuer::Issuer;
use selvedge_broker_core::overload::Overload;
use selvedge_broker_core::routing::Routing;
use selvedge_broker_core::secrets::Secrets;
use selvedge_broker_edge::Edge;
use selvedge_cluster::Cluster;
use selvedge_proto::identity::Anchors;
use selvedge_proto::places::Places;
use tokio::sync::Semaphore;

pub use problem::Problem;

/// How long another broker may take: a page is shown without those that take longer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests refused before reaching a handler, by reason (`rate`, `own_requests`, `busy`, `body`, `address`,
/// `credential`, `role`, `stale`).
pub const REQUESTS_REFUSED_TOTAL: &str = "selvedge_web_requests_refused_total";

/// The handles that every part of a broker uses.
pub struct BrokerContext {
    /// This broker's part of the cluster.
    pub cluster: Cluster,
    /// Evaluates policy.
    pub decider: Arc<Decider>,
    /// Sessions on this broker; none if it has no edge.
    pub edge: Option<Arc<Edge>>,
    /// Paths as this broker sees them; none if it has no edge.
    pub routing: Option<Arc<Routing>>,
    /// Where changes are recorded.
    pub audit: audit::Log,
    /// Signs certificates; none if this broker is not an issuer.
    pub issuer: Option<Arc<Issuer>>,
    /// Certificate authorities that this cluster trusts.
    pub anchors: Arc<Anchors>,
    /// Seals and opens secrets.
    pub secrets: Arc<Secrets>,
    /// Delivers the audit records.
    pub exporter: Arc<audit::Exporter>,
    /// Totals of the audit records.
    pub totals: Arc<audit::totals::Totals>,
    /// The cluster's URL for browsers, without a slash at the end.
    pub public_url: String,
    /// Networks from which administrators are served; all if empty.
    pub admin_from: Vec<IpNet>,
    /// Limits on requests.
    pub limits: Limits,
}

/// Limits that apply across all routes.
pub struct Limits {
    /// The rate of each caller.
    pub rates: limit::Limiter,
    /// In-flight requests per credential.
    callers: Places<limit::Who>,
    /// In-flight requests in all.
    pub requests: Arc<Semaphore>,
    /// Access reviews and sync previews that are computed at a time.
    pub reviews: Arc<Semaphore>,
    /// Decides which requests are shed.
    pub overload: Arc<Overload>,
}

impl Limits {
    /// Creates limits that shed requests whenever `overload` says so.
    pub fn new(overload: Arc<Overload>) -> Self {
        metrics::describe_counter!(REQUESTS_REFUSED_TOTAL, "requests refused before reaching a handler, by reason");
        Self {
            rates: limit::Limiter::default(),
            callers: Places::default(),
            requests: Arc::new(Semaphore::new(route::REQUESTS_MAX)),
            reviews: Arc::new(Semaphore::new(1)),
            overload,
        }
    }
}

impl BrokerContext {
    /// Returns true if administrators are served at this address.
    pub fn admits_administrators_from(&self, address: IpAddr) -> bool {
        let networks = &self.admin_from;
        let address = address.to_canonical();
        networks.is_empty() || networks.iter().any(|network| network.contains(&address))
    }
}
