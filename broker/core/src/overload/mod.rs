//! Admission control: keeps a broker useful when it is asked for more than it can do.
//!
//! Sessions take a [`Permit`] from a limit that follows queueing delay, and wait for it in a fair queue. Other requests
//! are decided at once. See `docs/adr/0016-admission-control.md`.
//!
//! **Invariant:** this module never learns the target of a request, so a refusal for load reveals nothing about it.

mod callers;
mod controller;
mod queue;
#[cfg(test)]
mod tests;
mod usage;
mod work;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

pub use callers::Caller;
use callers::MostShed;
use controller::{Controller, DELAY_STALLED, Outcome, PROBE_PASSES, PROBE_PAUSE};
pub use work::{Level, Work};

const LEVEL: &str = "selvedge_overload_level";
const DELAY: &str = "selvedge_overload_delay_seconds";
const SHED: &str = "selvedge_overload_shed_total";

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The time for which more audit records than this wait for the disk is queueing delay. Fewer share one sync, so
/// refusing sessions would not make a slow disk faster.
const UNSYNCED_RECORDS_MAX: u64 = 4_096;
/// Deferred work starts once the level has been normal for this long: callers that back off cause shorter lulls.
const CALM_MIN: Duration = Duration::from_secs(5);
/// It starts anyway after this time.
const DEFERRAL_MAX: Duration = Duration::from_secs(120);

/// A request was refused because of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shed {
    /// How long its caller should wait before trying this broker again.
    pub retry_after: Duration,
}

/// The admission control of one broker. [`Overload::probe`] must run too.
pub struct Overload {
    inner: Mutex<Inner>,
    level: watch::Sender<Level>,
    round_needed: Notify,
    hasher: RandomState,
}

struct Inner {
    controller: Controller,
    waiting: BTreeMap<u64, oneshot::Sender<Outcome>>,
    shed: BTreeMap<Work, u64>,
    most_shed: MostShed,
    delay: Duration,
    forced: Level,
    level_changed_at: Option<Instant>,
}

impl Default for Overload {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let inner = Inner {
            controller: Controller::new(cores, Instant::now()),
            waiting: BTreeMap::new(),
            shed: BTreeMap::new(),
            most_shed: MostShed::default(),
            delay: Duration::ZERO,
            forced: Level::Normal,
            level_changed_at: None,
        };
        Self {
            inner: Mutex::new(inner),
            level: watch::Sender::new(Level::Normal),
            round_needed: Notify::new(),
            hasher: RandomState::new(),
        }
    }
}

impl Overload {
    /// Decides a request at once. `caller` is whom it counts against.
    pub fn admit(&self, work: Work, caller: impl Into<Caller>) -> Result<(), Shed> {
        let caller: Caller = caller.into();
        let key = self.hasher.hash_one(caller);
        let is_admitted = self.update(|inner| !inner.is_forced_to_shed(work) && inner.controller.admit(work, key));
        if is_admitted { Ok(()) } else { Err(self.count_shed(work, caller)) }
    }

    /// Waits until a session or a move may be opened. **Cancel safety**: leaves the queue.
    pub async fn enter(self: &Arc<Self>, work: Work, caller: impl Into<Caller>) -> Result<Permit, Shed> {
        let caller: Caller = caller.into();
        let key = self.hasher.hash_one(caller);
        let (decided, outcome) = oneshot::channel();
        let id = self.update(|inner| {
            if inner.is_forced_to_shed(work) {
                return None;
            }
            let id = inner.controller.enter(work, key, Instant::now());
            inner.waiting.insert(id, decided);
            Some(id)
        });
        let permit = Permit { overload: self.clone(), id: id.ok_or_else(|| self.count_shed(work, caller))? };
        if matches!(outcome.await, Ok(Outcome::Admitted)) { Ok(permit) } else { Err(self.count_shed(work, caller)) }
    }

    /// Measures queueing delay, and never returns. Must run on the runtime that opens sessions.
    pub async fn probe(&self, unsynced_records: impl Fn() -> u64) {
        describe_gauge!(LEVEL, "0 if normal, 1 if optional work is refused, 2 if sessions or requests are too");
        describe_gauge!(DELAY, "how long work waits for the CPU or a backlogged audit log");
        describe_counter!(SHED, "requests refused because of load, by kind of work");
        let mut backlog_since: Option<Instant> = None;
        loop {
            gauge!(LEVEL).set(f64::from(self.level() as u8));
            gauge!(DELAY).set(self.delay());
            while !self.needs_round() {
                backlog_since = None;
                self.round_needed.notified().await;
            }
            let due = Instant::now() + PROBE_PAUSE;
            tokio::time::sleep(PROBE_PAUSE).await;
            for _ in 0..PROBE_PASSES {
                // Resumes only after the runtime has polled its sockets, so their backlog counts too.
                tokio::task::yield_now().await;
                if due.elapsed() >= DELAY_STALLED {
                    break;
                }
            }
            let now = Instant::now();
            backlog_since = (unsynced_records() > UNSYNCED_RECORDS_MAX).then(|| backlog_since.unwrap_or(now));
            let delay = now.saturating_duration_since(backlog_since.map_or(due, |since| since.min(due)));
            self.update(|inner| {
                inner.delay = delay;
                inner.controller.end_round(delay, now);
            });
        }
    }

    /// The current level.
    pub fn level(&self) -> Level {
        *self.level.borrow()
    }

    /// Follows the level.
    pub fn subscribe(&self) -> watch::Receiver<Level> {
        self.level.subscribe()
    }

    /// Waits while the broker is at this level or above, but no longer than `at_most`.
    pub async fn pause_at(&self, level: Level, at_most: Duration) {
        let mut levels = self.subscribe();
        // Both outcomes end the pause.
        drop(tokio::time::timeout(at_most, levels.wait_for(|now| *now < level)).await);
    }

    /// Returns true if background work that can catch up later, and is due since this time, should leave the CPU to sessions.
    pub fn defers(&self, due: Instant, now: Instant) -> bool {
        let inner = self.inner.lock();
        let is_calm = self.level() == Level::Normal && inner.level_changed_at.is_none_or(|at| now >= at + CALM_MIN);
        !is_calm && now < due + DEFERRAL_MAX
    }

    /// The last queueing delay that was measured.
    pub fn delay(&self) -> Duration {
        self.inner.lock().delay
    }

    /// Number of refused requests since the start.
    pub fn shed_totals(&self) -> BTreeMap<Work, u64> {
        self.inner.lock().shed.clone()
    }

    /// The few callers with the most refused requests since the last call, in descending order.
    pub fn take_most_shed(&self) -> Vec<(Caller, u64)> {
        self.inner.lock().most_shed.take()
    }

    /// For tests: refuses all work that this level may refuse, except moves.
    #[doc(hidden)]
    pub fn force(&self, level: Level) {
        self.update(|inner| inner.forced = level);
    }

    /// Changes the controller, and carries out its decisions.
    fn update<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let mut inner = self.inner.lock();
        let result = change(&mut inner);
        while let Some((id, outcome)) = inner.controller.poll() {
            if let Some(waiting) = inner.waiting.remove(&id) {
                // A caller that has just given up drops its permit.
                let _ = waiting.send(outcome);
            }
        }
        let level = inner.controller.level().max(inner.forced);
        if level != self.level() {
            inner.level_changed_at = Some(Instant::now());
            self.level.send_replace(level);
        }
        if inner.controller.needs_round() {
            self.round_needed.notify_one();
        }
        result
    }

    fn needs_round(&self) -> bool {
        self.inner.lock().controller.needs_round()
    }

    fn count_shed(&self, work: Work, caller: Caller) -> Shed {
        let mut inner = self.inner.lock();
        *inner.shed.entry(work).or_default() += 1;
        // Machines ask for spare hops and lists by themselves.
        if work >= Work::Scan {
            inner.most_shed.add(caller);
        }
        drop(inner);
        counter!(SHED, "work" => work.as_str()).increment(1);
        Shed { retry_after: RETRY_AFTER }
    }
}

impl Inner {
    fn is_forced_to_shed(&self, work: Work) -> bool {
        work != Work::Move && self.forced >= work.shed_from()
    }
}

/// Counts a session against the broker's limit. Drop it once the connector has answered.
pub struct Permit {
    overload: Arc<Overload>,
    id: u64,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.overload.update(|inner| {
            inner.waiting.remove(&self.id);
            inner.controller.leave(self.id);
        });
    }
}
