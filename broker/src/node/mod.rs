//! A whole broker: starts cluster, edge, web, audit and ops, and stops them in order.

mod authorities;
mod home;
mod jobs;
mod listeners;
pub mod local;
mod portal;
mod renewal;
mod restore;
mod shared_port;
mod skew;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use selvedge_cluster::{Blocking, Clock, Cluster, LogLimits, Options, OwnRules, SystemClock, Tls};
use selvedge_domain::command::PutBroker;
use selvedge_domain::limits::LEASE_MS_MAX;
use selvedge_domain::rows::BrokerRole;
use selvedge_domain::{Asker, Body};
use selvedge_proto::jobs::{Job, Jobs};
use selvedge_proto::tls::{self, Identity, NotBefore, Renewable, TimeSource};
use selvedge_storage::DataDir;
use selvedge_storage::audit::{Journal, StreamId};
use selvedge_update::{Role, Updater};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::audit::copies::{Copies, CopiesService};
use crate::audit::{Exporter, Log, Orphans, Sealer, witness};
use crate::config::Valid;
use crate::decision::Decider;
use crate::edge::{self, Edge};
use crate::issuer::Issuer;
use crate::oidc::Providers;
use crate::ops::{Configured, Ops, Reload};
use crate::routing::Routing;
use crate::secrets::{SealingKey, Secrets};
use crate::splice::{RELAY_PIPES_MAX, Relay};
use crate::web::{self, login};
use authorities::Follower;
use home::new_owner_token;
pub(crate) use home::{Home, identity_path};
pub use home::{
    InitOptions, Initialised, JoinReply, JoinRequest, Seed, init, join_complete, join_request, member,
    never_show_owner_token, pin, unshown_owner_token,
};
use listeners::Listeners;
use renewal::Renewal;
pub use renewal::{CERTIFICATE_LEFT_SECONDS, CERTIFICATE_RENEWALS_TOTAL};
pub use restore::{From as RestoreFrom, Options as RestoreOptions, Restored, restore};
pub use selvedge_cluster::{NOT_BY_UPDATE, SnapshotHead, save_at_rest};

/// How long a starting broker waits for a leader.
const START_STEP: Duration = Duration::from_secs(5);
/// Pause between attempts to register with a leader.
const REGISTER_RETRY: Duration = Duration::from_millis(500);
/// Timeout for stopping everything.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a broker does not start, or must stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Neither `cluster init` nor `cluster join` has run here.
    #[error(
        "this data directory does not belong to a cluster: run `selvedge cluster init` or `selvedge cluster join` first; \
         in a container, `selvedge setup NAME --foreground` creates a cluster and runs it"
    )]
    NotMember,
    /// The data directory already belongs to a cluster.
    #[error("`{}` already belongs to a cluster (SE0117): start it with `selvedge broker`, or choose another `data_dir`", .0.display())]
    AlreadyMember(PathBuf),
    /// The lease is shorter than an election may take, or longer than the maximum.
    #[error("with this `preset` the lease must be between {min_ms} and {max_ms} ms", max_ms = LEASE_MS_MAX)]
    Lease {
        /// The minimum.
        min_ms: u64,
    },
    /// A file cannot be read or written.
    #[error("cannot read or write `{path}`")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// A file has unexpected contents.
    #[error("`{0}` is damaged: {1}")]
    Damaged(PathBuf, String),
    /// A listener cannot bind to its address.
    #[error("the `{listener}` listener cannot bind to `{address}`")]
    Listen {
        /// The listener.
        listener: &'static str,
        /// The listener's address.
        address: String,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// A thread cannot be started.
    #[error("cannot start a thread")]
    Runtime(#[source] std::io::Error),
    /// The certificate that was issued is for another identity.
    #[error("the issued certificate is for `{0}`, not for this broker")]
    OtherIdentity(String),
    /// There is no issuer to take the keys from.
    #[error(
        "no sealed issuer found: pass `--issuer` with the data directory of a broker that holds the CA keys, or \
        a copy of it"
    )]
    NoIssuer,
    /// The issuer and the state belong to different clusters.
    #[error("the CA keys belong to cluster `{0}`, but the state belongs to cluster `{1}`")]
    OtherIssuer(String, String),
    /// A rotation lies between the state and the issuer's files.
    #[error(
        "the CA keys and the state are from different stages of a CA rotation: pass `--issuer` with the directories \
         `issuer` and `node` from the time of the state, or restore a backup"
    )]
    OtherAuthority,
    /// A restore or recovery failed.
    #[error(transparent)]
    Restore(#[from] selvedge_cluster::restore::Error),
    /// The cluster's first command was not accepted.
    #[error("cannot initialise the cluster")]
    Initialise(#[source] Box<selvedge_cluster::ProposeError>),
    /// A storage error.
    #[error(transparent)]
    Storage(#[from] selvedge_storage::Error),
    /// An issuer error.
    #[error("certificate authority (CA) error")]
    Issuer(#[from] crate::issuer::Error),
    /// A TLS error.
    #[error("TLS error")]
    Tls(#[from] tls::Error),
    /// An identity error.
    #[error("identity error")]
    Identity(#[from] selvedge_proto::identity::Error),
    /// A cluster error.
    #[error(transparent)]
    Cluster(#[from] selvedge_cluster::Error),
    /// The web listener's certificate cannot be used.
    #[error(transparent)]
    Web(#[from] web::CertificateError),
    /// The broker must stop, because it can no longer be trusted to hold what it should.
    #[error("{0}")]
    Fatal(#[from] selvedge_cluster::Fatal),
}

impl Error {
    fn file(path: &Path, source: std::io::Error) -> Self {
        Self::File { path: path.to_owned(), source }
    }
}

/// A running broker.
pub struct Broker {
    cluster: Cluster,
    edge: Arc<Edge>,
    /// `None` without the `web` role.
    web: Option<web::Web>,
    context: Arc<web::Context>,
    reload: Arc<Reload>,
    /// The owner's token, and where it is stored until it has been shown.
    unseen: Option<(String, Home, Valid)>,
    runner: Jobs,
    drain_on_stop: Duration,
    /// Keeps the edge's TLS configuration replaceable.
    _edge_tls: watch::Sender<Arc<rustls::ServerConfig>>,
    /// Keeps Raft's runtime alive.
    _raft: oneshot::Sender<Infallible>,
}

/// One thread for Raft, its network and the lease, so that they wait for nothing else in this broker. It ends when the
/// returned sender is dropped.
fn raft_runtime() -> Result<(Handle, oneshot::Sender<Infallible>), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Error::Runtime)?;
    let handle = runtime.handle().clone();
    let (keep, ended) = oneshot::channel();
    let run = move || drop(runtime.block_on(ended));
    std::thread::Builder::new().name("selvedge-raft".to_owned()).spawn(run).map_err(Error::Runtime)?;
    Ok((handle, keep))
}

/// Cluster time once there is a cluster; until then, the wall clock.
#[derive(Clone)]
struct ClusterTime {
    cluster: Arc<OnceLock<Cluster>>,
    clock: Arc<dyn Clock>,
}

impl ClusterTime {
    fn now_ms(&self) -> u64 {
        self.cluster.get().map_or_else(|| self.clock.wall_ms(), Cluster::now_ms)
    }

    fn source(&self) -> TimeSource {
        let time = self.clone();
        Arc::new(move || time.now_ms())
    }
}

impl Broker {
    /// Starts everything. Returns when the listeners are open and this broker is registered with a leader.
    pub async fn start(configured: Configured, metrics: PrometheusHandle) -> Result<Self, Error> {
        Self::start_with_clock(configured, metrics, SystemClock::shared()).await
    }

    /// [`Broker::start`] with a clock other than the machine's.
    pub async fn start_with_clock(
        configured: Configured,
        metrics: PrometheusHandle,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        tls::install_provider();
        let Configured { sources, loaded, set_log } = configured;
        let config = loaded.config;
        let mut home = Home::load(&config)?;
        let dir = Arc::new(DataDir::open(&config.data_dir)?);
        let own = Renewable::new(Identity::load(&home::identity_path(&config))?);
        let issuer = match Issuer::open(&config.issuer_dir(), &config.issuer_seal()) {
            Ok(issuer) => Some(Arc::new(issuer)),
            Err(crate::issuer::Error::Missing(_)) => None,
            Err(error) => return Err(error.into()),
        };
        let anchors = issuer.as_ref().map_or_else(|| Arc::new(home.anchors.clone()), |issuer| issuer.shared_anchors());
        if anchors.cluster_id() != home.anchors.cluster_id() {
            return Err(Error::OtherIssuer(hex::encode(anchors.cluster_id()), hex::encode(home.anchors.cluster_id())));
        }
        if let Some(history) = home.anchors.authorities() {
            authorities::set_unless_older(&anchors, &history)?;
        }
        let time = ClusterTime { cluster: Arc::default(), clock: clock.clone() };
        let stop = CancellationToken::new();
        let end_with_this = stop.clone().drop_guard();
        let listeners = Listeners::bind(&config, &home.roles)?;
        let (path, stream) = (dir.audit_path(), StreamId { broker: dir.node_id(), boot: dir.boot() });
        // Opening reads, and may write, much of the last stream.
        let open = move || Journal::open(&path, stream, selvedge_storage::audit::Options::default());
        let journal = tokio::task::spawn_blocking(open).await.expect("opening does not panic")?;
        let log = Log::new(Arc::new(journal), {
            let time = time.clone();
            Arc::new(move || time.now_ms())
        });

        log.set_retention(config.audit);
        let copies = Copies::open(log.journal().root());

        let was_copy = dir.was_copy();

        let (raft, raft_end) = raft_runtime()?;
        let not_before = NotBefore::deferred();
        let hook = edge::Hook::new();

        let admin_hook = web::Hook::default();
        let cluster = Cluster::start(Options {
            cluster_id: anchors.cluster_id(),
            preset: config.preset,
            transport: Tls::shared(
                listeners.peer,
                Arc::new(tls::peer_server(&own, &anchors, not_before.clone(), &time.source())?),
                Arc::new(tls::peer_client(&own, &anchors, None, not_before.clone(), &time.source())?),
                anchors.clone(),
            ),
            clock,
            seed: None,
            blocking: Blocking::Threads,
            rules: OwnRules::shared(),
            is_on_trial: Updater::new(Role::Broker, &config.data_dir).is_installing(),
            enforcer: Arc::new(hook.clone()),
            seeds: home.seeds.iter().map(|seed| (seed.node, seed.peer.clone())).collect(),
            look_at: config.peer_seeds.clone(),
            dial: dial_override(&config),
            services: Some(
                tonic::service::Routes::new(edge::RelayService::new(&hook))
                    .add_service(CopiesService::new(copies.clone(), log.clone()))
                    .add_service(web::AdminService::new(admin_hook.clone())),
            ),
            log_limits: LogLimits::default(),
            runtime: Some(raft),
            dir,
        })
        .await?;
        let _ = time.cluster.set(cluster.clone());
        let offline_file = config.node_dir().join("offline.json");
        // A copy may lack revocations, and root's orders. An unconverted broker has not applied the end of its log.
        if (was_copy || cluster.is_unconverted()) && std::fs::remove_file(&offline_file).is_ok() {
            tracing::warn!("the state may be incomplete: no offline access until this broker has had a lease");
        }
        cluster.set_disk_stall_limit(Duration::from_secs(config.disk_stall_limit_s.into()));
        cluster.watch_disk(log.journal().sync_times(), log.journal().root().to_owned());
        let runner = cluster.jobs().group(&stop, &TaskTracker::new());
        if let Some(port) = listeners.shared {
            runner.start(Job::vital("shared-listener", port.serve()));
        }
        let follower = Arc::new(Follower {
            cluster: cluster.clone(),
            anchors: anchors.clone(),
            issuer: issuer.clone(),
            node_dir: config.node_dir(),
            seal: config.issuer_seal(),
            applied: parking_lot::Mutex::default(),
        });
        // Before anything is signed or served: the state may be ahead of the files.
        follower.catch_up().await;
        runner.start(Job::restarting("ca-history", follower, Follower::run));
        let pinned = Renewable::new(crate::issuer::pinned(&own.now(), &anchors)?);
        let renewal = Renewal {
            cluster: cluster.clone(),
            issuer: issuer.clone(),
            anchors: anchors.clone(),
            own: own.clone(),
            pinned: pinned.clone(),
            path: home::identity_path(&config),
            host: config.host.clone(),
            time: time.source(),
        };
        // Before this broker registers: the others may no longer accept its certificate.
        runner.start(Job::restarting("certificate-renewal", renewal, Renewal::run));
        let local = local::Server {
            cluster: cluster.clone(),
            anchors: anchors.clone(),
            audit: log.clone(),
            name: config.name.clone(),
            hook: admin_hook.clone(),
            own: own.clone(),
        };
        let state = (local, config.data_dir.clone());
        runner.start(Job::restarting("local-socket", state, |(local, data_dir)| local.run(data_dir)));
        let decider = Decider::new();
        let routing = Routing::new(cluster.node());
        let edge_tls = tls::edge_server(&own, &anchors, vec![tls::CONTROL_ALPN.to_vec()], &time.source())?;
        let (edge_tls, edge_tls_now) = watch::channel(Arc::new(edge_tls));
        let countries = edge::Countries::open(config.country_db.as_deref()).unwrap_or_else(|error| {
            // Validation has read it a moment ago. Without it, policies that ask for a country deny.
            tracing::error!(%error, "cannot read `country_db`: country lookups are disabled");
            edge::Countries::default()
        });
        let secrets = Secrets::new(cluster.node(), sealing_key(&config));
        let secrets = Arc::new(secrets.stored_in(config.node_dir(), config.issuer_seal()));
        let edge = Edge::new(edge::Parts {
            name: config.name.clone(),
            region: config.region.clone(),
            ground: Arc::new(cluster.clone()),
            anchors: anchors.clone(),
            tls: edge_tls_now,
            audit: log.clone(),
            issuer: issuer.clone(),
            decider: decider.clone(),
            routing: routing.clone(),
            secrets: secrets.clone(),
            relay: Relay::new(RELAY_PIPES_MAX),
            limits: config.limits,
            countries,
            public_url: config.login_url(),
            offline_file,
        });
        edge.recall_recent_states(|state| cluster.history(state));
        hook.set(edge.clone());
        for job in edge.jobs() {
            runner.start(job);
        }
        if home.roles.contains(&BrokerRole::Edge) {
            let state = (edge.clone(), config.node_dir());
            runner.start(Job::restarting("checkpoints", state, |(edge, dir)| edge.enable_checkpoints(dir)));
            let (edge, stop) = (edge.clone(), stop.clone());
            let serve = async move { edge.serve(listeners.edge, stop).await };
            runner.start(Job::vital("edge-listener", serve).ending_itself());
        }
        let certificates = match home.roles.contains(&BrokerRole::Web) {
            true => Some(web_certificates(&config, issuer.clone(), &pinned, &time)?),
            false => None,
        };

        let lost_after = Duration::from_secs(config.lost_after_s.into());
        let exporter = Exporter::new(
            cluster.clone(),
            log.clone(),
            secrets.clone(),
            Some(Sealer { own: own.clone(), anchors: anchors.clone() }),
            Some(Orphans { copies, routing: routing.clone(), lost_after }),
            config.name.clone(),
        );
        let context = web::Context::new(web::Parts {
            cluster: cluster.clone(),
            decider,
            edge: Some(edge.clone()),
            routing: Some(routing.clone()),
            audit: log.clone(),
            issuer: issuer.clone(),
            anchors: anchors.clone(),
            secrets,
            exporter: exporter.clone(),
            site: web::Site {
                acme: config.acme.clone(),
                packages: config.web.packages.clone(),
                release_cache: config.data_dir.join("releases"),
                websocket: config.web.websocket,
                is_behind_web_server: config.listen_local.is_some(),
                reached: Arc::default(),
                forwarded_for_from: config.web.forwarded_for_from.clone(),
            },
            login: login::Settings {
                public_url: config.login_url(),
                providers: Arc::new(
                    Providers::new(config.login.private_providers).with_proxy_names(config.login.proxy_names.clone()),
                ),
                saml: Arc::new(
                    crate::saml::Providers::new(config.login.private_providers)
                        .with_proxy_names(config.login.proxy_names.clone()),
                ),
                admin_from: config.web.admin_from.clone(),
            },
        });
        let state = (listeners.portal, config.clone(), context.clone());
        runner.start(Job::restarting("built-in-portal", state, |(portal, config, context)| {
            portal.follow(config, context)
        }));
        let admin_api = home.roles.contains(&BrokerRole::Web).then(|| web::admin_api(context.clone()));
        let _ = admin_hook.set((context.clone(), admin_api));
        if home.roles.contains(&BrokerRole::Web) {
            web::backup::enable(&context.jobs, config.backup_source(&sources.file, &loaded.shown));
        }
        jobs::start(&runner, &context, routing, &config, &home.roles, &stop);
        let reload =
            Arc::new(Reload::new(sources, set_log, loaded.shown, edge.clone(), log.clone(), certificates.clone()));
        let serve = |certificates| {
            web::Web::serve(context.clone(), selvedge_broker_console::console(), listeners.web, certificates)
        };
        let web = certificates.map(serve);
        let ops = Ops::new(cluster.clone(), log.clone(), metrics, reload.clone());
        runner.start(Job::restarting("metrics", ops.clone(), Ops::keep_metrics));
        runner.start(Job::vital("ops-listener", ops.serve(listeners.ops, stop.clone())).ending_itself());

        // The listeners answer from now on, if only that nothing is available yet.
        let owner_token = initialise(&cluster, &config, &mut home).await?;
        tokio::select! {
            registered = register(&cluster, &config, &home) => registered?,
            fatal = cluster.fatal() => return Err(fail(&edge, fatal)),
        }
        not_before.judge();
        let state = (cluster.clone(), log);
        runner.start(Job::restarting("change-witness", state, |(cluster, log)| witness::run(cluster, log)));
        end_with_this.disarm();
        let drain_on_stop = Duration::from_secs(config.drain_on_stop_s.into());
        let unseen = owner_token.map(|token| (token, home, config));
        Ok(Self {
            cluster,
            edge,
            web,
            context,
            reload,
            unseen,
            runner,
            drain_on_stop,
            _edge_tls: edge_tls,
            _raft: raft_end,
        })
    }

    /// Shows the first owner's token, if this broker created the cluster and the token has not been shown yet. It is
    /// stored until `show` has succeeded.
    pub fn show_owner_token<E: From<Error>>(&mut self, show: impl FnOnce(&str) -> Result<(), E>) -> Result<(), E> {
        let Some((token, home, config)) = self.unseen.take() else { return Ok(()) };
        if home.first.as_ref().is_none_or(|first| !first.is_handed_over) {
            show(&token)?;
        }
        Home { first: None, ..home }.store(&config).map_err(E::from)
    }

    /// Returns the handle that reloads the configuration.
    pub fn reload(&self) -> Arc<Reload> {
        self.reload.clone()
    }

    /// This broker's node ID.
    pub fn node(&self) -> u64 {
        self.cluster.node()
    }

    /// Runs until `shutdown`, then stops in order: leadership is handed over, ends are sent to other brokers, and the
    /// remaining sessions are cut at the deadline, or as soon as `now` is cancelled.
    ///
    /// **Errors** if the broker must stop because it can no longer be trusted.
    pub async fn run_until(self, shutdown: CancellationToken, now: CancellationToken) -> Result<(), Error> {
        let fatal = tokio::select! {
            () = shutdown.cancelled() => None,
            fatal = self.cluster.fatal() => Some(fatal),
        };
        if let Some(fatal) = fatal {
            return Err(fail(&self.edge, fatal));
        }
        // Ends have nowhere else to go, so a lone broker admits sessions to the last.
        let is_lone = self.edge.is_lone();
        if is_lone {
            tracing::info!("stopping soon; still accepting sessions because there is no other broker");
        } else {
            self.edge.begin_drain();
        }
        edge::Ground::hand_over(&self.cluster).await;
        // A drain that was already under way has its own deadline.
        let wait = self.edge.drain_left().unwrap_or(self.drain_on_stop);
        tokio::select! {
            () = self.edge.is_left(), if !is_lone => {}
            () = self.edge.only_resumable(), if is_lone => {}
            () = tokio::time::sleep(wait) => {}
            () = now.cancelled() => {}
            fatal = self.cluster.fatal() => return Err(fail(&self.edge, fatal)),
        }
        self.edge.begin_drain();
        let cut = self.edge.cut_rest().await;
        tracing::info!(sessions_cut = cut, "stopping");
        self.edge.dismiss();
        let work = async {
            if let Some(web) = &self.web {
                web.stop().await;
            }
            web::backup::store_last_changes(&self.context.jobs).await;
            self.cluster.shutdown().await;
            self.runner.shut_down().await;
        };
        if tokio::time::timeout(STOP_TIMEOUT, work).await.is_err() {
            tracing::warn!("some components did not stop in time");
        }
        Ok(())
    }
}

/// This broker's own sealing key. Without it, sessions continue; only what needs a secret fails.
fn sealing_key(config: &Valid) -> Option<SealingKey> {
    SealingKey::load_or_make(&config.node_dir(), &config.issuer_seal())
        .inspect_err(|error| {
            tracing::error!(
                code = "SE0422",
                error = error as &dyn std::error::Error,
                "this broker cannot decrypt secrets"
            );
        })
        .ok()
}

/// Looks up `peer_via` by the address that a node advertises.
fn dial_override(config: &Valid) -> Option<selvedge_cluster::DialOverride> {
    let via = config.peer_via.clone();
    (!via.is_empty())
        .then(|| -> selvedge_cluster::DialOverride { Arc::new(move |_, advertised| via.get(advertised?).cloned()) })
}

/// Creates the cluster, if this broker is to do so: the first command, then this broker's description. Continues an
/// earlier start that was interrupted. Returns the first owner's token until it has been shown.
async fn initialise(cluster: &Cluster, config: &Valid, home: &mut Home) -> Result<Option<String>, Error> {
    let Some(first) = &mut home.first else { return Ok(None) };
    if cluster.status().last_log.is_some() {
        cluster.linearizable(START_STEP).await?;
    }
    let is_new = cluster.state().cluster().is_none();
    if is_new && first.owner_token.is_none() {
        // Stored before it is valid: the log has only its hash.
        first.owner_token = Some(new_owner_token());
        home.store(config)?;
    }
    let Some((first, token)) = home.first.as_ref().and_then(|first| Some((first, first.owner_token.clone()?))) else {
        // An earlier build created the cluster, and did not store the token.
        home.first = None;
        home.store(config)?;
        return Ok(None);
    };
    if is_new {
        cluster.initialize(first.command(&home.anchors, &token)).await?;
    }
    if is_new || cluster.state().broker_standing(cluster.node()).is_none() {
        propose_first(cluster, Body::PutBroker(description(cluster, config, home))).await?;
    }
    Ok(Some(token))
}

async fn propose_first(cluster: &Cluster, body: Body) -> Result<(), Error> {
    cluster.propose(Asker::BOOTSTRAP, body, None).await.map(drop).map_err(|error| Error::Initialise(Box::new(error)))
}

fn description(cluster: &Cluster, config: &Valid, home: &Home) -> PutBroker {
    described(config, cluster.node(), home.roles.iter().map(|role| *role as i32).collect())
}

fn described(config: &Valid, node: u64, roles: Vec<i32>) -> PutBroker {
    PutBroker {
        node,
        name: config.name.clone(),
        region: config.region.clone(),
        host: config.host.clone(),
        edge: config.edge.advertised(),
        web: config.web.advertised(),
        peer: config.peer.advertised(),
        roles,
    }
}

/// Joins the cluster if this broker is not a member yet, and publishes its description. Retries until it succeeds,
/// because a broker may start before the others.
async fn register(cluster: &Cluster, config: &Valid, home: &Home) -> Result<(), Error> {
    let via = |seed: &Seed| config.peer_via.get(&seed.peer).unwrap_or(&seed.peer).clone();
    let seeds: Vec<String> = home.seeds.iter().map(via).collect();
    loop {
        let status = cluster.status();
        let own = status.members.iter().find(|member| member.node == cluster.node());
        let step = async {
            match own {
                None if !seeds.is_empty() => {
                    cluster.join(&seeds, &config.peer.advertised()).await.map_err(|e| e.to_string())
                }
                _ => Ok(()),
            }?;
            let body = Body::PutBroker(description(cluster, config, home));
            cluster.propose(Asker::BROKER, body, None).await.map_err(|error| error.to_string())?;
            let votes = own.is_some_and(|member| member.voter);
            let is_to_vote = cluster.state().broker(cluster.node()).is_some_and(|row| row.has(BrokerRole::Voter));
            if votes || !is_to_vote || seeds.is_empty() {
                Ok(())
            } else {
                cluster.promote(&Asker::BROKER, cluster.node()).await.map_err(|e| e.to_string())
            }
        };
        match step.await {
            Ok(()) => return Ok(()),
            Err(error) => tracing::info!(error, "not registered yet; retrying"),
        }
        tokio::time::sleep(REGISTER_RETRY).await;
    }
}

/// A broker that can no longer be trusted must not serve offline after a restart either.
fn fail(edge: &Arc<Edge>, fatal: selvedge_cluster::Fatal) -> Error {
    tracing::error!(code = fatal.code(), %fatal, "fatal error; stopping this broker");
    // The disk may be what hangs.
    let edge = edge.clone();
    let (done, finished) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        edge.forfeit_offline();
        done.send(())
    });
    let _ = finished.recv_timeout(Duration::from_secs(1));
    fatal.into()
}

fn web_certificates(
    config: &Valid,
    issuer: Option<Arc<Issuer>>,
    own: &Renewable,
    time: &ClusterTime,
) -> Result<Arc<web::Certificates>, Error> {
    let hosts = vec![config.host.clone(), config.web.bind.ip().to_string()];
    let (files, tls12) = (config.web_files(), config.web.tls12);
    Ok(Arc::new(web::Certificates::new(files, issuer, hosts, own.clone(), time.source(), tls12)?))
}
