//! The portal: presents web applications to browsers, for users who have no client, and serves phones over WireGuard.
//!
//! It ends the browser's TLS, finds the user's grant in a cookie, and sends each request on through a session that has the
//! user as its principal.
//!
//! **Invariant:** a request reaches an application only in a session of its own login, token or open path, which a broker can cut at any time.
//! **Invariant:** what an application receives was written by us, from a request that can be read in only one way.
//! **Invariant:** nothing about a login is stored here, so any portal of a group can serve any request.
//! **Invariant:** a connection to an application carries the requests of one caller only (`pool`).
//! **Invariant:** a portal acts for a phone only while that phone is signed in, and only for the groups and
//! applications that its portal group offers to phones. Brokers enforce this, but trust the portal about the
//! WireGuard handshake (`phones`).

mod acme;
mod acme_store;
mod backlog;
mod batch;
mod built_in;
mod certificates;
mod challenges;
mod config;
mod cookies;
mod diagnosis;
mod dns_hook;
mod headers;
mod http1;
mod identity;
mod idle;
mod listener;
mod locations;
mod mend;
mod metric_names;
mod pages;
mod phones;
mod plain_identity;
mod pool;
mod program;
mod proxy;
mod relayed;
mod role;
mod route;
mod sign_in;
mod site;
mod stream;
mod target;
mod to_https;
mod tokens;
mod troubles;
mod trust;
mod upstream;
mod visitors;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use http_body_util::{Either, Full};
use selvedge_link::enrol::EnrolKind;
use selvedge_link::places::Places;
use selvedge_link::service::{self, Service};
use selvedge_proto::incoming::Incoming;
use selvedge_proto::jobs::{Job, Jobs};
use selvedge_proto::os::portal_socket::proxied_tls;
use selvedge_session::Client;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::metric_names::PORTAL_LIMITS;
use certificates::Certificates;
pub use config::Config;
use identity::Signer;
use relayed::Relayed;
use site::Site;
use troubles::Troubles;
use trust::Trust;
use upstream::Answered;
use visitors::Visitors;

/// How often the signing key is sent until brokers have published it.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(3);
/// Requests at open paths at a time. Their callers share one principal, and so its limit on sessions.
const ANONYMOUS_MAX: usize = 1_000;
const ANONYMOUS_PER_ADDRESS_MAX: usize = 64;

/// A body of our own, or one that is passed on as it arrives.
type Body = Either<Full<Bytes>, Relayed>;
type Response = hyper::Response<Body>;

/// Why a portal cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot join by its rule.
    #[error(transparent)]
    Join(#[from] selvedge_link::enrol::Error),
    /// Its ephemeral identity has ended.
    #[error(transparent)]
    Replaced(#[from] service::Replaced),
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// The health port cannot be opened.
    #[error(transparent)]
    Health(#[from] service::ListenError),
    /// The identity cannot be used.
    #[error(transparent)]
    Client(#[from] selvedge_session::Error),
    /// The key for identity headers cannot be read or stored.
    #[error("cannot use the signing key `{path}`: {source}")]
    SigningKey {
        /// Its file.
        path: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// What all connections share.
struct Portal {
    config: ArcSwap<Config>,
    client: Client,
    /// Empty until a broker has sent the settings.
    site: ArcSwapOption<Site>,
    signer: Signer,
    certificates: Arc<Certificates>,
    /// For applications that expect HTTPS.
    trust: ArcSwap<Trust>,
    answered: Answered,
    visitors: Visitors,
    troubles: Troubles,
    connections: Places,
    /// Requests at open paths.
    anonymous: Places,
    drain: CancellationToken,
}

/// Checks the files that a configuration names.
///
/// **Errors**: [`Error::Config`].
pub fn check(config: &Config) -> Result<(), Error> {
    let files = config.certificates.iter().try_for_each(|files| certificates::read_valid(files).map(drop));
    let acme = |acme: &selvedge_acme::Settings| acme.check().and_then(|()| dns_hook::check(&acme.dns_hook));
    let account = config.acme.as_ref().map_or(Ok(()), acme).map_err(|error| error.to_string());
    files.and(account).and(Trust::load(config)).map(drop).map_err(Error::Config)
}

/// Runs a portal until its signals end it.
///
/// **Errors**: only for problems found before it starts; after that it retries indefinitely.
pub async fn run(service: Service) -> Result<(), Error> {
    let config = Config::load(&service.file)?;
    if let Some(broker) = &config.broker {
        return Box::pin(built_in::run(&service, &config, broker)).await;
    }
    let (join, dir) = (config.join.clone(), config.state.clone());
    service::while_joined(join.as_ref(), EnrolKind::Portal, &dir, &service.signals, serve(&service, config, None)).await
}

async fn serve(service: &Service, config: Config, from_broker: Option<Incoming>) -> Result<(), Error> {
    let certificates = Arc::new(Certificates::load(&config).map_err(Error::Config)?);
    let trust = Trust::load(&config).map_err(Error::Config)?;
    let (address, public) = match from_broker {
        Some(incoming) => ("the broker's port".to_owned(), incoming),
        None => (config.listen.to_string(), listen(config.listen, &config).await?),
    };
    let proxied = proxied_tls().map_err(|error| Error::Config(format!("cannot create a certificate: {error}")))?;
    let plain = match config.listen_http {
        Some(address) => Some(listen(address, &config).await?),
        None => None,
    };
    let health = service::listen(Some(config.health)).await?;
    let options = selvedge_session::Options { state_dir: config.state.clone(), via: config.via.clone() };
    let client = Client::start_as(EnrolKind::Portal, options).await?;
    let portal = Arc::new(Portal {
        site: ArcSwapOption::empty(),
        signer: Signer::open(&config.state, client.id())?,
        visitors: Visitors::default(),
        troubles: Troubles::default(),
        connections: Places::new(
            PORTAL_LIMITS,
            "connections",
            config.connections_max,
            config.connections_per_address_max,
        ),
        anonymous: Places::new(PORTAL_LIMITS, "anonymous", ANONYMOUS_MAX, ANONYMOUS_PER_ADDRESS_MAX),
        drain: service.signals.drain.clone(),
        certificates,
        trust: ArcSwap::from_pointee(trust),
        answered: Answered::default(),
        client,
        config: ArcSwap::from_pointee(config),
    });
    info!(listen = %address, "portal started");
    let jobs = Jobs::of_service(&CancellationToken::new());
    jobs.start(Job::vital("web-listener", listener::serve(portal.clone(), public, proxied)));
    if let Some(plain) = plain {
        jobs.start(Job::vital("http-listener", to_https::serve(portal.clone(), plain)));
    }
    jobs.start(Job::restarting("certificates", portal.clone(), certificates::keep));
    jobs.start(Job::restarting("acme", portal.clone(), acme::keep));
    jobs.start(Job::vital("phones", phones::keep(portal.clone(), portal.client.portal_settings()?)));
    let outcome = tokio::select! {
        outcome = portal.follow() => outcome,
        () = portal.visitors.tidy() => Ok(()),
        () = portal.client.replaced() => Err(service::Replaced.into()),
        () = service.run(&portal, health) => Ok(()),
    };
    // Before the tasks drop their sessions, so that the records say why these end.
    portal.client.stop().await;
    jobs.shut_down().await;
    info!("portal stopped");
    outcome
}

async fn listen(address: SocketAddr, config: &Config) -> Result<Incoming, Error> {
    let incoming = TcpListener::bind(address).await.and_then(|listener| Incoming::own(listener.into_std()?));
    Ok(incoming
        .map_err(|source| selvedge_session::Error::Listen { address, source })?
        .behind(&config.proxy_protocol_from))
}

impl Portal {
    /// Follows the settings that brokers send, and has the signing key published.
    async fn follow(&self) -> Result<(), Error> {
        let mut settings = self.client.portal_settings()?;
        // They may have arrived already.
        settings.mark_changed();
        loop {
            if timeout(PUBLISH_INTERVAL, settings.changed()).await.is_ok() {
                let site = settings.borrow_and_update().clone().map(Site::from);
                let (now, before) = (site.map(Arc::new), self.site.load_full());
                if let Some(now) = &now
                    && before.is_none_or(|before| !before.hostnames().eq(now.hostnames()))
                {
                    info!(start_page = now.start(), applications = now.applications().count(), "presenting");
                }
                self.certificates.share(now.as_deref().map(Site::challenges).unwrap_or_default());
                self.site.store(now);
            }
            if self.site.load().is_some()
                && self.ready_site().is_none()
                && let Err(error) = self.client.publish(self.signer.public_key()).await
            {
                debug!(%error, "cannot publish the signing key");
            }
        }
    }

    /// The settings, once applications can verify what this portal signs.
    fn ready_site(&self) -> Option<Arc<Site>> {
        self.site.load_full().filter(|site| site.signing_keys().any(|key| key == self.signer.public_key()))
    }
}
