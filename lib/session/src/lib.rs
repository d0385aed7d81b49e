//! Opens sessions with applications, and keeps them alive. Clients, gateways and portals are built on it.
//!
//! [`Client::start`] attaches to the brokers, and [`Client::open`] returns a [`Tunnel`], which is an ordinary stream.
//! `examples/request.rs` is a complete program.
//!
//! Invariants: application bytes leave only inside a TLS session whose other end is the connector named by the broker;
//! a denied target looks the same as one that does not exist.

pub mod applications;
mod attempt;
mod branding;
mod contacts;
pub mod credential;
pub mod dns;
mod echo;
pub mod egress;
mod endings;
mod error;
mod exit;
mod handshake;
mod hop;
pub mod ip;
pub mod local;
pub mod login;
mod moves;
mod names;
mod on_spare;
mod origin;
pub mod os;
mod overload;
mod ping;
mod platform;
mod posture;
pub mod refusals;
mod reopen;
mod roaming;
mod scope;
pub mod server_name;
mod setup;
mod sign_in;
mod source;
mod spares;
mod status;
pub mod tunnel;
mod turns;
pub mod udp;
mod visit;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use selvedge_link::clock::SignedClock;
use selvedge_link::dial::Via;
use selvedge_link::end::{End, stored_brokers};
use selvedge_link::enrol::EnrolKind;
use selvedge_link::state::{self, State, identity_path};
use selvedge_proto::cause;
use selvedge_proto::control::Zones;
use selvedge_proto::frame::Transport;
use selvedge_proto::identity::{AUTHORITIES_FILE, Kind, SpiffeId};
use selvedge_proto::tls::{self, Identity};
use selvedge_types::name::Host;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tracing::debug;

pub use echo::EchoOutcome;
pub use error::Error;
pub use login::Login;
pub use moves::mover;
pub use ping::Step;
pub use platform::Platform;
pub use scope::Scope;
pub use setup::Setup;
pub use sign_in::{LoggedIn, Options as SignInOptions, login, logout};
pub use status::{ExitStatus, Status};
pub use tunnel::Tunnel;

use local::{Guest, Running};
use origin::Origin;
use overload::{Caller, Recent, RetryBudget};
pub use selvedge_link::stream::Resolved;
use source::Own;
use turns::Turns;

/// How long to wait for another client that is starting or stopping on the same state directory.
const GUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a broker to say why a session ended; it may first ask the connector.
const ENDING_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client that stops waits for the last frames of its sessions to leave.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How to start a client.
#[derive(Clone, Debug)]
pub struct Options {
    /// The state directory that `enrol` created.
    pub state_dir: PathBuf,
    /// Where to dial instead of a broker's advertised edge address.
    pub via: Via,
}

/// A client. Cheap to clone.
///
/// Of several clients on one state directory, the first holds the control streams and the others request sessions
/// through it; when it ends, one of them takes over.
#[derive(Clone)]
pub struct Client(
    Arc<Inner>,
    /// Address of the workload that a gateway speaks for, or of the browser or phone that a portal speaks for.
    Option<IpAddr>,
    /// The grant of that browser or phone.
    Bytes,
    /// The interface that `client up` forwards connections from.
    Option<String>,
    /// Later addresses of that phone.
    Option<tokio::sync::watch::Receiver<IpAddr>>,
    /// Set if its sessions go through the exit.
    Option<exit::Route>,
);

struct Inner {
    options: Options,
    spiffe: SpiffeId,
    source: Mutex<Source>,
    hop: Mutex<HopTls>,
    contacts: contacts::Contacts,
    /// Why this process has given up resuming sessions.
    given_up: endings::Endings,
    /// See [`Client::has_stalled_since`].
    last_stall: parking_lot::Mutex<Option<tokio::time::Instant>>,
    finding: tokio::sync::Mutex<()>,
    /// The zones that another client last reported. After taking over, they apply until a broker sends its own.
    borrowed_zones: Mutex<Option<Zones>>,
    /// See [`Client::use_exit`].
    exit: std::sync::OnceLock<String>,
    platform: Platform,
    turns: Turns,
    budgets: Recent<Caller, RetryBudget>,
    /// For attempts to resume sessions, which may wait for a silent connector and must not delay new sessions.
    moves: Turns,
    /// For a portal's questions about grants, which anybody can cause.
    visits: Turns,
    /// The tasks that carry resumable sessions.
    carriers: tokio_util::task::TaskTracker,
    shutdown: CancellationToken,
}

#[derive(Clone)]
enum Source {
    Own(Arc<Own>),
    Guest,
}

impl Source {
    /// Opens the state directory, or finds the client that already runs on it.
    async fn find(options: &Options, platform: Platform, shutdown: &CancellationToken) -> Result<Self, Error> {
        let deadline = Instant::now() + GUEST_TIMEOUT;
        loop {
            let in_use = match End::open(&options.state_dir, options.via.clone()) {
                Ok(end) => return Ok(Self::Own(Own::start(end, platform, shutdown))),
                Err(error @ state::Error::InUse(_)) => error,
                Err(error) => return Err(error.into()),
            };
            match local::find(&options.state_dir).await {
                Running::Serving => return Ok(Self::Guest),
                Running::Suspended { lock } => {
                    debug!("the running client is suspended; taking over");
                    local::unseat(&options.state_dir, lock)?;
                }
                Running::No if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                Running::No => return Err(in_use.into()),
            }
        }
    }
}

/// TLS for opening end-to-end handshakes, built from the identity in use, or for a guest from its files as of `modified`.
struct HopTls {
    identity: Arc<Identity>,
    modified: [Option<SystemTime>; 2],
    connector: TlsConnector,
}

/// Why a user needs access that somebody has to approve.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plea {
    /// In the user's words.
    pub reason: String,
    /// For how long, in milliseconds; 0 for the cluster's default.
    pub life_ms: u64,
}

impl Client {
    /// Reads the state and attaches in the background, or finds the client that already runs on this state directory.
    pub async fn start(options: Options, platform: Platform) -> Result<Self, Error> {
        let state = State::load(&options.state_dir)?;
        if !matches!(state.spiffe.kind(), Kind::Client | Kind::Workload) {
            return Err(Error::NotAClient(options.state_dir.display().to_string()));
        }
        let shutdown = CancellationToken::new();
        let source = Source::find(&options, platform, &shutdown).await?;
        selvedge_proto::spawn(
            shutdown.clone().run_until_cancelled_owned(sign_in::deliver_sign_outs(options.state_dir.clone())),
        );
        Self::new(options, platform, state, source, shutdown)
    }

    /// The same for a gateway or portal, which has its state directory to itself.
    pub async fn start_as(kind: EnrolKind, options: Options) -> Result<Self, Error> {
        let state = State::load(&options.state_dir)?;
        if state.spiffe.kind() != kind.identity() {
            return Err(Error::OtherKind(options.state_dir.display().to_string(), kind));
        }
        let shutdown = CancellationToken::new();
        let own = Own::start(End::open(&options.state_dir, options.via.clone())?, Platform::default(), &shutdown);
        Self::new(options, Platform::default(), state, Source::Own(own), shutdown)
    }

    /// The same without posture and without a socket for other processes: a load generator has thousands on one machine.
    pub fn start_bare(options: Options) -> Result<Self, Error> {
        let (state, shutdown) = (State::load(&options.state_dir)?, CancellationToken::new());
        let own = Own::start_bare(End::open(&options.state_dir, options.via.clone())?, Platform::default(), &shutdown);
        Self::new(options, Platform::default(), state, Source::Own(own), shutdown)
    }

    fn new(
        options: Options,
        platform: Platform,
        state: State,
        source: Source,
        shutdown: CancellationToken,
    ) -> Result<Self, Error> {
        let turns = Turns::default();
        let hop = HopTls::load(&options.state_dir, &source)?;
        let (source, hop) = (Mutex::new(source), Mutex::new(hop));
        let (spiffe, finding) = (state.spiffe, tokio::sync::Mutex::default());
        Ok(Self(
            Arc::new(Inner {
                options,
                spiffe,
                source,
                hop,
                contacts: contacts::Contacts::default(),
                given_up: endings::Endings::default(),
                last_stall: None.into(),
                finding,
                borrowed_zones: Mutex::default(),
                exit: Default::default(),
                platform,
                turns,
                budgets: Recent::new(RetryBudget::new),
                moves: Turns::default(),
                visits: Turns::default(),
                carriers: tokio_util::task::TaskTracker::new(),
                shutdown,
            }),
            None,
            Bytes::new(),
            None,
            None,
            None,
        ))
    }

    /// A gateway's client that speaks for the workload with this address.
    pub fn speaking_for(&self, workload: IpAddr) -> Self {
        Self(self.0.clone(), Some(workload), Bytes::new(), None, None, None)
    }

    /// A client whose sessions are recorded as forwarded from this interface, if there is one.
    pub fn forwarding_from(&self, interface: Option<String>) -> Self {
        Self(self.0.clone(), self.1, self.2.clone(), interface, self.4.clone(), self.5)
    }

    /// Returns true if a broker has sent this process the private zones.
    pub fn knows_zones(&self) -> bool {
        self.own().is_ok_and(|own| own.end.zones.borrow().is_some())
    }

    /// Checks that this process has a usable control stream, and the zones.
    pub fn is_attached(&self) -> Result<(), Error> {
        let own = self.own()?;
        if self.knows_zones() && !own.links.usable().is_empty() { Ok(()) } else { Err(own.detached()) }
    }

    /// With whom it takes turns, if it speaks for somebody else.
    fn lane(&self) -> Option<String> {
        self.1.map(|_| self.origin().key())
    }

    fn origin(&self) -> Origin {
        Origin { source: self.source_text(), grant: self.2.to_vec() }
    }

    fn caller(&self) -> Caller {
        Caller::new(&self.source_text(), &self.2)
    }

    fn source_text(&self) -> String {
        self.1.map(|address| address.to_string()).unwrap_or_default()
    }

    fn own(&self) -> Result<Arc<Own>, Error> {
        match &*self.0.source.lock() {
            Source::Own(own) => Ok(own.clone()),
            Source::Guest => Err(Error::Local(
                "this operation needs exclusive use of the directory: stop that client first".to_owned(),
            )),
        }
    }

    /// Waits until at least one control stream is usable.
    pub async fn ready(&self, within: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + within;
        loop {
            match self.source().await? {
                Source::Own(own) => return own.ready(deadline.saturating_duration_since(Instant::now())).await,
                Source::Guest => {
                    let status = self.status_now().await?;
                    if status.brokers.iter().any(|broker| broker.usable) {
                        return Ok(());
                    }
                    if Instant::now() >= deadline {
                        let reason = status.last_error.unwrap_or_else(|| "timed out".to_owned());
                        return Err(Error::Detached(reason));
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Opens one session. A UDP session carries `selvedge_proto::frame::Datagram`s.
    ///
    /// If a broker fails before any byte was sent, others are tried.
    pub async fn open(&self, host: &str, port: u16, transport: Transport) -> Result<Tunnel, Error> {
        attempt::open(self, host, port, transport, None, None).await
    }

    /// Opens one TCP session for a program, whose name policies may ask for.
    pub async fn open_for(&self, program: Option<&str>, host: &str, port: u16) -> Result<Tunnel, Error> {
        attempt::open(self, host, port, Transport::Tcp, program, None).await
    }

    /// The same for a connection that has been accepted already. Its first bytes may be read and sent meanwhile.
    pub async fn open_accepted(
        &self,
        program: Option<&str>,
        local: &tokio::net::TcpStream,
        host: &str,
        port: u16,
    ) -> Result<Tunnel, Error> {
        attempt::open(self, host, port, Transport::Tcp, program, Some(local)).await
    }

    /// Finds out why a session broke off, in words for the user.
    pub async fn ending(&self, session: u128) -> String {
        let reason = timeout(ENDING_TIMEOUT, self.told_ending(session)).await.ok().flatten();
        reason.unwrap_or_else(|| "the connection to the broker was lost".to_owned())
    }

    /// Waits until it is known why a session has ended; `None` if this process cannot find out.
    async fn told_ending(&self, session: u128) -> Option<String> {
        let by_broker = async {
            let session = self.0.given_up.current_id(session);
            match self.source().await.ok()? {
                Source::Own(own) => Some(own.endings.of(session).await),
                Source::Guest => self.guest().await.ok()?.ending(session).await.ok(),
            }
        };
        tokio::select! {
            biased;
            reason = self.0.given_up.of(session) => Some(reason),
            reason = by_broker => reason,
        }
    }

    /// Explains the decision about a target, as far as policy discloses it. Without a port, about every port that the
    /// user may use at this host. With a `plea`, also requests the approval that access lacks.
    pub async fn why(&self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        if let Some(exit) = self.exit_for(host).await {
            return self.own()?.why(host, port, plea, exit).await;
        }
        let mut text = self.explanation(host, port, plea).await?;
        let passed = self.passed_on(host).await;
        if !passed.is_empty()
            && let Err(error) = self.lookup(host, false).await
            && self.may_pass_on(host, &error).await
        {
            text.push_str(passed);
        }
        Ok(match self.status_now().await?.overload_notice() {
            Some(notice) => format!("{text}\n{notice}"),
            None => text,
        })
    }

    /// What to add to the news that a name does not resolve.
    pub(crate) async fn passed_on(&self, host: &str) -> &'static str {
        match Host::parse(host) {
            Ok(Host::Name(name)) if self.scope(&name).await == Scope::Pass => {
                "\nthis name falls back to system DNS, because its zone is set to `pass` or it is in no private zone"
            }
            _ => "",
        }
    }

    pub(crate) async fn explanation(&self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        if let Ok(name) = Host::parse(host)
            && !self.is_private(&name).await?
        {
            return Err(Error::NotPrivate(host.to_owned()));
        }
        match self.source().await? {
            Source::Own(own) => own.why(host, port, plea, "").await,
            Source::Guest => self.guest().await?.why(host, port, plea).await,
        }
    }

    /// Ends the control streams if they belong to this client, and resets resumable sessions, so that no connector holds them.
    pub async fn stop(&self) {
        self.0.shutdown.cancel();
        self.0.carriers.close();
        // The connector then holds what is left until its hold time is over.
        let _ = timeout(STOP_TIMEOUT, self.0.carriers.wait()).await;
        let source = self.0.source.lock().clone();
        if let Source::Own(own) = source {
            own.stopped().await;
        }
    }

    /// A token that [`Self::stop`] cancels. Cancelling it does not stop the client.
    pub fn stop_token(&self) -> CancellationToken {
        self.0.shutdown.child_token()
    }

    /// Where to request sessions. If the running client has ended or is suspended, this one takes over.
    async fn source(&self) -> Result<Source, Error> {
        let own = || match &*self.0.source.lock() {
            Source::Own(own) if own.is_running() || self.0.shutdown.is_cancelled() => Some(Source::Own(own.clone())),
            _ => None,
        };
        if let Some(own) = own() {
            return Ok(own);
        }
        // One task at a time: the others then use what it has started.
        let _one = self.0.finding.lock().await;
        if let Some(own) = own() {
            return Ok(own);
        }
        let found = Source::find(&self.0.options, self.0.platform, &self.0.shutdown).await?;
        if let (Source::Own(own), Some(zones)) = (&found, self.0.borrowed_zones.lock().clone()) {
            own.end.zones.send_if_modified(|known| known.is_none() && known.replace(zones).is_none());
        }
        *self.0.source.lock() = found.clone();
        Ok(found)
    }

    /// Asks over this client's own control streams, or through the running client. If that ends meanwhile, asks again.
    async fn ask<T, A, B>(&self, own: impl Fn(Arc<Own>) -> A, guest: impl Fn(Guest) -> B) -> Result<T, Error>
    where
        A: Future<Output = Result<T, Error>>,
        B: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + GUEST_TIMEOUT;
        loop {
            if let Source::Own(source) = self.source().await? {
                return own(source).await;
            }
            let asking = async { guest(Guest::connect(&self.0.options.state_dir).await.map_err(Error::Gone)?).await };
            match asking.await {
                Err(Error::Gone(_)) if Instant::now() < deadline => {}
                answer => return answer,
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Becomes true with the device's first report about itself; `None` if the cluster has it already.
    fn first_report(&self) -> Option<watch::Receiver<bool>> {
        match &*self.0.source.lock() {
            Source::Own(own) if !*own.end.reported.borrow() => Some(own.end.reported.subscribe()),
            _ => None,
        }
    }

    async fn guest(&self) -> Result<Guest, Error> {
        let deadline = Instant::now() + GUEST_TIMEOUT;
        loop {
            match Guest::connect(&self.0.options.state_dir).await {
                Ok(guest) => return Ok(guest),
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                Err(error) => return Err(Error::Local(cause::describe(&error))),
            }
        }
    }

    /// TLS for opening end-to-end handshakes; reloaded after the certificate or its authorities have changed.
    fn hop_connector(&self) -> Result<TlsConnector, Error> {
        let mut hop = self.0.hop.lock();
        let source = self.0.source.lock().clone();
        let is_current = match &source {
            Source::Own(own) => Arc::ptr_eq(&own.end.identity.load(), &hop.identity),
            Source::Guest => modified(&self.0.options.state_dir) == hop.modified,
        };
        if !is_current {
            *hop = HopTls::load(&self.0.options.state_dir, &source)?;
        }
        Ok(hop.connector.clone())
    }
}

impl HopTls {
    fn load(dir: &Path, source: &Source) -> Result<Self, Error> {
        let modified = modified(dir);
        let (identity, anchors, clock) = match source {
            Source::Own(own) => (own.end.identity.load_full(), own.end.anchors.clone(), own.end.clock.clone()),
            Source::Guest => {
                let clock = SignedClock::default();
                let state = State::load(dir)?;
                clock.hear(stored_brokers(&state).map_or(0, |brokers| brokers.time_ms));
                (Arc::new(Identity::load(&identity_path(dir))?), Arc::new(state.anchors), clock)
            }
        };
        let config = tls::hop_client(&*identity, &anchors, Vec::new(), None, &clock.source())?;
        Ok(Self { identity, modified, connector: TlsConnector::from(Arc::new(config)) })
    }
}

fn modified(dir: &Path) -> [Option<SystemTime>; 2] {
    [identity_path(dir), dir.join(AUTHORITIES_FILE)].map(|path| path.metadata().and_then(|it| it.modified()).ok())
}
