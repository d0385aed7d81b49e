//! What the state machine publishes after each batch of entries, for readers that take no locks.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use selvedge_domain::{Envelope, Event, State, rows};
use tokio::sync::{mpsc, watch};

use crate::health::trouble::Noticed;
use crate::lease::LongestLease;
use crate::membership::members::Members;
use crate::time::clock::{Clock, ClusterTime};
use crate::writes::own_entries::OwnEntries;

/// Recent entries whose hashes are kept, for comparison with other brokers' reports.
const HASHES_MAX: usize = 4_096;
/// Published changes waiting to be enforced; while the queue is full, applying waits.
pub(crate) const ENFORCE_QUEUE_MAX: usize = 1_024;

/// The hashes after an entry, by which brokers compare their states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashesAt {
    /// Index of the entry.
    pub index: u64,
    /// Hash of all rows of the state.
    pub state: [u8; 32],
    /// Chained hash of the journal's events.
    pub journal: Vec<u8>,
}

/// A change to be enforced.
pub(crate) struct ToEnforce {
    pub(crate) index: u64,
    pub(crate) state: Arc<State>,
    pub(crate) events: Arc<Vec<Envelope>>,
    /// What led to the state is unknown, as after a snapshot.
    pub(crate) replaced: bool,
}

pub(crate) struct Published {
    pub(crate) noticed: Noticed,
    pub(crate) own_entries: OwnEntries,
    /// States that were loaded, and whose rows are not known to match their hash.
    pub(crate) unchecked_loads: watch::Sender<usize>,
    clock: Arc<dyn Clock>,
    /// Last index committed before this process first asked; `u64::MAX` until known. Entries up to here say nothing
    /// about the current time, including those that this broker missed while it was away.
    old_index: AtomicU64,
    state: ArcSwap<State>,
    states: watch::Sender<Arc<State>>,
    /// Index after the last entry applied.
    applied: watch::Sender<u64>,
    /// Notified when a broker's row may have changed.
    brokers: watch::Sender<()>,
    time: Mutex<ClusterTime>,
    members: Mutex<Members>,
    longest_lease: Mutex<LongestLease>,
    hashes: Mutex<VecDeque<HashesAt>>,
    to_enforce: mpsc::Sender<ToEnforce>,
    /// Since when applying has waited for room in the queue, boot clock in milliseconds; 0 while it does not wait.
    to_enforce_since_ms: AtomicU64,
    void_entries: AtomicU64,
}

impl Published {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> (Arc<Self>, mpsc::Receiver<ToEnforce>) {
        let state = Arc::new(State::default());
        let (to_enforce, queue) = mpsc::channel(ENFORCE_QUEUE_MAX);
        let published = Self {
            noticed: Noticed::default(),
            own_entries: OwnEntries::default(),
            unchecked_loads: watch::Sender::new(0),
            clock,
            old_index: AtomicU64::new(u64::MAX),
            state: ArcSwap::new(state.clone()),
            states: watch::Sender::new(state),
            applied: watch::Sender::new(0),
            brokers: watch::Sender::new(()),
            time: Mutex::default(),
            members: Mutex::default(),
            longest_lease: Mutex::default(),
            hashes: Mutex::default(),
            to_enforce,
            to_enforce_since_ms: AtomicU64::new(0),
            void_entries: AtomicU64::new(0),
        };
        (Arc::new(published), queue)
    }

    /// Records the first read index that this process receives.
    pub(crate) fn heard(&self, read_index: u64) {
        // Later ones change nothing.
        let _ = self.old_index.compare_exchange(u64::MAX, read_index, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Publishes a state that was loaded or installed.
    pub(crate) async fn replace(&self, state: Arc<State>, index: Option<u64>) {
        self.hashes.lock().clear();
        self.publish(state, index.map_or(0, |index| index + 1), Arc::default(), true).await;
    }

    /// Publishes the state after a batch whose last entry is `index`.
    pub(crate) async fn advance(
        &self,
        state: Arc<State>,
        index: u64,
        events: Arc<Vec<Envelope>>,
        hashes: Vec<HashesAt>,
    ) {
        {
            let mut kept = self.hashes.lock();
            kept.extend(hashes);
            let excess = kept.len().saturating_sub(HASHES_MAX);
            kept.drain(..excess);
        }
        self.publish(state, index + 1, events, false).await;
    }

    /// Waits until the rows that were loaded are known to be intact. Results of damaged rows would fit no other broker.
    pub(crate) async fn checked(&self) {
        // Cannot fail: `self` has the sender.
        let _ = self.unchecked_loads.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Counts an entry that was decided on another state. That is a bug in its leader.
    pub(crate) fn note_void(&self, index: u64) {
        tracing::error!(
            index,
            "a committed entry was decided on another state, and changes nothing; please report this"
        );
        ::metrics::counter!(crate::metrics::VOID_ENTRIES_TOTAL).increment(1);
        self.void_entries.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn void_entries(&self) -> u64 {
        self.void_entries.load(Ordering::Acquire)
    }

    /// Sets the membership of a loaded or installed state.
    pub(crate) fn replace_members(&self, members: BTreeSet<u64>) {
        self.members.lock().replace(members, self.clock.boottime_ms());
    }

    /// Sets the membership after an entry, before the resulting state is published.
    pub(crate) fn change_members(&self, members: BTreeSet<u64>) {
        self.members.lock().change(members, self.clock.boottime_ms());
    }

    /// Returns true if a node is a voter or learner, as applied here.
    pub(crate) fn is_member(&self, node: u64) -> bool {
        self.members.lock().is_member(node)
    }

    /// Members as applied here, and nodes that left so recently that they may still hold a lease, which expires within
    /// `over_ms`.
    pub(crate) fn counted(&self, over_ms: u64) -> BTreeSet<u64> {
        let state = self.state();
        let registered = state.rows::<rows::Broker>().map(|broker| broker.node);
        self.members.lock().counted(self.clock.boottime_ms(), over_ms, registered)
    }

    async fn publish(&self, state: Arc<State>, next_index: u64, events: Arc<Vec<Envelope>>, replaced: bool) {
        // A batch that begins with old entries counts as old, even if it ends with a new one.
        let is_new = *self.applied.borrow() > self.old_index.load(Ordering::Acquire);
        let of_this_boot = is_new && state.time_ms() > self.state.load().time_ms();
        let rewinds = |it: &Envelope| matches!(&it.event, Some(Event::TimeSet(set)) if set.to_ms < set.from_ms);
        // A snapshot comes without events.
        if events.iter().any(rewinds) || state.time_ms() < self.state.load().time_ms() {
            self.time.lock().rewind(state.time_ms(), &*self.clock);
        }
        self.time.lock().applied(state.time_ms(), &*self.clock, of_this_boot && !replaced);
        self.note_leases(&state, &events, replaced);
        self.state.store(state.clone());
        self.states.send_replace(state.clone());
        self.applied.send_replace(next_index);
        if replaced || events.iter().any(|envelope| matches!(envelope.event, Some(Event::BrokerPut(_)))) {
            self.brokers.send_replace(());
        }
        // An event that this build does not know may concern any session.
        let replaced = replaced || events.iter().any(|envelope| envelope.event.is_none());
        let change = ToEnforce { index: next_index.saturating_sub(1), state, events, replaced };
        // The receiver is gone only while this broker is shutting down.
        if let Err(mpsc::error::TrySendError::Full(change)) = self.to_enforce.try_send(change) {
            self.to_enforce_since_ms.store(self.clock.boottime_ms().max(1), Ordering::Relaxed);
            let _ = self.to_enforce.send(change).await;
            self.to_enforce_since_ms.store(0, Ordering::Relaxed);
        }
    }

    /// How long applying has been waiting for published changes to be enforced, milliseconds.
    pub(crate) fn waits_to_enforce_ms(&self) -> u64 {
        match self.to_enforce_since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since_ms => self.clock.boottime_ms().saturating_sub(since_ms),
        }
    }

    /// Records every lease setting that was in force, even if only for a single entry.
    fn note_leases(&self, state: &State, events: &[Envelope], replaced: bool) {
        let now_ms = self.clock.boottime_ms();
        let mut longest = self.longest_lease.lock();
        if replaced {
            longest.replace(state.cluster().map_or(0, |cluster| cluster.lease_ms), now_ms);
        }
        for envelope in events {
            if let Some(Event::ClusterPut(cluster)) = &envelope.event {
                longest.change(cluster.lease_ms, now_ms);
            }
        }
    }

    /// The longest lease that any broker may still hold, milliseconds.
    pub(crate) fn longest_lease_ms(&self) -> u64 {
        let cluster = self.state().cluster().unwrap_or_default();
        self.longest_lease.lock().at(&cluster, self.clock.boottime_ms())
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<State>> {
        self.states.subscribe()
    }

    /// Index after the last entry applied.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Notifies when a broker's row may have changed.
    pub(crate) fn brokers(&self) -> watch::Receiver<()> {
        self.brokers.subscribe()
    }

    pub(crate) fn time(&self) -> ClusterTime {
        *self.time.lock()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.time().now_ms(&*self.clock)
    }

    pub(crate) fn hashes_at(&self, index: u64) -> Option<HashesAt> {
        let hashes = self.hashes.lock();
        let at = hashes.binary_search_by_key(&index, |hashes| hashes.index).ok()?;
        hashes.get(at).cloned()
    }

    pub(crate) fn hashes_from(&self, index: u64) -> Vec<HashesAt> {
        let hashes = self.hashes.lock();
        let first = hashes.partition_point(|hashes| hashes.index < index);
        hashes.iter().skip(first).cloned().collect()
    }

    pub(crate) fn last_hashes(&self) -> Option<HashesAt> {
        self.hashes.lock().back().cloned()
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::command::{InitCluster, PutBroker, PutSettings};
    use selvedge_domain::rows::Token;
    use selvedge_domain::state::Changes;
    use selvedge_domain::{Actor, Body, Command, Outcome};

    use super::*;
    use crate::time::clock::testing::Manual;

    /// The state after commands at a given time, and the events that led to it.
    fn state(time_ms: u64, bodies: Vec<(Actor, Body)>) -> (Arc<State>, Vec<Envelope>) {
        let (mut state, mut changes) = (State::default(), Changes::default());
        let init = InitCluster {
            cluster_id: vec![1; 16],
            trust_domain: "example.com".to_owned(),
            anchors: vec![1],
            owner_sha256: vec![2; 32],
            knock_secret: vec![3; 32],
            lease_ms: 3_000,
            hold_ms: 1_000,
            version: selvedge_domain::decide::VERSION,
        };
        let broker = PutBroker {
            node: 1,
            name: "b1".to_owned(),
            region: "here".to_owned(),
            host: "b1.example.com".to_owned(),
            edge: String::new(),
            web: String::new(),
            peer: String::new(),
            roles: vec![1, 2, 3, 4],
        };
        let first = [Body::InitCluster(init), Body::PutBroker(broker)].map(|body| (Actor::BOOTSTRAP, body));
        for (actor, body) in first.into_iter().chain(bodies) {
            let outcome = state.apply(time_ms, &Command::new(actor, 1, None, body), &mut changes);
            assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
        }
        (Arc::new(state), changes.events)
    }

    fn published() -> (Arc<Manual>, Arc<Published>, mpsc::Receiver<ToEnforce>) {
        let clock = Arc::new(Manual::default());
        clock.wall.store(1_000_000, Ordering::SeqCst);
        let (published, queue) = Published::new(clock.clone());
        (clock, published, queue)
    }

    #[tokio::test]
    async fn entries_from_before_this_broker_heard_from_the_others_do_not_set_the_time() {
        let (_, published, _queue) = published();
        for index in 1..=5 {
            published.advance(state(2_000 + index, Vec::new()).0, index, Arc::default(), Vec::new()).await;
            assert_eq!(published.now_ms(), 1_000_000);
            if index == 2 {
                published.heard(5);
                published.heard(0);
            }
        }
        published.advance(state(3_000, Vec::new()).0, 6, Arc::default(), Vec::new()).await;
        assert_eq!(published.now_ms(), 3_000);
    }

    #[tokio::test]
    async fn a_lease_setting_that_was_in_force_for_a_single_entry_still_counts() {
        let (clock, published, _queue) = published();
        let owner = state(1, Vec::new()).0.rows::<Token>().map(|token| Actor::token(token.id(), 1)).next().unwrap();
        let set = |lease_ms| (owner.clone(), Body::PutSettings(PutSettings { lease_ms, hold_ms: 1_000 }));
        let (state, events) = state(1, vec![set(60_000), set(3_000)]);
        published.replace(state.clone(), Some(1)).await;
        clock.boottime.fetch_add(100_000, Ordering::SeqCst);
        assert_eq!(published.longest_lease_ms(), 3_000);
        published.advance(state, 2, Arc::new(events), Vec::new()).await;
        assert_eq!(published.longest_lease_ms(), 60_000);
    }

    #[tokio::test]
    async fn time_spent_waiting_for_enforcement_is_measured() {
        let (clock, published, mut queue) = published();
        let state = state(1, Vec::new()).0;
        let all = async {
            for index in 0..=ENFORCE_QUEUE_MAX as u64 {
                published.advance(state.clone(), index, Arc::default(), Vec::new()).await;
            }
        };
        tokio::pin!(all);
        assert!(futures::poll!(&mut all).is_pending());
        clock.boottime.fetch_add(7_000, Ordering::SeqCst);
        assert!(published.waits_to_enforce_ms() >= 6_999);
        queue.recv().await.unwrap();
        all.await;
        assert_eq!(published.waits_to_enforce_ms(), 0);
    }
}
