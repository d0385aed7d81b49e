//! The edge: accepts connections of clients, workloads and connectors, decides sessions, and splices them.
//!
//! This crate cannot read the data of a session. Each folder uses only those before it in this list: `caller`, `registry`,
//! `offline`, `verdict`, `session`, `names`, `roles`, `server`, `peers`. All of them share the state in [`Edge`].
//!
//! # Invariants
//!
//! - A connection that presents neither a current knock nor a live ticket is closed without a byte and without
//!   cryptography (`server`).
//! - Nothing is admitted or forwarded without the freshness lease, except by an application's `offline_for`
//!   (`splice`, `offline`).
//! - Once a machine shows a member's signed checkpoint of history that the cluster has lost, nobody is admitted until
//!   the next epoch (`server::checkpoint`).
//! - A session enters its indexes before the state that it is decided on is read, so a concurrent change cannot miss
//!   it (`registry::sessions`).
//! - A session's open record is durable before its first byte is forwarded, and a refusal's record before the refusal
//!   is sent. Beyond 60 a minute, a caller's refusals share one record (`verdict::denials`).
//! - A refusal for lack of a lease is not a decision: it does not wait for its record, and has none beyond 60 a
//!   minute (`session::opens`).
//! - Only a caller whom an approval would admit learns that approval is required (`verdict::judge`).
//! - A portal's grant or token is checked at each `Open`. Without either, the caller must come from one of an open
//!   path's networks (`roles::portals`).
//! - A spare hop serves only the principal and sign-in that it was made for (`registry::spares`).
//! - A session whose path has died moves, or ends after its reconnect grace period. One that cannot be resumed is
//!   reset within 10 s (`session::silence`, `selvedge_proto::liveness`). Known gap: a suspended client leaves the
//!   application waiting until the idle timeout.
//! - A silent network only pauses a resumable session. A machine counts as dead if its healthy control stream closes
//!   unannounced and it stays away for 6 s; behind NAT or a load balancer, another stream must have stayed up. A
//!   silent gateway or portal whose kernel still acknowledges pings also counts as dead (`session::silence`,
//!   `session::keeper`).
//! - A control stream rests only while its sessions can outlast the rest. Neither the termination of a session nor
//!   the expiry of the lease waits for a rest to end (`pings`, `session::silence`).
//! - A session whose end is recorded without its connector gets a replicated tombstone, so no broker resumes it
//!   (`session::closed`).

mod caller;
mod ground;
mod limits;
mod metrics;
mod names;
mod offline;
mod pace;
mod peers;
mod pings;
mod registry;
mod roles;
mod server;
mod session;
pub mod splice;
#[cfg(test)]
mod tests;
mod told;
mod trace;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use selvedge_api::sessions::SessionInfo;
use selvedge_broker_audit::Log;
use selvedge_broker_core::decision::Decider;
use selvedge_broker_core::issuer::Issuer;
use selvedge_broker_core::overload::{Level, Overload};
use selvedge_broker_core::routing::{Load, Routing};
use selvedge_broker_core::secrets::Secrets;
use selvedge_domain::name::Host;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::Broker;
use selvedge_domain::{Id, State};
use selvedge_proto::clock::boot_ms;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Anchors;
use selvedge_proto::incoming::{Handover, Incoming};
use selvedge_proto::jobs::Job;
use selvedge_proto::relay::Machine;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::splice::Relay;
pub use caller::countries::Countries;
pub use caller::standing;
pub use ground::Ground;
pub use limits::{Limits, REFUSAL_FLOOR};
use names::query;
pub use offline::{
    OfflineApplication, OfflineOrder, OfflineStatus, OrderError, stored_shut_outs, window as offline_window,
};
pub use peers::fleet::{Fleet, FleetScope};
pub use peers::relay_service::RelayService;
use peers::{availability, exchange, fleet};
pub use registry::ends::{CONTROL_QUEUE_MAX, OPENS_IN_FLIGHT_MAX};
pub use registry::tickets::{PARKED_HOPS_MAX, TICKETS_PER_STREAM_MAX};
use registry::{ends, owed, sessions, tickets};
use roles::{agents, branding, posture, sightings};
pub use server::listener::{HANDSHAKES_MAX, PENDING_MAX, PENDING_PER_PREFIX_MAX, SHOW_TIMEOUT};
use server::{control, listener, strangers};
pub use server::{knock, push};
pub use session::dial::{CONFIRM_TIMEOUT, READY_TIMEOUT};
pub use session::enforce::Hook;
pub use session::keeper;
use session::{checks, closed, dial, drain, lease};
use verdict::{denials, inputs};

/// How long after the start it takes to learn what the other brokers know.
const WARMING: Duration = Duration::from_secs(3);
/// The same if that takes many messages.
const CATCHING_UP_MAX: Duration = Duration::from_secs(60);

/// The components of an edge.
pub struct Parts {
    /// This broker's name.
    pub name: String,
    /// Name of its region.
    pub region: String,
    /// The state, the lease, and access to the other brokers.
    pub ground: Arc<dyn Ground>,
    /// The cluster's trust anchors.
    pub anchors: Arc<Anchors>,
    /// `selvedge_proto::tls::edge_server` with [`selvedge_proto::tls::CONTROL_ALPN`]; replaced when this broker's
    /// certificate is.
    pub tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    /// Records decisions.
    pub audit: Log,
    /// Signs broker lists and certificate renewals; brokers without an issuer leave both to others.
    pub issuer: Option<Arc<Issuer>>,
    /// Evaluates policy.
    pub decider: Arc<Decider>,
    /// Measures and chooses paths.
    pub routing: Arc<Routing>,
    /// Opens the WireGuard keys of portal groups.
    pub secrets: Arc<Secrets>,
    /// Forwards bytes.
    pub relay: Relay,
    /// Initial limits.
    pub limits: Limits,
    /// Countries of addresses.
    pub countries: Countries,
    /// Where users and administrators find the `web` listener.
    pub public_url: String,
    /// Keeps the time of the last lease, and root's orders about offline access. Shut-outs are kept next to it.
    pub offline_file: std::path::PathBuf,
}

/// The edge of this broker.
pub struct Edge {
    name: String,
    region: String,
    ground: Arc<dyn Ground>,
    anchors: Arc<Anchors>,
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    audit: Log,
    issuer: Option<Arc<Issuer>>,
    decider: Arc<Decider>,
    routing: Arc<Routing>,
    secrets: Arc<Secrets>,
    relay: Relay,
    overload: Arc<Overload>,
    gate: Arc<ground::LeaseGate>,
    offline: offline::Offline,
    runtime: tokio::runtime::Handle,
    ends: ends::Ends,
    agents: agents::Agents,
    fleet: fleet::Cache,
    /// The version on the download page, by platform.
    client_packages: ArcSwap<BTreeMap<String, selvedge_types::Version>>,
    tickets: Arc<tickets::Tickets>,
    sessions: Arc<sessions::Sessions>,
    spare_count: Arc<std::sync::atomic::AtomicU32>,
    dials: dial::Dials,
    checks: checks::Checks,
    closed: closed::Closed,
    queries: query::Queries,
    canonical: names::cache::Cache,
    existing: names::exists::Known,
    pinged: names::echo::Recorded,
    pings: names::query::Queries,
    candidates: names::reachable::Candidates,
    turns: server::destinations::Turns,
    moving: session::move_queue::Queue,
    reached: server::reached::Reached,
    handover: std::sync::OnceLock<Handover>,
    owed: Arc<owed::Owed>,
    knocks: knock::Knocks,
    checkpoint: watch::Sender<server::checkpoint::Newest>,
    renewals: pace::Pace,
    /// Renewals that a change of the certificate authority calls for, by the serial of the old certificate.
    rotations: pace::Pace<String>,
    reports: pace::Pace,
    logos: pace::Pace,
    refused_phones: pace::Pace,
    too_old_logged: pace::Pace,
    sightings: sightings::Pending,
    locations: roles::locations::Pending,
    strangers: strangers::Counted,
    denials: denials::Recent,
    /// Refusals for lack of a quorum. They have their own limit, so that they cannot hide a denial.
    outage_refusals: denials::Recent,
    recorded: inputs::Recorded,
    recent_states: verdict::accounts::RecentStates,
    /// Principal and segment of sessions that have left the indexes, and whose end is not recorded yet.
    closing: selvedge_proto::places::Places<(Principal, Id)>,
    brokers: watch::Sender<Option<selvedge_proto::control::Brokers>>,
    draining: AtomicBool,
    /// Ends are told to use other brokers, because this one cannot write audit records.
    unrecorded: AtomicBool,
    cut_by_drain: AtomicU64,
    started: Instant,
    /// When renewals of the lease were last overdue.
    unsteady_at: parking_lot::Mutex<Instant>,
    limits: ArcSwap<Limits>,
    countries: ArcSwap<Countries>,
    public_url: String,
}

impl Edge {
    /// Creates an edge that does not serve yet. Must be called on the runtime that the edge will use.
    pub fn new(parts: Parts) -> Arc<Self> {
        metrics::describe();
        let Parts {
            name,
            region,
            ground,
            anchors,
            tls,
            audit,
            issuer,
            decider,
            routing,
            secrets,
            relay,
            limits,
            countries,
            public_url,
            offline_file,
        } = parts;
        Arc::new(Self {
            name,
            region,
            gate: Arc::new(ground::LeaseGate::new(ground.clone())),
            offline: offline::Offline::open(offline_file, &ground.state()),
            ground,
            anchors,
            tls,
            audit,
            issuer,
            decider,
            routing,
            secrets,
            relay,
            overload: Arc::default(),
            runtime: tokio::runtime::Handle::current(),
            ends: ends::Ends::default(),
            agents: agents::Agents::default(),
            fleet: fleet::Cache::default(),
            client_packages: ArcSwap::default(),
            tickets: Arc::default(),
            sessions: Arc::default(),
            spare_count: Arc::default(),
            dials: dial::Dials::default(),
            checks: checks::Checks::default(),
            closed: closed::Closed::default(),
            queries: query::Queries::default(),
            canonical: names::cache::Cache::default(),
            existing: names::exists::Known::default(),
            pinged: names::echo::Recorded::default(),
            pings: names::query::Queries::for_pings(),
            candidates: names::reachable::Candidates::default(),
            turns: server::destinations::Turns::default(),
            moving: Default::default(),
            reached: server::reached::Reached::default(),
            handover: std::sync::OnceLock::new(),
            owed: Arc::default(),
            knocks: knock::Knocks::default(),
            checkpoint: watch::Sender::new(None),
            renewals: pace::Pace::new(control::RENEWAL_INTERVAL_MIN),
            rotations: pace::Pace::new(control::RENEWAL_INTERVAL_MIN),
            reports: pace::Pace::new(posture::REPORT_INTERVAL_MIN),
            logos: pace::Pace::new(branding::LOGO_INTERVAL_MIN),
            too_old_logged: pace::Pace::new(control::TOO_OLD_LOG_INTERVAL),
            refused_phones: pace::Pace::new(roles::phones::REFUSAL_RECORD_INTERVAL),
            sightings: sightings::Pending::default(),
            locations: roles::locations::Pending::default(),
            strangers: strangers::Counted::default(),
            denials: denials::Recent::default(),
            outage_refusals: denials::Recent::default(),
            closing: Default::default(),
            recorded: inputs::Recorded::default(),
            recent_states: Default::default(),
            brokers: watch::Sender::new(None),
            draining: AtomicBool::new(false),
            unrecorded: AtomicBool::new(false),
            cut_by_drain: AtomicU64::new(0),
            started: Instant::now(),
            unsteady_at: Instant::now().into(),
            limits: ArcSwap::from_pointee(limits),
            countries: ArcSwap::from_pointee(countries),
            public_url,
        })
    }

    /// Serves the edge listener and the background tasks until `stop`.
    ///
    /// **Errors**: if the listener fails permanently.
    pub async fn serve(self: &Arc<Self>, listener: Incoming, stop: CancellationToken) -> std::io::Result<()> {
        self.handover.get_or_init(|| listener.handover());
        listener::serve(self.clone(), listener, stop).await
    }

    /// A way to give the listener further connections; none unless it serves.
    pub fn handover(&self) -> Option<Handover> {
        self.handover.get().cloned()
    }

    /// The jobs that also run on a broker whose edge listener is off.
    pub fn jobs(self: &Arc<Self>) -> [Job; 12] {
        let availability = |edge: Arc<Self>| availability::run(edge.routing.clone(), edge.ground.clone());
        [
            Job::restarting("load-probe", self.clone(), Self::probe_load),
            Job::restarting("device-sightings", self.clone(), sightings::record),
            Job::restarting("server-addresses", self.clone(), roles::locations::record),
            Job::restarting("broker-exchange", self.clone(), exchange::run),
            Job::restarting("connector-availability", self.clone(), availability),
            Job::restarting("broker-list", self.clone(), push::keep_list),
            // A restart would forget for how long sessions have been without a lease.
            Job::vital("session-lease", lease::watch(self.clone())),
            Job::restarting("offline-access", self.clone(), offline::follow_lease),
            Job::restarting("offline-grants", self.clone(), offline::prepare),
            Job::restarting("drain", self.clone(), drain::follow),
            Job::restarting("stranger-records", self.clone(), strangers::report),
            Job::restarting("denial-records", self.clone(), denials::report),
        ]
    }

    /// The admission control of this broker, which all its listeners share.
    pub fn overload(&self) -> &Arc<Overload> {
        &self.overload
    }

    async fn probe_load(self: Arc<Self>) {
        let journal = self.audit.journal();
        self.overload.probe(|| journal.head().0.saturating_sub(journal.durable_seq())).await;
    }

    /// Updates what this broker reports about itself, which path selection uses.
    fn say_own(&self) {
        if self.overload.level() == Level::Overloaded {
            self.routing.note_overloaded();
        }
        let load = Load {
            draining: self.sends_away(),
            sessions: self.session_count() as u64,
            sessions_cut: self.cut_by_drain.load(Ordering::Relaxed),
        };
        self.routing.set_own(self.ground.lease_open(), load);
    }

    /// The connectors, gateways, agents and portals that are attached to this broker or to one that it hears from, by
    /// ID. For those attached to several, this broker's own view wins.
    pub fn machines(&self) -> BTreeMap<Id, Machine> {
        let mut all = BTreeMap::new();
        all.extend(self.ends.of_machines().iter().filter_map(|end| Some((end.subject, end.as_machine()?))));
        all.extend(self.routing.machines_elsewhere(|id| !all.contains_key(id)));
        all
    }

    /// The current sessions, oldest first.
    pub fn sessions(&self) -> Vec<SessionInfo> {
        let mut sessions: Vec<SessionInfo> =
            self.sessions.all().iter().filter(|it| is_shown(it)).map(|s| SessionInfo::from(&**s)).collect();
        // Of two legs of a session, the one that has a hop.
        sessions.sort_by(|a, b| (a.started_ms, &a.session, a.paused).cmp(&(b.started_ms, &b.session, b.paused)));
        sessions.dedup_by(|a, b| a.session == b.session);
        sessions
    }

    /// Principal and segment of each session that has carried data, until its end is recorded.
    pub fn in_use(&self) -> Vec<(Principal, Id)> {
        let open = self.sessions().into_iter().filter(|it| it.carried || it.paused);
        let open = open.filter_map(|it| Some((it.principal.parse().ok()?, it.segment?.parse().ok()?)));
        open.chain(self.closing.holders()).collect()
    }

    /// The connector through which a principal has a session with a host at this broker.
    pub fn connector_in_use(&self, principal: Principal, host: &Host) -> Option<Id> {
        self.sessions.connector_in_use(principal, host)
    }

    /// Closes the sessions that an administrator means, and returns them.
    pub fn cut(&self, is_meant: impl Fn(&SessionInfo) -> bool) -> Vec<SessionInfo> {
        let mut cut = Vec::new();
        for session in self.sessions.all() {
            let info = SessionInfo::from(&*session);
            if is_meant(&info) && is_shown(&session) {
                session.cut_for(SessionCode::ClosedByAdmin);
                cut.push(info);
            }
        }
        cut.dedup_by(|a, b| a.session == b.session);
        cut
    }

    /// Number of current sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The current limits.
    pub fn limits(&self) -> Limits {
        **self.limits.load()
    }

    /// Changes the limits. Existing sessions and streams are not affected.
    pub fn set_limits(&self, limits: Limits) {
        self.limits.store(Arc::new(limits));
    }

    /// Replaces the countries of addresses, for callers that attach from now on.
    pub fn set_countries(&self, countries: Countries) {
        self.countries.store(Arc::new(countries));
    }

    /// Returns true if this broker can tell the countries of addresses.
    pub fn has_countries(&self) -> bool {
        self.countries.load().are_known()
    }

    /// The signed list of brokers for ends; `None` until an issuer has signed one and it has reached this broker.
    pub fn broker_list(&self) -> Option<selvedge_proto::control::Brokers> {
        self.brokers.borrow().clone()
    }

    /// Returns true shortly after the start, when this broker may not know yet who reaches what, but others may.
    fn is_warming(&self, state: &State) -> bool {
        let unheard = |broker: &Broker| !broker.removed && !self.routing.alive(broker.node);
        let age = self.started.elapsed();
        (age < WARMING && state.rows::<Broker>().any(|broker| unheard(&broker)))
            || (age < CATCHING_UP_MAX && self.routing.is_catching_up())
    }

    /// How much of the lease to report to a connector.
    fn lease_left_for(&self, connector: Id) -> u64 {
        self.owed.left_ms(connector, boot_ms(), self.ground.lease_left_ms())
    }
}

/// A request to resume a session is not that session until its connector has agreed.
fn is_shown(session: &sessions::Session) -> bool {
    session.leg.resumes.is_none() || session.leg.is_resumable()
}

/// A random 128-bit number.
fn random_u128() -> Option<u128> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    Some(u128::from_be_bytes(bytes))
}
