//! What the edge needs of the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use selvedge_cluster::{Cluster, PeerChannel};
use selvedge_domain::{Asker, Body, Id, State};
use selvedge_proto::relay::relay_client::RelayClient;
use tokio::sync::{Notify, watch};

use crate::splice::Gate;

/// How long a held flow sleeps at most before it checks the lease again; a step of the wall clock also closes the
/// lease.
const GATE_POLL: Duration = Duration::from_millis(250);
/// Timeout of a linearizable read; shorter than an end waits for the broker's `Hello`.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The replicated state, the freshness lease, and connections to the other brokers.
#[async_trait]
pub trait Ground: Send + Sync + 'static {
    /// This broker's node ID.
    fn node(&self) -> u64;

    /// Cluster time. **Units**: milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// The newest state applied here.
    fn state(&self) -> Arc<State>;

    /// A state that includes everything committed before the call; `None` without a quorum.
    async fn current_state(&self) -> Option<Arc<State>>;

    /// The journal's chained hash after an applied event; `None` if this broker cannot tell.
    async fn journal_hash(&self, seq: u64) -> Option<Vec<u8>>;

    /// Returns true once a majority of the voters has all events applied here before the call; false after a timeout.
    async fn confirm_history(&self) -> bool;

    /// Publishes each state as it is applied.
    fn subscribe(&self) -> watch::Receiver<Arc<State>>;

    /// The position up to which all sessions have been re-evaluated.
    fn enforced_position(&self) -> Id;

    /// Returns true if this broker may admit and forward now. Checked before each forward.
    fn lease_open(&self) -> bool;

    /// Milliseconds left of the lease; 0 if it has expired.
    fn lease_left_ms(&self) -> u64;

    /// How often the lease has begun: it begins again after it expired, and after the clocks were in doubt. Read it
    /// after [`Ground::lease_open`].
    fn lease_beginnings(&self) -> u64;

    /// Milliseconds since the lease expired; while it is held, how long it had been expired before it began.
    fn lease_over_ms(&self) -> u64;

    /// Milliseconds after which nobody acts any longer on what this broker has reported so far about its remaining
    /// lease.
    fn lease_told_over_ms(&self) -> u64;

    /// Changes with each renewal of the lease.
    fn lease_renewed(&self) -> watch::Receiver<u64>;

    /// Proposes a command on the broker's own behalf.
    ///
    /// **Errors**: for the operator's log; the caller tries again.
    async fn propose(&self, body: Body) -> Result<(), String>;

    /// If this broker leads, hands leadership to a member that is not draining. After a failure, call it again.
    async fn hand_over(&self);

    /// Returns true if this broker's disk is slow, and that of `node` is known to be faster.
    fn has_faster_disk(&self, _node: u64) -> bool {
        false
    }

    /// The relay service of another broker; `None` if there is no way to reach it.
    fn relay(&self, node: u64) -> Option<RelayClient<PeerChannel>>;
}

#[async_trait]
impl Ground for Cluster {
    fn node(&self) -> u64 {
        Cluster::node(self)
    }

    fn now_ms(&self) -> u64 {
        Cluster::now_ms(self)
    }

    fn state(&self) -> Arc<State> {
        Cluster::state(self)
    }

    async fn current_state(&self) -> Option<Arc<State>> {
        self.linearizable(READ_TIMEOUT).await.ok()
    }

    async fn journal_hash(&self, seq: u64) -> Option<Vec<u8>> {
        self.journal_hash_at(seq).await.unwrap_or_else(|error| {
            tracing::warn!(%error, seq, "cannot compare a checkpoint with the event journal");
            None
        })
    }

    async fn confirm_history(&self) -> bool {
        Cluster::confirm_history(self, READ_TIMEOUT).await
    }

    fn subscribe(&self) -> watch::Receiver<Arc<State>> {
        Cluster::subscribe(self)
    }

    fn enforced_position(&self) -> Id {
        Cluster::enforced_position(self)
    }

    fn lease_open(&self) -> bool {
        self.lease().open()
    }

    fn lease_left_ms(&self) -> u64 {
        if self.lease().open() { self.lease().left_ms() } else { 0 }
    }

    fn lease_beginnings(&self) -> u64 {
        self.lease().beginnings()
    }

    fn lease_over_ms(&self) -> u64 {
        self.lease().over_ms()
    }

    fn lease_told_over_ms(&self) -> u64 {
        Cluster::lease_told_over_ms(self)
    }

    fn lease_renewed(&self) -> watch::Receiver<u64> {
        self.lease().changed()
    }

    async fn propose(&self, body: Body) -> Result<(), String> {
        Cluster::propose(self, Asker::BROKER, body, None).await.map(drop).map_err(|error| error.to_string())
    }

    async fn hand_over(&self) {
        if !self.leads() {
            return;
        }
        // Never to a member that would hand it over again.
        let (status, state) = (self.status(), self.state());
        let stays = |node| state.broker(node).is_some_and(|broker| !broker.draining && !broker.removed);
        let others =
            status.members.iter().filter(|other| other.voter && other.node != self.node() && stays(other.node));
        let next = others.min_by_key(|other| other.lag_entries.unwrap_or(u64::MAX));
        if let Some(next) = next
            && let Err(error) = Cluster::hand_over(self, Some(next.node)).await
        {
            tracing::debug!(%error, "cannot hand over leadership");
        }
    }

    fn has_faster_disk(&self, node: u64) -> bool {
        Cluster::has_faster_disk(self, node)
    }

    fn relay(&self, node: u64) -> Option<RelayClient<PeerChannel>> {
        Some(RelayClient::new(self.channel(node)))
    }
}

/// Waits until this broker has applied `position`; false if that takes longer than `wait`.
pub(super) async fn applied(ground: &dyn Ground, position: Id, wait: Duration) -> bool {
    let mut states = ground.subscribe();
    let reached = states.wait_for(|state| state.position() >= position);
    matches!(tokio::time::timeout(wait, reached).await, Ok(Ok(_)))
}

/// The lease as the relay sees it: when it returns, nothing is forwarded until all sessions have been re-evaluated.
pub(super) struct LeaseGate {
    ground: Arc<dyn Ground>,
    /// The beginning of the lease after which all sessions were re-evaluated.
    judged: AtomicU64,
    opened: Notify,
}

impl LeaseGate {
    pub(super) fn new(ground: Arc<dyn Ground>) -> Self {
        Self { ground, judged: AtomicU64::new(0), opened: Notify::new() }
    }

    pub(super) fn judged(&self) -> u64 {
        self.judged.load(Ordering::Acquire)
    }

    /// Records that every session has been re-evaluated since that beginning.
    pub(super) fn set_judged(&self, beginning: u64) {
        self.judged.store(beginning, Ordering::Release);
        self.opened.notify_waiters();
    }
}

#[async_trait]
impl Gate for LeaseGate {
    fn open(&self) -> bool {
        self.ground.lease_open() && self.ground.lease_beginnings() == self.judged()
    }

    async fn wait_open(&self) {
        let opened = self.opened.notified();
        tokio::pin!(opened);
        opened.as_mut().enable();
        if !self.open() {
            let _ = tokio::time::timeout(GATE_POLL, opened).await;
        }
    }
}

/// The gate of a session that was admitted without a lease. Under a lease, the session needs a new decision.
pub(crate) struct OfflineGate {
    ground: Arc<dyn Ground>,
    /// On the boot clock; 0 until the session was judged.
    pub(crate) until_ms: AtomicU64,
}

impl OfflineGate {
    pub(crate) fn new(ground: Arc<dyn Ground>) -> Arc<Self> {
        Arc::new(Self { ground, until_ms: AtomicU64::new(0) })
    }
}

#[async_trait]
impl Gate for OfflineGate {
    fn open(&self) -> bool {
        !self.ground.lease_open() && selvedge_proto::clock::boot_ms() < self.until_ms.load(Ordering::Acquire)
    }

    async fn wait_open(&self) {
        tokio::time::sleep(GATE_POLL).await;
    }
}
