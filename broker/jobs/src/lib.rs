//! A broker's background work: backups, CA rotation, the web certificate, alerts, mail, rollouts and health.
//!
//! The admin API starts and inspects this work, but belongs to `selvedge_broker_web`.
//!
//! **Invariant:** which alerts a channel has accepted is replicated, so a new leader continues where the last one
//! stopped (`alerts`).

pub mod access_records;
pub mod alerts;
pub mod backup;
pub mod ca;
pub mod certificate;
pub mod health;
pub mod notify;
pub mod overload;
pub mod releases;
pub mod updates;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use selvedge_broker_context::BrokerContext;
use selvedge_broker_core::workers::Workers;
use selvedge_broker_identity::oidc::Providers;
use selvedge_broker_scim::ScimContext;

use certificate::Certificates;
use certificate::acme::Public;

/// The state of the background jobs. Dereferences to the handles that all parts share.
pub struct JobsContext {
    broker: Arc<BrokerContext>,
    providers: Arc<Providers>,
    scim: Arc<ScimContext>,
    /// What the cluster offers at its public name.
    pub site: Site,
    /// The certificate of the public name.
    pub public: Arc<Public>,
    /// The web listener's certificate, once it serves.
    pub certificates: OnceLock<Arc<Certificates>>,
    /// Set if this broker writes backups.
    pub backups: OnceLock<Arc<backup::Backups>>,
    /// What the release jobs last found.
    pub release_status: releases::own_update::ReleaseStatus,
    notifier: notify::Notifier,
    shed: Mutex<overload::Summary>,
    /// True while this broker has been without a lease for more than a moment.
    outage: tokio::sync::watch::Sender<bool>,
    workers: Arc<Workers>,
}

/// What the cluster offers at its public name.
#[derive(Default)]
pub struct Site {
    /// Where its certificate is ordered; none if this broker orders none.
    pub acme: Option<selvedge_acme::Settings>,
    /// The folder with packages to download.
    pub packages: std::path::PathBuf,
    /// The folder for copies of releases from other brokers and from the source URL.
    pub release_cache: std::path::PathBuf,
    /// Connections to the edge and to the web listener may come inside WebSockets.
    pub websocket: bool,
    /// A web server has the public port.
    pub is_behind_web_server: bool,
    /// Set once a connection has arrived at the port that such a web server uses.
    pub reached: Arc<OnceLock<()>>,
    /// Web servers that terminate TLS, and name each caller in `X-Forwarded-For`.
    pub forwarded_for_from: Vec<ipnet::IpNet>,
}

impl JobsContext {
    /// Creates the state of the jobs, without starting them.
    pub fn new(broker: Arc<BrokerContext>, providers: Arc<Providers>, scim: Arc<ScimContext>, site: Site) -> Arc<Self> {
        certificate::describe_metrics();
        Arc::new(Self {
            public: Public::new(broker.cluster.clone(), &broker.public_url),
            broker,
            providers,
            scim,
            site,
            certificates: OnceLock::new(),
            backups: OnceLock::new(),
            release_status: Default::default(),
            notifier: notify::Notifier::default(),
            shed: Mutex::default(),
            outage: Default::default(),
            workers: Workers::watch(),
        })
    }

    /// Returns true if the web listener has the operator's certificate.
    fn has_files(&self) -> bool {
        self.certificates.get().is_some_and(|certificates| certificates.has_files())
    }

    fn has_valid_files(&self) -> bool {
        self.certificates.get().is_some_and(|certificates| certificates.has_valid_files())
    }

    /// Returns true if browsers and programs can be expected to trust the certificate of the public name.
    pub fn is_trusted(&self) -> bool {
        self.has_files() || self.public.end_ms().is_some() || !self.site.forwarded_for_from.is_empty()
    }
}

impl Deref for JobsContext {
    type Target = Arc<BrokerContext>;

    fn deref(&self) -> &Self::Target {
        &self.broker
    }
}
