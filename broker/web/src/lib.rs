//! The `web` listener: the administrators' API, enrolment and downloads. It also serves the routes of sign-in and SCIM.
//!
//! **Invariant:** one table lists every route with the credential it requires; a route missing from it is not served.
//! **Invariant:** a body's size is limited before it is buffered, a caller's rate before it is served.
//!
//! Sessions and paths belong to the edge; the meaning of commands belongs to `selvedge_domain`.

pub mod api;
pub mod ask;
mod download;
pub mod enrol;
pub mod openapi;
mod overload;
mod server;
mod sign_in;
pub mod sorting;
#[doc(hidden)]
pub mod testing;

use std::ops::Deref;
use std::sync::Arc;

use selvedge_broker_audit as audit;
use selvedge_broker_context::{BrokerContext, Limits};
use selvedge_broker_core::decision::Decider;
use selvedge_broker_core::issuer::Issuer;
use selvedge_broker_core::routing::Routing;
use selvedge_broker_core::secrets::Secrets;
use selvedge_broker_edge::Edge;
use selvedge_broker_identity::IdentityContext;
use selvedge_broker_jobs::JobsContext;
use selvedge_broker_scim::ScimContext;
use selvedge_cluster::Cluster;
use selvedge_proto::identity::Anchors;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use ask::{AdminService, Hook};
pub use selvedge_broker_context::Problem;
pub use selvedge_broker_context::auth::Need;
pub use selvedge_broker_context::bearer::{DIRECTORY_PREFIX, EnrolSecret, TOKEN_PREFIX, new_secret, sha256};
pub use selvedge_broker_context::limit::{CALLERS_MAX, REQUESTS_PER_CALLER_MAX};
pub use selvedge_broker_context::read::READ_WAIT;
pub use selvedge_broker_context::route::{BODY_TIMEOUT, REQUESTS_MAX, Source};
pub use selvedge_broker_identity::{login, oidc, saml};
pub use selvedge_broker_jobs::access_records::record_access_changes;
pub use selvedge_broker_jobs::certificate::{Certificates, Error as CertificateError, Files};
pub use selvedge_broker_jobs::overload::record_overload;
pub use selvedge_broker_jobs::releases::mirror::mirror_releases;
pub use selvedge_broker_jobs::releases::own_update::update_broker;
pub use selvedge_broker_jobs::{Site, alerts, backup, ca, notify, updates};
pub use server::listener::{
    CONNECTIONS_MAX, CONNECTIONS_PER_PREFIX_MAX, HANDSHAKE_TIMEOUT, HEADER_TIMEOUT, STREAMS_PER_CONNECTION_MAX, Web,
};
pub use server::router::{
    ADMIN_BODY_BYTES_MAX, Console, ENROL_BODY_BYTES_MAX, LivePages, REQUEST_TIMEOUT, SCIM_BODY_BYTES_MAX, admin_api,
};
pub use server::stale::serve_stale_reads;

/// A route whose handlers get the web listener's [`Context`].
pub type Route = selvedge_broker_context::route::Route<Context>;

/// Concurrent `follow` streams.
pub const FOLLOWERS_MAX: usize = 64;

/// Pages of the console that are kept up to date at a time.
const VIEWERS_MAX: usize = 256;

/// The state of the web listener, and the parts that it serves. Dereferences to the handles that all parts share.
pub struct Context {
    broker: Arc<BrokerContext>,
    /// Sign-in.
    pub identity: Arc<IdentityContext>,
    /// The SCIM server.
    pub scim: Arc<ScimContext>,
    /// Background jobs.
    pub jobs: Arc<JobsContext>,
    /// The portal on this broker's server, while it is usable.
    pub built_in_portal: parking_lot::Mutex<Option<selvedge_api::publish::BuiltInPortal>>,
    /// Pages of the console that are kept up to date.
    pub viewers: Arc<Semaphore>,
    followers: Arc<Semaphore>,
    /// Cancelled when the listener stops.
    stopping: CancellationToken,
    exports: Arc<Semaphore>,
    imports: api::people::import_progress::Imports,
    downloads: download::Slots,
}

/// Handles for building a [`Context`].
pub struct Parts {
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
    /// Settings for logins.
    pub login: login::Settings,
    /// What the cluster offers at its public name.
    pub site: Site,
}

impl Context {
    /// IDs of the sessions that this broker carries now.
    fn live_sessions(&self) -> std::collections::BTreeSet<String> {
        let sessions = self.edge.iter().flat_map(|edge| edge.sessions());
        sessions.map(|session| session.session).collect()
    }

    /// Returns true if browsers and programs can be expected to trust the certificate of the public name.
    pub fn is_trusted(&self) -> bool {
        self.jobs.is_trusted()
    }

    /// Creates a context from these handles.
    pub fn new(parts: Parts) -> Arc<Self> {
        let Parts { cluster, decider, edge, routing, audit, issuer, anchors, secrets, exporter, login, site } = parts;
        let broker = Arc::new(BrokerContext {
            totals: audit::totals::Totals::new(audit.clone()),
            limits: Limits::new(edge.as_ref().map_or_else(Arc::default, |edge| edge.overload().clone())),
            public_url: login.public_url,
            admin_from: login.admin_from,
            cluster,
            decider,
            edge,
            routing,
            audit,
            issuer,
            anchors,
            secrets,
            exporter,
        });
        Self::of(broker, login.providers, login.saml, site)
    }

    fn of(
        broker: Arc<BrokerContext>,
        providers: Arc<oidc::Providers>,
        saml: Arc<saml::Providers>,
        site: Site,
    ) -> Arc<Self> {
        server::metrics::describe();
        let scim = ScimContext::new(broker.clone());
        let jobs = JobsContext::new(broker.clone(), providers.clone(), scim.clone(), site);
        let services = Box::new(sign_in::SignInServices(jobs.clone()));
        Arc::new(Self {
            identity: IdentityContext::new(broker.clone(), providers, saml, services),
            broker,
            scim,
            jobs,
            built_in_portal: parking_lot::Mutex::default(),
            viewers: Arc::new(Semaphore::new(VIEWERS_MAX)),
            followers: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            stopping: CancellationToken::new(),
            exports: Arc::new(Semaphore::new(overload::EXPORTS_MAX)),
            imports: Default::default(),
            downloads: download::Slots::default(),
        })
    }
}

impl Deref for Context {
    type Target = Arc<BrokerContext>;

    fn deref(&self) -> &Self::Target {
        &self.broker
    }
}
