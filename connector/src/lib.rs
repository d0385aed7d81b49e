//! The app connector: dials out to its brokers, and connects their sessions to the applications next to it.
//!
//! # Invariants
//!
//! - The connector listens only on a health port, if it is given one.
//! - It connects only where its own configuration permits, judged by the address that it connects to.
//! - It serves an exit only if its own configuration file enables internet access (`internet`).
//! - No application byte passes while the lease of the broker that splices the session is expired, except under an
//!   `offline` grant.

mod app;
mod config;
pub mod custody;
mod echo;
mod handover;
mod handshake;
mod health;
mod held;
mod instances;
mod internet;
mod locations;
pub mod offline;
mod parked;
mod probe;
mod query;
mod reports;
mod role;
mod session;
mod shutdown;
mod spares;
mod stalls;
#[cfg(test)]
mod tests;
mod unstarted;
mod upstream;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use selvedge_link::block_list::BlockLists;
use selvedge_link::end::End;
use selvedge_link::enrol::{self, EnrolKind};
use selvedge_link::os::descriptor_store;
use selvedge_link::service::{self, Handover, Service, Signals};
use selvedge_link::stream::{Event, Link};
use selvedge_link::streams::Links;
use selvedge_link::worker::on_worker;
use selvedge_link::{dial, metrics, state, udp};
use selvedge_proto::control::{CutDone, DialAnswer, from_end};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use selvedge_proto::jobs::{self, Job};
use selvedge_proto::proxy_protocol;
use selvedge_proto::tls::{self, Identity};
use selvedge_types::name::{Host, is_public};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

pub use config::{Config, PARKED_HOPS_MAX, SESSIONS_MAX, Valid};
use health::Health;
use parked::Parked;

/// Capacity of the event queue shared by all control streams; when it is full, the streams wait.
const EVENTS: usize = 1_024;
/// Time limit for resolving an application's name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a cut waits for the sockets of its sessions to close.
const CUT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a connector cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// The health port cannot be opened.
    #[error(transparent)]
    Health(#[from] service::ListenError),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] state::Error),
    /// The state directory belongs to something other than a connector.
    #[error("`{0}` is not a connector's state directory")]
    NotAConnector(String),
    /// It cannot join by its rule.
    #[error(transparent)]
    Join(#[from] enrol::Error),
    /// Its ephemeral identity has ended.
    #[error(transparent)]
    Replaced(#[from] service::Replaced),
    /// The signal for restarts cannot be received.
    #[error("cannot install a signal handler: {0}")]
    Signal(#[source] io::Error),
    /// TLS setup failed.
    #[error(transparent)]
    Tls(#[from] tls::Error),
}

/// Runs a connector until its signals end it.
///
/// **Errors**: only for problems found before it starts; after that it retries indefinitely, unless its ephemeral
/// identity has ended.
pub async fn run(service: Service) -> Result<(), Error> {
    descriptor_store::follow_restarts(service.signals.clone()).map_err(Error::Signal)?;
    // Taken first, so that a start that fails resets the sessions instead of leaving their applications waiting.
    let inherited = descriptor_store::take().transpose();
    let config = Config::load(&service.file)?.validate()?;
    let (join, dir) = (config.join.clone(), config.state.clone());
    let serving = serve(&service, config, inherited);
    service::while_joined(join.as_ref(), EnrolKind::Connector, &dir, &service.signals, serving).await
}

async fn serve(service: &Service, config: Valid, inherited: Option<io::Result<Handover>>) -> Result<(), Error> {
    let end = End::open(&config.state, config.via.clone())?;
    if end.spiffe.kind() != Kind::Connector {
        return Err(Error::NotAConnector(config.state.display().to_string()));
    }
    end.is_exit.store(config.exit, Ordering::Release);
    let block_lists = BlockLists::open(&config.state, &config.block_lists).map_err(Error::Config)?;
    let health = service::listen(config.health).await?;
    let (events, inbox) = mpsc::channel(EVENTS);
    // The control streams outlive the sessions, which depend on them.
    let over = CancellationToken::new();
    let (links, supervisor) = Links::start(end.clone(), config.parked_hops, Some(events), over.clone());
    let role = Arc::new(Role::new(config, end, links, block_lists, &service.signals)?);
    info!(name = role.name(), id = %role.end.spiffe, "connector started");
    if let Some(Err(error)) = inherited.map(|inherited| handover::take_over(&role, inherited?)) {
        warn!(%error, "cannot take sessions over from the previous process: resetting them");
    }
    // A handover brings these addresses, so that paused sessions need not wait for DNS. The health checks refresh them.
    if !role.knows_brokers() {
        role.find_brokers().await;
        role.cut_disallowed();
    }
    let state = (role.clone(), over.clone());
    let checks = jobs::start(Job::restarting("health-checks", state, |(role, over)| health::run(role, over)));
    let state = (role.clone(), over.clone());
    let grants = jobs::start(Job::restarting("offline-access", state, |(role, over)| offline::run(role, over)));
    let state = (role.clone(), over.clone());
    let internet = jobs::start(Job::restarting("internet", state, |(role, over)| internet::run(role, over)));
    let state = (role.clone(), over.clone());
    let lookups = jobs::start(Job::restarting("server-addresses", state, |(role, over)| locations::run(role, over)));
    let life = async {
        role.end.replaced.run_until_cancelled(service.run(&role, health)).await;
        let is_restart = role.restart.is_cancelled() && !service.signals.stop.is_cancelled();
        role.wind_down(is_restart).await;
        over.cancel();
        // All these tasks end on `over`.
        let _ = tokio::join!(checks, grants, internet, lookups, supervisor);
        if is_restart && let Err(error) = descriptor_store::put(&handover::collect(&role).await) {
            warn!(%error, "cannot hand sessions over: resetting them");
        }
    };
    tokio::select! {
        () = on_worker(role.clone().serve(inbox)) => {}
        () = life => {}
    }
    info!("connector stopped");
    if role.end.replaced.is_cancelled() { Err(service::Replaced.into()) } else { Ok(()) }
}

/// Lets `Cut` end a session and wait until it is closed.
#[derive(Clone, Default)]
struct Entry {
    cut: CancellationToken,
    done: CancellationToken,
    /// The application's address, once it is connected.
    address: Arc<OnceLock<SocketAddr>>,
    /// It leads to the internet, which `exit` allows too. Set before `address`.
    is_internet: Arc<AtomicBool>,
    /// Set if it can outlive its hop.
    held: Option<Arc<held::Held>>,
    /// Why it was cut.
    code: Arc<OnceLock<SessionCode>>,
}

impl Entry {
    /// Ends the session. The first reason counts.
    fn cut_for(&self, code: SessionCode) {
        self.code.get_or_init(|| code);
        if let Some(held) = &self.held {
            held.custody.lock().cut_for(code);
        }
        self.cut.cancel();
    }

    fn cut_code(&self) -> SessionCode {
        self.code.get().copied().unwrap_or(SessionCode::PeerGone)
    }
}

/// State shared by all sessions of a connector.
struct Role {
    config: ArcSwap<Valid>,
    end: Arc<End>,
    links: Arc<Links>,
    parked: Parked,
    spares: spares::Spares,
    health: Health,
    block_lists: Arc<BlockLists>,
    reserved: internet::Reserved,
    watched: locations::Watched,
    offline: offline::Offline,
    closed_ports: udp::ClosedPorts,
    /// Cancelled once brokers should prefer other connectors.
    drain: CancellationToken,
    /// Cancelled if the drain ends in a handover.
    restart: CancellationToken,
    /// The drain is over, and no new sessions are accepted.
    is_closing: AtomicBool,
    /// Counts the ended sessions whose reports have not been sent.
    reporting: TaskTracker,
    successor: handover::Successor,
    /// The brokers' IP addresses, by advertised address.
    brokers: ArcSwap<BTreeMap<String, Vec<IpAddr>>>,
    sessions: Mutex<HashMap<u128, Entry>>,
    endings: reports::Endings,
    acceptor: Mutex<(Arc<Identity>, TlsAcceptor)>,
}

impl Role {
    fn new(
        config: Valid,
        end: Arc<End>,
        links: Arc<Links>,
        block_lists: Arc<BlockLists>,
        signals: &Signals,
    ) -> Result<Self, tls::Error> {
        let identity = end.identity.load_full();
        let acceptor = acceptor(&identity, &end)?;
        Ok(Self {
            acceptor: Mutex::new((identity, acceptor)),
            brokers: ArcSwap::from_pointee(BTreeMap::new()),
            sessions: Mutex::new(HashMap::new()),
            endings: reports::Endings::default(),
            parked: Parked::new(config.parked_hops),
            spares: spares::Spares::default(),
            health: Health::default(),
            block_lists,
            reserved: internet::Reserved::default(),
            watched: locations::Watched::default(),
            offline: offline::Offline::open(&end),
            config: ArcSwap::from_pointee(config),
            end,
            links,
            closed_ports: udp::ClosedPorts::default(),
            drain: signals.drain.clone(),
            restart: signals.restart.clone(),
            is_closing: AtomicBool::new(false),
            reporting: TaskTracker::new(),
            successor: handover::Successor::default(),
        })
    }

    async fn serve(self: Arc<Self>, mut inbox: mpsc::Receiver<(Arc<Link>, Event)>) {
        let mut tasks = JoinSet::new();
        let mut emergencies = self.end.compromised_below.subscribe();
        // One may have come since sessions were taken over.
        if self.end.is_compromised(self.end.authority()) {
            emergencies.mark_changed();
        }
        loop {
            let (link, event) = tokio::select! {
                Some(_) = tasks.join_next() => continue,
                // Any caller may have had a forged certificate.
                Ok(()) = emergencies.changed() => {
                    self.spares.close_all();
                    self.offline.discard();
                    self.entries().iter().for_each(|entry| entry.cut_for(SessionCode::Revoked));
                    continue;
                }
                event = inbox.recv() => match event {
                    Some(event) => event,
                    // Returning would abort the sessions before they are handed over.
                    None => std::future::pending().await,
                },
            };
            if self.end.is_compromised(link.authority) && !matches!(event, Event::Detached) {
                continue;
            }
            match event {
                Event::Dial(dial) if dial.leg.as_ref().is_some_and(|leg| leg.resumes) => {
                    tasks.spawn(session::run(self.clone(), link, *dial));
                }
                Event::Dial(dial) if dial.joins_ahead => {
                    tasks.spawn(spares::join_ahead(self.clone(), link, *dial));
                }
                Event::Check(check) => {
                    tasks.spawn(reports::answer(self.clone(), link, check));
                }
                Event::Dial(dial) => {
                    let is_full = self.sessions.lock().len() >= self.config.load().sessions_max;
                    if is_full {
                        warn!("session refused: `sessions_max` reached");
                    } else if !self.is_closing.load(Ordering::Acquire) {
                        tasks.spawn(session::run(self.clone(), link, *dial));
                        continue;
                    }
                    // Callers retry after either, and then reach the next process or another connector.
                    let code = if dial.on_spare && !is_full { SessionCode::NoSpare } else { SessionCode::Busy };
                    let refusal = DialAnswer { session: dial.session, code: code as u32, ..DialAnswer::default() };
                    // If the outbox is full or the stream has ended, the broker's deadline has the same effect.
                    let _ = link.try_send(from_end::Message::DialAnswer(refusal));
                }
                Event::Cut(cut) => {
                    let entry = session_id(&cut.session).and_then(|id| self.entry(id));
                    let entry = entry.filter(|entry| entry.held.as_ref().is_none_or(|held| held.takes(&cut)));
                    let code = SessionCode::from_wire(i32::try_from(cut.code).unwrap_or(0));
                    debug!(%code, found = entry.is_some(), "received `Cut`");
                    let done = from_end::Message::CutDone(CutDone { session: cut.session });
                    tasks.spawn(async move {
                        if let Some(entry) = entry {
                            entry.cut_for(code);
                            if timeout(CUT_TIMEOUT, entry.done.cancelled()).await.is_err() {
                                return warn!("timed out waiting for a terminated session to close");
                            }
                        }
                        // If the stream has ended, the broker waits for the lease to expire instead.
                        let _ = link.send(done).await;
                    });
                }
                Event::Query(query) if query.echo.is_some() => {
                    tasks.spawn(echo::answer(self.clone(), link, query));
                }
                Event::Query(query) => {
                    tasks.spawn(query::answer(self.clone(), link, query));
                }
                Event::Targets(mut targets) => {
                    self.reserved.set_hosts(std::mem::take(&mut targets.private_hosts));
                    self.offline.set_wanted(link.broker.node, targets.offline);
                    self.watched.take(link.broker.node, &mut targets);
                    self.health.take(&link, targets);
                }
                Event::Rules(_) | Event::Spare(_) => {}
                Event::Attached => {
                    self.parked.forget(link.broker.node);
                    self.health.changed();
                }
                Event::Tickets => {
                    tasks.spawn(parked::fill(self.clone(), link));
                }
                Event::Detached => {
                    self.parked.forget(link.broker.node);
                    self.health.forget(link.broker.node);
                    self.watched.forget(link.broker.node);
                    self.offline.set_wanted(link.broker.node, false);
                }
            }
        }
    }

    /// Resolves `host`; the configuration's `hosts` take precedence.
    async fn resolve(&self, host: &Host, port: u16) -> Result<Vec<SocketAddr>, SessionCode> {
        if let Some(address) = self.config.load().hosts.get(host) {
            return Ok(vec![SocketAddr::new(*address, port)]);
        }
        let name = match host {
            Host::Address(address) => return Ok(vec![SocketAddr::new(*address, port)]),
            Host::Name(name) => self.config.load().real_name(name),
        };
        match timeout(RESOLVE_TIMEOUT, lookup_host((name, port))).await {
            // Interleaved, so that both families are among the few that get tried.
            Ok(Ok(addresses)) => Ok(selvedge_proto::outbound::race::interleave(addresses)),
            Ok(Err(_)) => Err(SessionCode::AppUnreachable),
            Err(_) => Err(SessionCode::AppTimeout),
        }
    }

    /// Resolves a target and returns the addresses that this connector may reach, at least one.
    async fn permitted(&self, host: &Host, port: u16) -> Result<Vec<SocketAddr>, SessionCode> {
        let found = self.resolve(host, port).await?;
        let code = if found.is_empty() { SessionCode::AppUnreachable } else { SessionCode::NotAllowed };
        let allowed: Vec<_> =
            found.into_iter().filter(|address| self.is_allowed(*address)).take(instances::INSTANCES_MAX).collect();
        if allowed.is_empty() { Err(code) } else { Ok(allowed) }
    }

    /// Connects to an application on this connector's own behalf.
    async fn connect(&self, addresses: &[SocketAddr], within: Duration) -> io::Result<TcpStream> {
        let mut stream = dial::application(&addresses[..addresses.len().min(dial::ADDRESSES_MAX)], within).await?;
        self.announce(&mut stream, None).await?;
        Ok(stream)
    }

    /// Tells an application on whose behalf a connection is, if it expects a PROXY header.
    async fn announce(&self, stream: &mut TcpStream, source: Option<IpAddr>) -> io::Result<()> {
        let (to, config) = (stream.peer_addr()?, self.config.load_full());
        if let Some((version, _)) = config.proxy_protocol.iter().find(|(_, targets)| targets.lists(to)) {
            // The user's own port means nothing here, and some applications refuse port 0.
            let port = stream.local_addr()?.port();
            stream.write_all(&proxy_protocol::header(*version, source.map(|it| (it, port).into()), to)?).await?;
        }
        Ok(())
    }

    fn is_allowed(&self, address: SocketAddr) -> bool {
        let brokers: BTreeSet<IpAddr> = self.brokers.load().values().flatten().copied().collect();
        let checked = self.config.load().allow.check(address, &brokers);
        checked.inspect_err(|refusal| debug!(%address, %refusal, "refused by the allow list")).is_ok()
    }

    /// Returns true if the configuration allows the address that a session has connected to.
    fn may_continue(&self, entry: &Entry) -> bool {
        let is_exit = entry.is_internet.load(Ordering::Acquire) && self.config.load().exit;
        entry.address.get().is_some_and(|address| (is_exit && is_public(address.ip())) || self.is_allowed(*address))
    }

    /// Returns true if every listed broker has been looked up.
    fn knows_brokers(&self) -> bool {
        let known = self.brokers.load();
        self.end.brokers().brokers.iter().all(|it| known.contains_key(&it.edge) && known.contains_key(&it.web))
    }

    /// Resolves the brokers' addresses, so that the allow list can protect them.
    async fn find_brokers(&self) {
        let (list, before) = (self.end.brokers(), self.brokers.load_full());
        let resolve = async |address: &String| {
            let addresses = match timeout(RESOLVE_TIMEOUT, lookup_host(address.as_str())).await {
                Ok(Ok(addresses)) => addresses.map(|address| address.ip().to_canonical()).collect(),
                // Not resolved: keep the previous addresses.
                _ => before.get(address).cloned().unwrap_or_default(),
            };
            (address.clone(), addresses)
        };
        // All at once, so that a name server that does not answer delays the start only once.
        let mut lookups = Vec::new();
        for broker in &list.brokers {
            lookups.extend([resolve(&broker.edge), resolve(&broker.web)]);
        }
        let found = futures::future::join_all(lookups).await.into_iter().collect();
        self.brokers.store(Arc::new(found));
    }

    /// Accepts end-to-end handshakes with the current certificate.
    fn acceptor(&self) -> Result<TlsAcceptor, tls::Error> {
        let identity = self.end.identity.load_full();
        let mut cached = self.acceptor.lock();
        if !Arc::ptr_eq(&cached.0, &identity) {
            let acceptor = acceptor(&identity, &self.end)?;
            *cached = (identity, acceptor);
        }
        Ok(cached.1.clone())
    }

    fn entry(&self, session: u128) -> Option<Entry> {
        self.sessions.lock().get(&session).cloned()
    }

    fn enter(&self, session: u128, held: Option<Arc<held::Held>>) -> Option<Entry> {
        let mut sessions = self.sessions.lock();
        if sessions.contains_key(&session) {
            return None;
        }
        let entry = Entry { held, ..Entry::default() };
        sessions.insert(session, entry.clone());
        ::metrics::gauge!(metrics::SESSIONS).set(sessions.len() as f64);
        Some(entry)
    }

    fn leave(&self, session: u128, entry: &Entry) {
        let mut sessions = self.sessions.lock();
        sessions.remove(&session);
        ::metrics::gauge!(metrics::SESSIONS).set(sessions.len() as f64);
        entry.done.cancel();
    }

    /// Cuts the sessions that the allow list no longer permits.
    fn cut_disallowed(&self) {
        let mut entries = self.entries();
        entries.retain(|entry| entry.address.get().is_some() && !self.may_continue(entry));
        entries.iter().for_each(|entry| entry.cut_for(SessionCode::NotAllowed));
        if !entries.is_empty() {
            info!(sessions = entries.len(), "terminated the sessions that `allow` no longer permits");
        }
    }

    fn entries(&self) -> Vec<Entry> {
        self.sessions.lock().values().cloned().collect()
    }

    /// The name to show in logs.
    fn name(&self) -> String {
        let config = self.config.load();
        if config.name.is_empty() { self.end.name() } else { config.name.clone() }
    }

    /// How long to hold a session after its broker's lease has expired.
    fn hold(&self) -> Duration {
        self.config.load().hold.unwrap_or(Duration::from_millis(self.end.hold_ms()))
    }

    fn load_permille(&self) -> u32 {
        let load = self.sessions.lock().len() * 1_000 / self.config.load().sessions_max;
        u32::try_from(load).unwrap_or(1_000).min(1_000)
    }
}

fn acceptor(identity: &Identity, end: &End) -> Result<TlsAcceptor, tls::Error> {
    Ok(TlsAcceptor::from(Arc::new(tls::hop_server(identity, &end.anchors, &end.clock.source())?)))
}

fn session_id(bytes: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(bytes.try_into().ok()?))
}
