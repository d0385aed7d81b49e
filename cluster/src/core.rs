//! What all parts of this crate share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use selvedge_domain::{Id, State};
use selvedge_proto::jobs::{self, Jobs};
use selvedge_proto::peer::peer_client::PeerClient;
use selvedge_storage::DataDir;
use selvedge_storage::room::Room;
use selvedge_storage::state::StateStore;
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::blocking::Blocking;
use crate::config::{LogLimits, Preset};
use crate::conversion::Conversion;
use crate::error::{Error, Fatal};
use crate::health::disks::Disks;
use crate::lease::holders::Holders;
use crate::lease::read::Rounds;
use crate::lease::{Lease, surely_over_ms};
use crate::membership::autopilot::AutopilotChange;
use crate::peers::acquaintance::Acquaintances;
use crate::peers::dial::{Dialer, PeerChannel, Purpose};
use crate::peers::reports::Reports;
use crate::published::Published;
use crate::raft::log_store::LogStore;
use crate::raft::network::MESSAGE_BYTES_MAX;
use crate::raft::types::{Raft, TypeConfig};
use crate::time::clock::Clock;
use crate::time::stamp::PeerClocks;
use crate::writes::propose::Sessions;
use crate::writes::propose_stream::Streams;
use crate::writes::queue::{Pending, Shares};
use crate::writes::rules::Rules;

pub(crate) struct Core {
    pub(crate) node: u64,
    pub(crate) boot: u64,
    pub(crate) cluster_id: [u8; 16],
    pub(crate) limits: LogLimits,
    /// Shortest freshness lease that this broker accepts as leader, milliseconds.
    pub(crate) lease_ms_min: u64,
    pub(crate) preset: Preset,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) leap: crate::time::leap::Leap,
    pub(crate) blocking: Blocking,
    pub(crate) rules: Arc<dyn Rules>,
    pub(crate) conversion: Arc<Conversion>,
    pub(crate) raft: Raft,
    pub(crate) acquaintances: Acquaintances,
    /// The disks, if the stores use any.
    pub(crate) room: Option<Arc<Room>>,
    pub(crate) disks: Disks,
    /// A disk is nearly full: this broker accepts no new writes.
    pub(crate) no_room: AtomicBool,
    /// A disk does not respond: this broker accepts no new writes.
    pub(crate) stalled: AtomicBool,
    pub(crate) log: LogStore,
    pub(crate) store: Arc<StateStore>,
    pub(crate) dialer: Dialer,
    pub(crate) published: Arc<Published>,
    pub(crate) lease: Arc<Lease>,
    /// Index after the last enforced entry; the freshness lease follows it.
    pub(crate) enforced: watch::Sender<u64>,
    /// Position that others may count as enforced here: the far ends have confirmed it too, so it is never ahead of
    /// `enforced`.
    pub(crate) confirmed: watch::Sender<Id>,
    pub(crate) reports: Mutex<Reports>,
    /// Number of reports received.
    pub(crate) reported: watch::Sender<u64>,
    pub(crate) holders: Mutex<Holders>,
    pub(crate) clocks: Mutex<PeerClocks>,
    pub(crate) sessions: Sessions,
    /// Streams that carry proposals to the leader.
    pub(crate) streams: Streams,
    pub(crate) rounds: Rounds,
    /// Commands that this broker batches into entries while it leads.
    pub(crate) queue: mpsc::Sender<Pending>,
    /// Each broker's share of that queue.
    pub(crate) shares: Shares,
    /// Held while this broker, as leader, changes the membership: one change at a time.
    pub(crate) changing: tokio::sync::Mutex<()>,
    pub(crate) autopilot_changes: broadcast::Sender<AutopilotChange>,
    /// Leases are granted from this time on, boot clock in milliseconds: those of the previous epoch are over by then.
    pub(crate) leases_from_ms: u64,
    /// This broker stops once it has transferred leadership.
    pub(crate) leaving: AtomicBool,
    pub(crate) fatal: watch::Sender<Option<Fatal>>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
    pub(crate) jobs: Jobs,
    /// Keeps the directory locked.
    pub(crate) dir: Arc<DataDir>,
}

/// How long a leader that must stop waits for another one.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// This broker is stopping.
pub(crate) struct Stopping;

impl Core {
    pub(crate) fn metrics(&self) -> openraft::RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// An unconverted broker still has its vote for an older leader. A conversion leaves one for node 0, which does not exist.
    pub(crate) fn leader(&self) -> Option<u64> {
        if self.conversion.is_pending() {
            return None;
        }
        self.raft.server_metrics().borrow_watched().current_leader.filter(|node| *node != 0)
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Voters and learners.
    pub(crate) fn members(&self) -> Vec<u64> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(node, _)| *node).collect()
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().collect()
    }

    /// Members, and brokers that left so recently that they may still hold a lease.
    pub(crate) fn counted(&self) -> BTreeSet<u64> {
        self.published.counted(surely_over_ms(self.longest_lease_ms()))
    }

    /// The freshness lease in force, milliseconds; 0 before the cluster is initialised, when no broker holds one.
    pub(crate) fn lease_ms(&self) -> u64 {
        self.published.state().cluster().map_or(0, |cluster| cluster.lease_ms)
    }

    /// The longest lease that any broker may still hold, milliseconds.
    pub(crate) fn longest_lease_ms(&self) -> u64 {
        self.published.longest_lease_ms()
    }

    pub(crate) fn peer_client(&self, node: u64, purpose: Purpose) -> PeerClient<PeerChannel> {
        PeerClient::new(self.dialer.channel(node, purpose))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// See [`crate::Cluster::retention_ms`].
    pub(crate) fn retention_ms(&self) -> u64 {
        self.leap.retention_ms(self.published.now_ms().min(self.clock.wall_ms()))
    }

    /// Returns true while leases of the previous epoch may still run somewhere.
    pub(crate) fn waits(&self) -> bool {
        self.clock.boottime_ms() < self.leases_from_ms
    }

    /// Records that they have all run out.
    pub(crate) async fn has_waited(&self) -> std::io::Result<()> {
        let dir = self.dir.clone();
        self.blocking.run(move || crate::restore::has_waited(dir.path())).await
    }

    /// Waits until this broker has applied a position.
    pub(crate) async fn wait_applied(&self, position: Id) -> Result<Arc<State>, Error> {
        let mut states = self.published.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            if state.position() >= position {
                return Ok(state);
            }
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| Error::Unavailable)?,
                () = self.stop.cancelled() => return Err(Error::Unavailable),
            }
        }
    }

    /// Sleeps, unless this broker stops first.
    pub(crate) async fn pause(&self, time: Duration) -> Result<(), Stopping> {
        tokio::select! {
            () = self.stop.cancelled() => Err(Stopping),
            () = tokio::time::sleep(time) => Ok(()),
        }
    }

    /// Stops this broker, after transferring leadership if it leads.
    pub(crate) fn fail_after_transfer(self: &Arc<Self>, fatal: Fatal) {
        if self.leaving.swap(true, Ordering::AcqRel) {
            return;
        }
        let core = self.clone();
        self.tasks.spawn(async move {
            if core.leads() {
                tracing::error!(code = fatal.code(), reason = %fatal, "transferring leadership before stopping");
                if let Err(error) = crate::membership::transfer(&core, None).await {
                    tracing::warn!(%error, "cannot transfer leadership");
                }
                let deadline = tokio::time::Instant::now() + LEAVE_TIMEOUT;
                while core.leads() && tokio::time::Instant::now() < deadline {
                    tokio::time::sleep(LEAVE_TIMEOUT / 100).await;
                }
            }
            core.fail(fatal);
        });
    }

    /// Pauses between two rounds of a job. Returns false once the broker stops.
    pub(crate) async fn next_round(&self, pause: Duration) -> bool {
        self.stop.run_until_cancelled(jobs::pause(pause)).await.is_some()
    }

    /// Requests that this broker stop; the first reason counts.
    pub(crate) fn fail(&self, fatal: Fatal) {
        fatal.report(&self.fatal);
    }
}
