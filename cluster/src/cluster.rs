//! The handle through which the broker uses this crate.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use selvedge_domain::command::InitCluster;
use selvedge_domain::decide::VERSION;
use selvedge_domain::{Asker, Body, Envelope, Id, State, limits};
use selvedge_proto::jobs::{Job, Jobs};
use selvedge_proto::peer as wire;
use selvedge_proto::peer::change_request::Change;
use selvedge_proto::peer::peer_client::PeerClient;
use selvedge_proto::peer::peer_server::PeerServer;
use selvedge_proto::peer::raft_server::RaftServer;
use selvedge_storage::engine::segments::Segments;
use selvedge_storage::engine::{self, Engine};
use selvedge_storage::room::{Room, Roomy, open_with};
use selvedge_storage::state::StateStore;
use selvedge_storage::sync_times::SyncTimes;
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Request;

use crate::blocking::Worker;
use crate::config::Options;
use crate::conversion::{self, Conversion};
use crate::core::Core;
use crate::error::{Error, Fatal, ProposeError};
use crate::health::disks::Disks;
use crate::health::status::{Status, status};
use crate::health::trouble::{self, Trouble};
use crate::health::watchdog;
use crate::housekeeping;
use crate::journal;
use crate::journal::events::{self, Frame};
use crate::lease::enforce::{self, Enforced};
use crate::lease::read::{self, Mode, Read};
use crate::lease::{Lease, surely_over_ms};
use crate::membership;
use crate::membership::autopilot::{self, AutopilotChange};
use crate::metrics;
use crate::peers::acquaintance::{self, Acquaintances};
use crate::peers::dial::{Dialer, PeerChannel, Purpose};
use crate::peers::listen;
use crate::peers::reach;
use crate::peers::reports;
use crate::peers::service::PeerService;
use crate::peers::transport::Listener;
use crate::published::{HashesAt, Published, ToEnforce};
use crate::raft::log_store::LogStore;
use crate::raft::machine::Machine;
use crate::raft::network::{MESSAGE_BYTES_MAX, Network, RAFT_MESSAGE_BYTES_MAX};
use crate::raft::service::RaftService;
use crate::raft::snapshot::{self, SnapshotHead, Snapshots};
use crate::raft::types::seeded;
use crate::restore;
use crate::time::stamp;
use crate::writes::leader;
use crate::writes::propose::Done;
use crate::writes::queue::{Pending, QUEUE_COMMANDS_MAX, Shares};
use crate::writes::trial::IfRejected;

const SNAPSHOT_DIR: &str = "snapshots";
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);

/// This broker's part in the cluster. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    core: Arc<Core>,
    runtime: tokio::runtime::Handle,
    /// The runtime that started it.
    caller: tokio::runtime::Handle,
}

impl Cluster {
    /// Opens the stores and starts Raft and the peer listener. A broker with a new directory belongs to no cluster
    /// until [`Cluster::initialize`] or [`Cluster::join`].
    ///
    /// **Errors**: storage, the listener.
    pub async fn start(options: Options) -> Result<Self, Error> {
        let (dir, log_path, state_path) =
            (options.dir.path().to_owned(), options.dir.log_path(), options.dir.state_path());
        let open = move || {
            let log = open_with(&dir, || Segments::open(&log_path));
            (log, open_with(&dir, || engine::open_state(&state_path)))
        };
        let (log, state) = options.blocking.run(move || Ok(open())).await.map_err(Error::State)?;
        let (dir, log_path, state_path) =
            (options.dir.path().to_owned(), options.dir.log_path(), options.dir.state_path());
        let ballast_bytes = options.preset.ballast_bytes();
        let room = options.blocking.run(move || {
            let room = Room::new(&[&dir, &log_path, &state_path], ballast_bytes);
            Ok(room.and_then(|room| room.lay_ballast().map(|()| Arc::new(room))))
        });
        let room = room.await.map_err(Error::State)??;
        let (log, state) = (Roomy::shared(Arc::new(log?), &room), Roomy::shared(state?, &room));
        Self::launch(options, log, state, Some(room)).await
    }

    /// [`Cluster::start`] with other engines than the directory's own.
    ///
    /// **Errors**: as [`Cluster::start`].
    pub async fn start_on(options: Options, log: Arc<dyn Engine>, state: Arc<dyn Engine>) -> Result<Self, Error> {
        Self::launch(options, log, state, None).await
    }

    async fn launch(
        options: Options,
        log: Arc<dyn Engine>,
        state: Arc<dyn Engine>,
        room: Option<Arc<Room>>,
    ) -> Result<Self, Error> {
        metrics::describe();
        let caller = tokio::runtime::Handle::current();
        let runtime = options.runtime.clone().unwrap_or_else(|| caller.clone());
        let started = runtime.spawn(boxed_start(options, log, state, room));
        let core = started.await.map_err(|_| Error::Raft("startup panicked".to_owned()))??;
        // A hung disk may block Raft's only thread.
        core.jobs.start(Job::vital("disk-watchdog", watchdog::watch_writes(core.clone())).ending_itself());
        Ok(Self { core, runtime, caller })
    }

    /// Makes this broker the first voter of a new cluster and writes the first command. Once, on an empty directory.
    ///
    /// **Errors**: [`Error::Initialize`] if the cluster is already initialised or the command is refused.
    pub async fn initialize(&self, init: InitCluster) -> Result<Done, Error> {
        if init.cluster_id != self.core.cluster_id {
            return Err(Error::Initialize(
                "the cluster ID differs from the one this broker was started with".to_owned(),
            ));
        }
        // A start that was interrupted between the two steps continues here; the log refuses a second initialisation.
        let raft = &self.core.raft;
        if !raft.is_initialized().await.map_err(|error| Error::Raft(error.to_string()))? {
            let members = BTreeSet::from([self.core.node]);
            raft.initialize(members).await.map_err(|error| Error::Initialize(error.to_string()))?;
        }
        let done = self.core.propose_first(Body::InitCluster(init)).await;
        done.map_err(|error| Error::Initialize(error.to_string()))
    }

    /// Asks the brokers at these addresses in turn to make this one a learner; `advertised` is its own peer address.
    ///
    /// **Errors**: [`Error::Membership`] with the last broker's answer.
    pub async fn join(&self, addresses: &[String], advertised: &str) -> Result<(), Error> {
        let mut why = "no address given".to_owned();
        for address in addresses {
            let mut client = PeerClient::new(self.core.dialer.channel_to_address(address));
            let join = wire::JoinRequest { address: advertised.to_owned(), version: VERSION };
            let mut request = Request::new(join);
            request.set_timeout(JOIN_TIMEOUT);
            use wire::change_reply::Result as Reply;
            match tokio::time::timeout(JOIN_TIMEOUT, client.join(request)).await {
                Ok(Ok(reply)) => match reply.into_inner().result {
                    Some(Reply::Done(_)) => return Ok(()),
                    Some(Reply::Failed(reason) | Reply::Later(reason)) => why = format!("`{address}`: {reason}"),
                    Some(Reply::Refused(refused)) => why = format!("`{address}`: {}", refused.message),
                    Some(Reply::NotLeader(_)) | None => why = format!("`{address}`: no leader"),
                },
                Ok(Err(status)) => why = format!("`{address}`: {}", crate::error::status_text(&status)),
                Err(_) => why = format!("`{address}`: timed out"),
            }
        }
        Err(Error::Membership(why))
    }

    /// Makes an enrolled broker a learner; `address` is its peer address until the registry has one.
    ///
    /// **Errors**: [`Error::Membership`], [`Error::Refused`].
    pub async fn add_learner(&self, asker: &Asker, node: u64, address: &str) -> Result<(), Error> {
        let add = wire::AddLearner { node, address: address.to_owned() };
        membership::change(&self.core, asker, Change::AddLearner(add)).await
    }

    /// Makes a learner a voter once it has caught up. An owner can promote any broker with the role; a broker, only
    /// itself.
    ///
    /// **Errors**: [`Error::Membership`], [`Error::Refused`].
    pub async fn promote(&self, asker: &Asker, node: u64) -> Result<(), Error> {
        membership::change(&self.core, asker, Change::Promote(node)).await
    }

    /// Makes a voter a learner. If it leads, it hands the leadership over first.
    ///
    /// **Errors**: the remaining voters would have no quorum; the asker is no owner.
    pub async fn demote(&self, asker: &Asker, node: u64) -> Result<(), Error> {
        membership::change(&self.core, asker, Change::Demote(node)).await
    }

    /// What the autopilot does from now on while this broker leads.
    pub fn autopilot_changes(&self) -> broadcast::Receiver<AutopilotChange> {
        self.core.autopilot_changes.subscribe()
    }

    /// Drops a voter or learner that the registry lists as removed, on behalf of an owner.
    ///
    /// **Errors**: [`Error::Membership`], [`Error::Refused`].
    pub async fn remove(&self, asker: &Asker, node: u64) -> Result<(), Error> {
        membership::change(&self.core, asker, Change::Remove(node)).await
    }

    /// Transfers leadership on behalf of an owner, to the given voter or to the one with the longest log.
    ///
    /// **Errors**: [`Error::Membership`], [`Error::Refused`].
    pub async fn transfer_leader(&self, asker: &Asker, to: Option<u64>) -> Result<(), Error> {
        membership::change(&self.core, asker, Change::TransferLeader(to.unwrap_or(0))).await
    }

    /// Transfers leadership, if this broker has it, to the given voter or to the one with the longest log.
    ///
    /// **Errors**: [`Error::Membership`].
    pub async fn hand_over(&self, to: Option<u64>) -> Result<(), Error> {
        membership::transfer(&self.core, to).await
    }

    /// Proposes a command through this broker, whichever one leads. Returns once this broker has applied it; internal
    /// retries are applied once. With `idempotency` (SHA-256 of caller and key), so are the caller's own retries, for
    /// 24 h. The command is tried first, and refused if it panics or takes too long.
    ///
    /// **Errors**: see [`ProposeError`].
    /// **Cancel safety**: a dropped call may still be applied.
    pub async fn propose(&self, asker: Asker, body: Body, idempotency: Option<[u8; 32]>) -> Result<Done, ProposeError> {
        self.core.propose(asker, body, idempotency).await
    }

    /// [`Cluster::propose`], but without `idempotency`, a command that the newest state rejects does not enter the log.
    ///
    /// **Errors**: see [`ProposeError`].
    pub async fn propose_checked(
        &self,
        asker: Asker,
        body: Body,
        idempotency: Option<[u8; 32]>,
    ) -> Result<Done, ProposeError> {
        self.core.propose_with(asker, body, idempotency, IfRejected::Refuse).await
    }

    /// The current state on this broker, which may lag behind.
    pub fn state(&self) -> Arc<State> {
        self.core.published.state()
    }

    /// The state on this broker, as it changes.
    pub fn subscribe(&self) -> watch::Receiver<Arc<State>> {
        self.core.published.subscribe()
    }

    /// Returns a state that includes everything committed before the call, on any broker.
    ///
    /// **Errors**: [`Error::Unavailable`] without a leader that has a quorum, [`Error::TimedOut`].
    pub async fn linearizable(&self, wait: Duration) -> Result<Arc<State>, Error> {
        self.core.linearizable(wait).await
    }

    /// Returns a state no older than `seen`, if given, and its maximum age.
    ///
    /// **Errors**: [`Error::Unavailable`], [`Error::TimedOut`]; [`Error::Reset`] if `seen` is from an epoch that has
    /// ended; [`Error::Behind`] if this broker does not reach `seen` within `wait`.
    pub async fn read(&self, mode: Mode, seen: Option<Id>, wait: Duration) -> Result<Read, Error> {
        self.core.read(mode, seen, wait).await
    }

    /// Waits until this broker has applied a position.
    ///
    /// **Errors**: [`Error::Unavailable`] if this broker stops.
    pub async fn wait_applied(&self, position: Id) -> Result<Arc<State>, Error> {
        self.core.wait_applied(position).await
    }

    /// Waits, for at most `wait`, until no broker acts on the state before `position`, which is committed.
    pub async fn enforced(&self, position: Id, wait: Duration) -> Enforced {
        enforce::everywhere(&self.core, position, wait).await
    }

    /// The position up to which this broker has enforced the log.
    pub fn enforced_position(&self) -> Id {
        *self.core.confirmed.borrow()
    }

    /// Returns true if, within `wait`, a majority of the voters reports all events applied here before the call.
    pub async fn confirm_history(&self, wait: Duration) -> bool {
        reports::confirm_history(&self.core, wait).await
    }

    /// Returns the journal's chained hash after an applied event; `None` if this broker lacks the events before it.
    ///
    /// **Errors**: [`Error::State`] if the journal cannot be read.
    pub async fn journal_hash_at(&self, seq: u64) -> Result<Option<Vec<u8>>, Error> {
        let store = self.core.store.clone();
        let read = move || journal::hash_at(&store, seq).map_err(std::io::Error::other);
        self.core.blocking.run(read).await.map_err(Error::State)
    }

    /// Returns the events of the command that ends at `position`, which this broker has applied.
    ///
    /// **Errors**: [`Error::Compacted`] if the journal no longer holds them.
    pub async fn events_of(&self, position: Id) -> Result<Vec<Envelope>, Error> {
        let mut reader = crate::journal::commands::Reader::new(self.core.store.clone());
        self.core.blocking.run(move || Ok(reader.command(position.seq))).await.map_err(Error::State)?
    }

    /// [`Cluster::events_of`] for many commands, each with its own result. Fastest in the order of the log.
    pub async fn events_of_each(&self, positions: Vec<Id>) -> Result<Vec<Result<Vec<Envelope>, Error>>, Error> {
        let mut reader = crate::journal::commands::Reader::new(self.core.store.clone());
        let read = move || Ok(positions.iter().map(|position| reader.command(position.seq)).collect());
        self.core.blocking.run(read).await.map_err(Error::State)
    }

    /// Returns the position of the first event at or after a time (cluster time, milliseconds), or of the last event if
    /// all are older.
    ///
    /// **Errors**: [`Error::Elsewhere`] while this broker lacks older events that may include it.
    pub async fn first_event_since(&self, time_ms: u64) -> Result<Id, Error> {
        events::first_since(&self.core, time_ms).await
    }

    /// Streams events from a position on, then live ones without end, with bookmarks in between. Epoch 0 stands for
    /// this broker's epoch.
    ///
    /// **Errors**: [`Error::Compacted`], [`Error::Elsewhere`], [`Error::Reset`], [`Error::Slow`]; each ends the stream.
    pub fn events(&self, from: Id) -> impl Stream<Item = Result<Frame, Error>> + Send + 'static {
        events::watch(self.core.clone(), from)
    }

    /// [`Cluster::events`] without a task and a queue in between, for readers within this broker. They do not count as
    /// watchers, and are never disconnected for being slow.
    pub fn events_unqueued(&self, from: Id) -> impl Stream<Item = Result<Frame, Error>> + Send + 'static {
        events::frames(self.core.clone(), from)
    }

    /// Writes the state applied on this broker to a new file, durably. The file gets its name only when it is complete.
    ///
    /// **Errors**: [`Error::State`]; an existing file is left alone.
    pub async fn save_snapshot(&self, path: PathBuf) -> Result<SnapshotHead, Error> {
        let store = self.core.store.clone();
        self.core.blocking.run(move || snapshot::save(&store, &path)).await.map_err(Error::State)
    }

    /// The records of a state's history, newest first. Reading them blocks.
    pub fn history(&self, of: &State) -> crate::HistoryRecords {
        crate::HistoryRecords::new(self.core.store.clone(), of.history().number)
    }

    /// Writes the whole history as a stream, for a backup. Blocks.
    pub fn export_history(&self, to: impl std::io::Write) -> std::io::Result<()> {
        self.core.store.export_history(to).map_err(std::io::Error::other)
    }

    /// Collects what was committed after a cursor, for a backup. Blocks.
    pub fn piece_after(
        &self,
        cursor: &crate::restore::piece::Cursor,
    ) -> std::io::Result<crate::restore::piece::Collected> {
        crate::restore::piece::collect(&self.core, cursor)
    }

    /// This broker's freshness lease.
    pub fn lease(&self) -> &Arc<Lease> {
        &self.core.lease
    }

    /// Milliseconds after which nobody still relies on the remaining lease time that this broker has reported so far,
    /// whatever their clock.
    pub fn lease_told_over_ms(&self) -> u64 {
        let lease_ms = self.core.longest_lease_ms();
        self.core.lease.left_ms() + (surely_over_ms(lease_ms) - lease_ms)
    }

    /// Cluster time, milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.core.published.now_ms()
    }

    /// The time by which to judge what is old enough to delete: cluster time, or earlier while that may be ahead.
    pub fn retention_ms(&self) -> u64 {
        self.core.retention_ms()
    }

    /// This machine's wall clock, milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        self.core.clock.wall_ms()
    }

    /// A connection to another broker, for services that the broker registers next to this crate's.
    pub fn channel(&self, node: u64) -> PeerChannel {
        // Otherwise it stays on the runtime of its first user, which may have a low priority.
        let _entered = self.caller.enter();
        self.core.dialer.channel(node, Purpose::Extra)
    }

    /// Like [`Cluster::channel`], for large transfers. A call fails when its connection stops making progress, so a
    /// deadline should include [`crate::transfer_time`].
    pub fn bulk_channel(&self, node: u64) -> PeerChannel {
        let _entered = self.caller.enter();
        self.core.dialer.channel(node, Purpose::Bulk)
    }

    /// Also judges this broker's disks by another writer, whose files are in `dir`.
    pub fn watch_disk(&self, times: Arc<SyncTimes>, dir: PathBuf) {
        self.core.disks.watch(times, dir);
    }

    /// Sets how long a write to the log or the state may be pending before this broker stops.
    pub fn set_disk_stall_limit(&self, limit: Duration) {
        self.core.disks.stall_limit_ms.store(limit.as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns true if this broker's disk is slow, and that of `node` is known to be faster.
    pub fn has_faster_disk(&self, node: u64) -> bool {
        self.core.has_faster_disk(node)
    }

    /// What slows the cluster down, as observed by the brokers that this one hears from.
    pub fn troubles(&self) -> Vec<Trouble> {
        trouble::all(&self.core)
    }

    /// Returns true while this broker holds what a release before 0.6.0 stored. Its state may lack committed changes.
    pub fn is_unconverted(&self) -> bool {
        self.core.conversion.is_pending()
    }

    /// This broker's node ID.
    pub fn node(&self) -> u64 {
        self.core.node
    }

    /// Returns true if this broker leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.core.leads()
    }

    /// The hashes after recently applied entries, from `index` on, in order.
    pub fn hashes(&self, index: u64) -> Vec<HashesAt> {
        self.core.published.hashes_from(index)
    }

    /// How many entries this process has found void. Each one is a bug in the leader that decided it.
    pub fn void_entries(&self) -> u64 {
        self.core.published.void_entries()
    }

    /// The cluster as seen from this broker.
    pub fn status(&self) -> Status {
        status(&self.core)
    }

    /// The runner of this broker's jobs. A vital one that fails becomes [`Fatal::Job`].
    pub fn jobs(&self) -> &Jobs {
        &self.core.jobs
    }

    /// Waits until this broker must stop, and returns the reason.
    pub async fn fatal(&self) -> Fatal {
        let mut fatal = self.core.fatal.subscribe();
        let found = fatal.wait_for(Option::is_some).await;
        match found.ok().and_then(|fatal| fatal.clone()) {
            Some(fatal) => fatal,
            // Cannot happen: `self` holds the sender.
            None => std::future::pending().await,
        }
    }

    /// Transfers leadership, if this broker has it, and stops.
    pub async fn shutdown(&self) {
        if self.core.leads() && membership::transfer(&self.core, None).await.is_ok() {
            let mut left = 60;
            while self.core.leads() && left > 0 {
                tokio::time::sleep(TRANSFER_TIMEOUT / 60).await;
                left -= 1;
            }
        }
        self.stop().await;
    }

    /// Stops at once, as a crash would, but releases the directory for another start.
    pub async fn stop(&self) {
        let core = self.core.clone();
        let stopped = self.runtime.spawn(async move {
            core.stop.cancel();
            if core.raft.shutdown().await.is_err() {
                tracing::warn!("raft did not shut down cleanly");
            }
            let store = core.store.clone();
            let written = core.blocking.run(move || store.flush().map_err(std::io::Error::other));
            match tokio::time::timeout(STOP_TIMEOUT, written).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "latest state changes not written; the log has them"),
                Err(_) => tracing::warn!("writing the latest state changes timed out; the log has them"),
            }
            // So that a copy restored over this directory later is recognised as one.
            if !core.acquaintances.is_copy()
                && let Err(error) = housekeeping::mark_original(&core).await
            {
                tracing::warn!(%error, "cannot mark the data directory; an old copy restored over it may go unnoticed");
            }
            core.tasks.close();
            if tokio::time::timeout(STOP_TIMEOUT, core.tasks.wait()).await.is_err() {
                tracing::warn!("some tasks are still running");
            }
        });
        // Fails only together with the runtime.
        let _ = stopped.await;
    }
}

/// An `async fn` is compiled in each crate that awaits it, and this one contains most of openraft.
#[inline(never)]
fn boxed_start(
    options: Options,
    log: Arc<dyn Engine>,
    state: Arc<dyn Engine>,
    room: Option<Arc<Room>>,
) -> BoxFuture<'static, Result<Arc<Core>, Error>> {
    Box::pin(start(options, log, state, room))
}

async fn start(
    options: Options,
    log: Arc<dyn Engine>,
    state: Arc<dyn Engine>,
    room: Option<Arc<Room>>,
) -> Result<Arc<Core>, Error> {
    let node = options.dir.node_id();
    let blocking = options.blocking.clone();
    let log = blocking.open_log(log).await.map_err(Error::State)??;
    let (own_log, dir, is_on_trial) = (log.clone(), options.dir.clone(), options.is_on_trial);
    let open = move || {
        let store = StateStore::open_with_stored_tail(state)?;
        Conversion::find(&own_log, &store, dir.path(), is_on_trial).map(|found| (Arc::new(store), Arc::new(found)))
    };
    let (store, conversion) = blocking.run(move || Ok(open())).await.map_err(Error::State)??;
    let log = LogStore::new(log, blocking.clone(), conversion.clone());
    let fatal = watch::Sender::new(None);
    let acquaintances = Acquaintances::new(
        node,
        log.log().clone(),
        options.dir.was_copy(),
        options.clock.clone(),
        fatal.clone(),
        conversion.clone(),
    );
    let (published, mut to_enforce) = Published::new(options.clock.clone());
    let snapshot_dir = options.dir.path().join(SNAPSHOT_DIR);
    let machine = Machine::open(
        store.clone(),
        snapshot_dir,
        published.clone(),
        blocking.clone(),
        fatal.clone(),
        conversion.clone(),
    );
    // A fatal error is more specific.
    let or_fatal = |error| fatal.borrow().clone().map_or(error, Error::Fatal);
    let machine = machine.await.map_err(|error| or_fatal(Error::State(error)))?;
    continues(log.log().bounds().last_purged.map(|id| id.index), machine.applied_index())?;
    let snapshots = machine.snapshots();
    let last_ms = published.state().time_ms();
    let leap = crate::time::leap::Leap::at_start(options.dir.path(), &*options.clock, options.preset, last_ms).await;

    let dialer =
        Dialer::new(&options.cluster_id, node, published.clone(), options.transport.clone(), options.dial.clone());
    for (seed, address) in &options.seeds {
        dialer.learn(*seed, address);
    }
    let config = options.preset.raft(&hex::encode(options.cluster_id)).validate();
    let config = Arc::new(config.map_err(|error| Error::Raft(error.to_string()))?);
    let network = Network { dialer: dialer.clone(), acquaintances: acquaintances.clone(), blocking: blocking.clone() };
    let seed = options.seed.unwrap_or_else(rand::random);
    let raft = seeded(seed, openraft::Raft::new(node, config, network, log.clone(), machine));
    let (raft, applied) = caught_up(raft, &mut to_enforce).await;
    let raft = raft.map_err(|error| or_fatal(Error::Raft(error.to_string())))?;
    acquaintances.look_at(&raft);
    // No elections before this broker has met enough of the others.
    raft.runtime_config().elect(false);

    let (queue, queued) = mpsc::channel(QUEUE_COMMANDS_MAX);
    let lease_ms = published.state().cluster().map_or(limits::LEASE_MS_DEFAULT, |cluster| cluster.longest_lease_ms());
    let waits = restore::waits(options.dir.path());
    let leases_from_ms = if waits { options.clock.boottime_ms() + surely_over_ms(lease_ms) } else { 0 };
    let stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    let report_to = fatal.clone();
    let jobs = Jobs::new(&stop, &tasks, move |failure| Fatal::Job(failure).report(&report_to));
    let core = Arc::new(Core {
        node,
        boot: options.dir.boot(),
        cluster_id: options.cluster_id,
        limits: options.log_limits,
        lease_ms_min: options.preset.lease_ms_min(),
        preset: options.preset,
        leap,
        clock: options.clock.clone(),
        blocking,
        rules: options.rules.clone(),
        conversion,
        raft,
        acquaintances,
        room,
        disks: Disks::new(log.log().sync_times(), options.dir.log_path()),
        autopilot_changes: broadcast::Sender::new(membership::MEMBERS_MAX),
        no_room: AtomicBool::new(false),
        stalled: AtomicBool::new(false),
        log,
        store,
        dialer,
        published,
        lease: Arc::new(Lease::new(options.clock.clone())),
        enforced: watch::Sender::default(),
        confirmed: watch::Sender::default(),
        reports: Mutex::default(),
        reported: watch::Sender::new(0),
        holders: Mutex::default(),
        clocks: Mutex::default(),
        sessions: Default::default(),
        streams: Default::default(),
        rounds: Default::default(),
        queue,
        shares: Shares::default(),
        changing: tokio::sync::Mutex::default(),
        leases_from_ms,
        leaving: AtomicBool::new(false),
        fatal,
        stop,
        tasks,
        jobs,
        dir: options.dir.clone(),
    });
    let listener = options.transport.listen().await.map_err(Error::Socket)?;
    let decider = core.blocking.worker("selvedge-decide").map_err(Error::State)?;
    spawn(&core, options, listener, snapshots, (applied, to_enforce), (queued, decider));
    Ok(core)
}

/// Starts Raft, which reapplies what the stored state lacks. Nothing is enforced meanwhile: enforcement begins with the
/// resulting state.
async fn caught_up<T>(raft: impl Future<Output = T>, queue: &mut mpsc::Receiver<ToEnforce>) -> (T, Option<ToEnforce>) {
    let mut applied = None;
    tokio::pin!(raft);
    let raft = loop {
        tokio::select! {
            biased;
            Some(change) = queue.recv() => applied = Some(ToEnforce { replaced: true, ..change }),
            raft = &mut raft => break raft,
        }
    };
    (raft, applied)
}

/// Checks that the log continues where the state ends.
///
/// **Errors**: the log was purged beyond the end of the state, so the two do not belong together.
fn continues(purged: Option<u64>, applied: Option<u64>) -> Result<(), Error> {
    if purged <= applied {
        return Ok(());
    }
    let end = applied.map_or_else(|| "is empty".to_owned(), |index| format!("ends at entry {index}"));
    let why = format!("it {end}, but the log begins after entry {}", purged.unwrap_or_default());
    Err(Error::Storage(selvedge_storage::Error::MetaDamaged { what: "state", why }))
}

fn spawn(
    core: &Arc<Core>,
    options: Options,
    listener: Box<dyn Listener>,
    snapshots: Snapshots,
    (applied, to_enforce): (Option<ToEnforce>, mpsc::Receiver<ToEnforce>),
    (queued, decider): (mpsc::Receiver<Pending>, Worker),
) {
    let raft = RaftService { core: core.clone(), snapshots };
    let raft = RaftServer::new(raft)
        .max_decoding_message_size(RAFT_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RAFT_MESSAGE_BYTES_MAX);
    let peer = PeerServer::new(PeerService(core.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let services = listen::Services {
        cluster: hex::encode(core.cluster_id),
        published: core.published.clone(),
        dialer: core.dialer.clone(),
        peer,
        raft,
        others: options.services.unwrap_or_default(),
    };

    let leads = || {
        let core = core.clone();
        move || core.leads()
    };
    let look_at = options.look_at;
    for job in [
        Job::vital("peer-listener", listen::serve(listener, services, core.stop.clone())),
        Job::vital("enforcement", enforce::run(core.clone(), options.enforcer, applied, to_enforce)),
        Job::vital("enforcement-reports", reports::report(core.clone())),
        Job::vital("proposals", leader::run(core.clone(), queued, decider)),
        Job::vital("conversion", conversion::run(core.clone())),
        Job::vital("cluster-time", stamp::keep_time(core.clone())),
        Job::vital("lease", read::keep_lease(core.clone())),
        Job::vital("peer-greetings", acquaintance::keep(core.clone())),
        Job::vital("disk-space", watchdog::watch_room(core.clone())),
        Job::vital("raft-status", housekeeping::watch(core.clone())),
        Job::vital("log-recovery", housekeeping::become_whole(core.clone())),
        Job::vital("state-writes", housekeeping::write_state(core.clone())),
        Job::restarting("event-retention", core.clone(), journal::keep).when(leads()),
        Job::restarting("older-events", core.clone(), journal::fetch_older),
        Job::restarting("history", core.clone(), crate::journal::history::keep),
        Job::restarting("peer-connections", core.clone(), reach::keep_connected),
        Job::restarting("moved-peers", core.clone(), move |core| housekeeping::find_moved(core, look_at.clone())),
        Job::restarting("snapshots", core.clone(), housekeeping::keep_log_short),
        Job::restarting("expired-rows", core.clone(), housekeeping::forget),
        Job::restarting("ephemeral-identities", core.clone(), housekeeping::remove_ended).when(leads()),
        Job::restarting("end-dates", core.clone(), housekeeping::expire).when(leads()),
        Job::restarting("autopilot", core.clone(), autopilot::run),
        Job::vital("membership", membership::keep(core.clone())),
    ] {
        core.jobs.start(job.ending_itself());
    }
}
