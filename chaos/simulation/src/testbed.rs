//! State shared by the harness and all simulated machines, including the record of the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use selvedge_chaos::check::History;
use selvedge_cluster::{Cluster, Confirmation, Enforcer};
use selvedge_domain::{Envelope, Id, State};
use selvedge_storage::engine::mem::Disk;
use tempfile::TempDir;
use tokio::sync::Notify;

use super::bottleneck::Bottlenecks;
use super::clock::{Now, SimClock};
use super::damage::Condition;
use super::network::{Held, host};
use super::{Bug, Change, Order};

/// State shared by the harness and all simulated machines. Clones refer to the same state.
#[derive(Clone)]
pub(super) struct Testbed(Arc<Shared>);

struct Shared {
    seed: u64,
    bug: Bug,
    now: Now,
    dir: TempDir,
    /// Number of machines that form the initial cluster; the others wait until they are added.
    first: u64,
    machines: BTreeMap<u64, Machine>,
    inner: Mutex<Inner>,
}

/// What survives a machine's processes.
pub(super) struct Machine {
    pub(super) log: Disk,
    pub(super) state: Disk,
    pub(super) clock: SimClock,
    /// The duration of a sync of the log, and until when it takes that long, milliseconds.
    pub(super) slow_syncs: Mutex<(u64, u64)>,
    pub(super) condition: Mutex<Condition>,
    /// Its current process never finishes deciding.
    pub(super) hangs: AtomicBool,
}

#[derive(Default)]
struct Inner {
    trace: String,
    history: History,
    bottlenecks: Bottlenecks,
    connections: u64,
    /// Connections of each machine, in the order in which they were opened.
    open: BTreeMap<u64, BTreeMap<u64, Weak<HeldInner>>>,
    /// Machines whose process is being killed.
    dying: BTreeSet<u64>,
    running: BTreeMap<u64, Running>,
    boots: BTreeMap<u64, u64>,
    orders: BTreeMap<u64, Order>,
    /// Pending membership changes, in order, and the broker through which the first one is being made.
    changes: VecDeque<Change>,
    changing_at: Option<u64>,
    /// Machines that were added, and whether they are to vote.
    added: BTreeMap<u64, bool>,
    joined: BTreeSet<u64>,
    /// Brokers that were removed or are about to be.
    removed: BTreeSet<u64>,
    happened: BTreeMap<&'static str, usize>,
    /// Progress of the initial setup.
    ready: Ready,
    /// The newest position applied by a process that has ended.
    applied_by_ended: Id,
    /// An ordered revocation is not yet enforced everywhere.
    is_revoking: bool,
}

type HeldInner = <Held as std::ops::Deref>::Target;

/// Progress of the initial setup of a run.
#[derive(Clone, Default)]
pub(super) struct Ready {
    pub(super) initialised: bool,
    pub(super) voters: usize,
    pub(super) keys: Vec<Id>,
    /// The user whom a revocation deletes.
    pub(super) leaver: Option<Id>,
}

/// A broker's process.
#[derive(Clone)]
pub(super) struct Running {
    pub(super) boot: u64,
    pub(super) cluster: Cluster,
    /// The position that it enforces.
    pub(super) enforced: Arc<Mutex<Id>>,
    /// Why it must stop.
    pub(super) fatal: Option<String>,
    /// Entries below this index have been compared.
    pub(super) compared: u64,
    /// Last index that was cut from its log.
    pub(super) purged: Option<u64>,
    /// Tells its process to die.
    pub(super) kill: Arc<Notify>,
}

impl Testbed {
    /// Creates a testbed in which `brokers` machines form the cluster and `waiting` others can be added.
    pub(super) fn new(seed: u64, brokers: u64, waiting: u64, bug: Bug) -> Self {
        let now = Now::default();
        let mut rng = super::rng(seed, 0xc10c);
        let machine = |node: u64| {
            let clock = super::schedule::clock(&mut rng, &now, bug, node);
            let machine = Machine {
                log: Disk::new(),
                state: Disk::new(),
                clock,
                slow_syncs: Mutex::default(),
                condition: Mutex::default(),
                hangs: AtomicBool::new(false),
            };
            (node, machine)
        };
        let machines = (1..=brokers + waiting).map(machine).collect();
        // The directory holds only its own small files and received snapshots; memory is faster.
        let shm = std::path::Path::new("/dev/shm");
        let dir = if shm.is_dir() { tempfile::tempdir_in(shm) } else { tempfile::tempdir() };
        let dir = dir.expect("a temporary directory can be created");
        Self(Arc::new(Shared { seed, bug, now, dir, first: brokers, machines, inner: Mutex::default() }))
    }

    pub(super) fn seed(&self) -> u64 {
        self.0.seed
    }

    pub(super) fn bug(&self) -> Bug {
        self.0.bug
    }

    pub(super) fn now(&self) -> &Now {
        &self.0.now
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.0.now.us() / 1_000
    }

    pub(super) fn dir(&self, node: u64) -> std::path::PathBuf {
        self.0.dir.path().join(host(node))
    }

    pub(super) fn machines(&self) -> Vec<u64> {
        self.0.machines.keys().copied().collect()
    }

    /// Number of machines that form the initial cluster.
    pub(super) fn first(&self) -> u64 {
        self.0.first
    }

    /// The members once all requested changes are made, and whether they vote.
    pub(super) fn members(&self) -> BTreeMap<u64, bool> {
        let inner = self.0.inner.lock();
        let first = (1..=self.0.first).map(|node| (node, true));
        let all = first.chain(inner.added.iter().map(|(node, voter)| (*node, *voter)));
        all.filter(|(node, _)| !inner.removed.contains(node)).collect()
    }

    /// Returns true if a machine runs a broker, or would if it were up.
    pub(super) fn is_used(&self, node: u64) -> bool {
        node <= self.0.first || self.0.inner.lock().added.contains_key(&node)
    }

    pub(super) fn is_removed(&self, node: u64) -> bool {
        self.0.inner.lock().removed.contains(&node)
    }

    /// Gives the administrator a change to make.
    pub(super) fn ask(&self, change: Change) {
        let mut inner = self.0.inner.lock();
        if let Change::Remove { node } = change {
            inner.removed.insert(node);
        }
        inner.changes.push_back(change);
    }

    /// Returns true if all changes are made and all added machines have joined.
    pub(super) fn is_settled(&self) -> bool {
        let inner = self.0.inner.lock();
        inner.changes.is_empty() && inner.added.keys().all(|node| inner.joined.contains(node))
    }

    /// The next change, for the administrator at this broker.
    pub(super) fn next_change(&self, node: u64) -> Option<Change> {
        let mut inner = self.0.inner.lock();
        if inner.changing_at.is_some() || inner.removed.contains(&node) {
            return None;
        }
        let change = inner.changes.front().copied()?;
        inner.changing_at = Some(node);
        Some(change)
    }

    /// Records that the current change was made, or (`None`) must be retried.
    pub(super) fn changed(&self, made: Option<Change>) {
        let mut inner = self.0.inner.lock();
        inner.changing_at = None;
        if let Some(change) = made {
            inner.changes.pop_front();
            if let Change::Add { node, voter } = change {
                inner.added.insert(node, voter);
            }
        }
    }

    /// Records that an added machine has joined; returns false if it had joined before.
    pub(super) fn joined(&self, node: u64) -> bool {
        self.0.inner.lock().joined.insert(node)
    }

    pub(super) fn has_joined(&self, node: u64) -> bool {
        self.0.inner.lock().joined.contains(&node)
    }

    /// Returns true if one voter was added and another one removed.
    pub(super) fn has_replaced(&self) -> bool {
        let inner = self.0.inner.lock();
        let joined = |(node, voter): (&u64, &bool)| *voter && inner.joined.contains(node);
        inner.changes.is_empty() && !inner.removed.is_empty() && inner.added.iter().any(joined)
    }

    /// Counts an event; see [`super::KINDS`].
    pub(super) fn happened(&self, what: &'static str) {
        *self.0.inner.lock().happened.entry(what).or_default() += 1;
    }

    pub(super) fn take_happened(&self) -> BTreeMap<&'static str, usize> {
        std::mem::take(&mut self.0.inner.lock().happened)
    }

    pub(super) fn machine(&self, node: u64) -> &Machine {
        &self.0.machines[&node]
    }

    /// Writes a line to the trace.
    pub(super) fn trace(&self, line: fmt::Arguments<'_>) {
        let us = self.0.now.us();
        let trace = &mut self.0.inner.lock().trace;
        writeln!(trace, "{:6}.{:03} {line}", us / 1_000, us % 1_000).expect("writing to a string does not fail");
    }

    pub(super) fn take_trace(&self) -> String {
        std::mem::take(&mut self.0.inner.lock().trace)
    }

    /// Numbers a new connection of a machine.
    pub(super) fn opened(&self, node: u64, held: &Held) -> u64 {
        let (number, dying) = {
            let mut inner = self.0.inner.lock();
            inner.connections += 1;
            let number = inner.connections;
            let open = inner.open.entry(node).or_default();
            open.retain(|_, held| held.strong_count() > 0);
            open.insert(number, Arc::downgrade(held));
            (number, inner.dying.contains(&node))
        };
        if dying {
            held.lock().take();
        }
        number
    }

    /// Waits until a machine's process is to die, then closes its connections in order. Must run on that machine.
    pub(super) async fn die(&self, node: u64) {
        let kill = self.0.inner.lock().running.get(&node).map(|running| running.kill.clone());
        let Some(kill) = kill else { return };
        kill.notified().await;
        let open = {
            let mut inner = self.0.inner.lock();
            inner.dying.insert(node);
            inner.open.remove(&node).unwrap_or_default()
        };
        for held in open.into_values().filter_map(|held| held.upgrade()) {
            let tcp = held.lock().take();
            drop(tcp);
        }
    }

    /// Tells a machine's process to die; returns false if there is none.
    pub(super) fn kill(&self, node: u64) -> bool {
        let kill = self.0.inner.lock().running.get(&node).map(|running| running.kill.clone());
        kill.inspect(|kill| kill.notify_one()).is_some()
    }

    /// Reads or updates the history.
    pub(super) fn history<R>(&self, with: impl FnOnce(&mut History) -> R) -> R {
        with(&mut self.0.inner.lock().history)
    }

    pub(super) fn bottlenecks<R>(&self, with: impl FnOnce(&mut Bottlenecks) -> R) -> R {
        with(&mut self.0.inner.lock().bottlenecks)
    }

    pub(super) fn ready<R>(&self, with: impl FnOnce(&mut Ready) -> R) -> R {
        with(&mut self.0.inner.lock().ready)
    }

    /// Records a violation at the current time.
    pub(super) fn violated(&self, what: String) {
        self.trace(format_args!("VIOLATED {what}"));
        let at_ms = self.now_ms();
        self.history(|history| history.violations.push(format!("at {at_ms} ms: {what}")));
    }

    pub(super) fn next_boot(&self, node: u64) -> u64 {
        let mut inner = self.0.inner.lock();
        let boot = inner.boots.entry(node).or_default();
        *boot += 1;
        *boot
    }

    pub(super) fn started(&self, node: u64, running: Running) {
        self.0.inner.lock().running.insert(node, running);
    }

    /// Records that a process has ended, and releases what it held.
    pub(super) fn stopped(&self, node: u64) {
        self.machine(node).hangs.store(false, Ordering::Relaxed);
        let applied = self.applied_anywhere();
        let gone = {
            let mut inner = self.0.inner.lock();
            inner.applied_by_ended = applied;
            inner.dying.remove(&node);
            inner.open.remove(&node);
            inner.changing_at.take_if(|at| *at == node);
            inner.running.remove(&node)
        };
        drop(gone);
    }

    /// The newest position that any broker has applied so far.
    pub(super) fn applied_anywhere(&self) -> Id {
        let inner = self.0.inner.lock();
        let applied = inner.running.values().map(|running| running.cluster.state().position());
        applied.fold(inner.applied_by_ended, Id::max)
    }

    pub(super) fn is_damaged(&self, node: u64) -> bool {
        *self.machine(node).condition.lock() != Condition::Intact
    }

    pub(super) fn hangs(&self, node: u64) -> bool {
        self.machine(node).hangs.load(Ordering::Relaxed)
    }

    pub(super) fn set_revoking(&self, is_revoking: bool) {
        self.0.inner.lock().is_revoking = is_revoking;
    }

    pub(super) fn is_revoking(&self) -> bool {
        self.0.inner.lock().is_revoking
    }

    pub(super) fn must_stop(&self, node: u64, why: String) {
        if let Some(running) = self.0.inner.lock().running.get_mut(&node) {
            running.fatal = Some(why);
        }
    }

    pub(super) fn running(&self) -> Vec<(u64, Running)> {
        self.0.inner.lock().running.iter().map(|(node, running)| (*node, running.clone())).collect()
    }

    pub(super) fn compared(&self, node: u64, upto: u64, purged: Option<u64>) {
        if let Some(running) = self.0.inner.lock().running.get_mut(&node) {
            (running.compared, running.purged) = (upto, purged);
        }
    }

    pub(super) fn give_order(&self, node: u64, order: Order) {
        self.0.inner.lock().orders.insert(node, order);
    }

    pub(super) fn next_order(&self, node: u64) -> Option<Order> {
        self.0.inner.lock().orders.remove(&node)
    }

    pub(super) fn step_clock(&self, node: u64, by_ms: i64) {
        self.machine(node).clock.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    pub(super) fn set_clock_offset(&self, node: u64, offset_ms: i64) {
        self.machine(node).clock.offset_ms.store(offset_ms, Ordering::Relaxed);
    }
}

/// Records what a broker enforces.
pub(super) struct Noting {
    pub(super) testbed: Testbed,
    pub(super) node: u64,
    pub(super) enforced: Arc<Mutex<Id>>,
    /// Whether the state that the broker started with has been shown.
    pub(super) started: AtomicBool,
}

impl Noting {
    fn note(&self, state: &State) {
        *self.enforced.lock() = state.position();
        self.testbed.trace(format_args!("{} enforces {}", host(self.node), state.position()));
    }
}

impl Enforcer for Noting {
    fn enforce(&self, state: &Arc<State>, _events: &mut dyn Iterator<Item = &Envelope>) -> Confirmation {
        self.note(state);
        None
    }

    fn replaced(&self, state: &Arc<State>) -> Confirmation {
        if self.started.swap(true, Ordering::Relaxed) {
            self.testbed.happened("snapshot installed");
        }
        self.note(state);
        None
    }
}
