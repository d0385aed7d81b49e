//! Decides what to admit. Pure: time and the measured delay are arguments.
//!
//! A *round* is one run of the probe: a pause, then as many passes through the runtime's queue as a session needs. Rounds
//! lengthen with the backlog, so whatever is allowed per round slows down with the broker, and no capacity is estimated.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::queue::Queue;
use super::usage::Usage;
use super::work::{Level, Work};

pub(super) const PROBE_PAUSE: Duration = Duration::from_millis(10);
pub(super) const PROBE_PASSES: usize = 8;

/// The lowest limit on sessions that are being opened.
const LIMIT_PER_CORE_MIN: usize = 4;
/// Without waiting sessions, the limit returns to this multiple of the lowest.
const RESTING_FACTOR: usize = 4;
/// A longer delay lowers the limit.
const DELAY_TARGET: Duration = Duration::from_millis(25);
/// After this many rounds a session waits for its connector or application, not for this broker, and stops counting.
const COUNTED_ROUNDS: u64 = 4;
/// At this delay the probe ends its round early, or a flood would postpone its own detection. Such a round is not among
/// the counted ones.
pub(super) const DELAY_STALLED: Duration = Duration::from_millis(500);
/// A broker is busy once every round has had this delay for [`SLOW_MAX`], and during [`SLOW_REQUESTS_MIN`] requests.
const DELAY_SLOW: Duration = Duration::from_millis(100);
const SLOW_MAX: Duration = Duration::from_secs(2);
const SLOW_REQUESTS_MIN: u64 = 200;
/// A level outlasts its cause by this long.
const LEVEL_HOLD: Duration = Duration::from_secs(2);
/// Budgets outlast the last delayed round of a busy broker by this long.
const RATION_HOLD: Duration = Duration::from_secs(1);
/// One round advances the controller's clock by at most this much, so that a freeze does not count as waiting.
const ROUND_TIME_MAX: Duration = Duration::from_millis(500);
/// Light callers are still admitted until a round has had this multiple of the heavy callers' budget.
const LIGHT_BUDGET_FACTOR: usize = 4;
/// This many lookups are allowed in the place of one other request.
const LOOKUPS_PER_REQUEST: usize = 8;

/// What became of a session that has entered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Admitted,
    Shed,
}

/// The budget of a kind of request that does not queue.
#[derive(Default)]
struct Budget {
    spent_in_round: usize,
    usage: Usage,
}

pub(super) struct Controller {
    limit_min: usize,
    limit: usize,
    /// The sessions that count against the limit, each with the round of its admission.
    opening: BTreeMap<u64, u64>,
    queue: Queue,
    budgets: BTreeMap<Work, Budget>,
    /// Number of requests so far, which is also the ID of the last one.
    requests: u64,
    requests_before_round: u64,
    round: u64,
    round_began: Instant,
    /// The controller's time at `round_began`.
    clock: Duration,
    /// The time and the number of requests when rounds became slow.
    slow_since: Option<(Duration, u64)>,
    /// Budgets apply until then. Only delay prolongs this: refusals alone must not keep a broker overloaded.
    rationed_until: Duration,
    busy_until: Duration,
    overloaded_until: Duration,
}

impl Controller {
    pub(super) fn new(cores: usize, now: Instant) -> Self {
        let limit_min = cores * LIMIT_PER_CORE_MIN;
        Self {
            limit_min,
            limit: limit_min * RESTING_FACTOR,
            opening: BTreeMap::new(),
            queue: Queue::default(),
            budgets: BTreeMap::new(),
            requests: 0,
            requests_before_round: 0,
            round: 0,
            round_began: now,
            clock: Duration::ZERO,
            slow_since: None,
            rationed_until: Duration::ZERO,
            busy_until: Duration::ZERO,
            overloaded_until: Duration::ZERO,
        }
    }

    /// Decides a request that does not queue. A busy broker keeps most of each round's budget for light callers.
    pub(super) fn admit(&mut self, work: Work, caller: u64) -> bool {
        self.requests += 1;
        if work.shed_from() == Level::Busy {
            return self.level() == Level::Normal;
        }
        let budget = self.budgets.entry(work).or_default();
        let base = self.limit_min * if work == Work::Lookup { LOOKUPS_PER_REQUEST } else { 1 };
        let allowed = if budget.usage.is_heavy(caller) { base } else { base * LIGHT_BUDGET_FACTOR };
        if self.clock < self.rationed_until && budget.spent_in_round >= allowed {
            self.overloaded_until = self.clock + LEVEL_HOLD;
            return false;
        }
        budget.spent_in_round += 1;
        budget.usage.add(caller);
        true
    }

    /// Queues a session or a move, and returns the ID under which [`Self::poll`] reports its outcome.
    pub(super) fn enter(&mut self, work: Work, caller: u64, now: Instant) -> u64 {
        self.requests += 1;
        self.queue.push(self.requests, work, caller, self.time(now));
        self.requests
    }

    /// Forgets a session that has been answered, or whose caller has given up.
    pub(super) fn leave(&mut self, id: u64) {
        self.opening.remove(&id);
        self.queue.remove(id);
    }

    /// Ends a round that has measured this queueing delay.
    pub(super) fn end_round(&mut self, delay: Duration, now: Instant) {
        let time = self.time(now);
        if time.as_secs() > self.clock.as_secs() {
            self.queue.usage.decay();
            self.budgets.values_mut().for_each(|budget| budget.usage.decay());
        }
        self.clock = time;
        self.round_began = now;
        self.requests_before_round = self.requests;
        self.budgets.values_mut().for_each(|budget| budget.spent_in_round = 0);

        self.adjust_limit(delay);
        self.round += u64::from(delay < DELAY_STALLED);
        self.opening.retain(|_, admitted| self.round - *admitted < COUNTED_ROUNDS);
        self.queue.expire(time);

        self.slow_since = (delay > DELAY_SLOW).then(|| self.slow_since.unwrap_or((time, self.requests)));
        let is_slow = self
            .slow_since
            .is_some_and(|(since, requests)| time >= since + SLOW_MAX && self.requests >= requests + SLOW_REQUESTS_MIN);
        if is_slow || self.queue.is_busy(time) {
            self.busy_until = time + LEVEL_HOLD;
        }
        if delay > DELAY_TARGET && self.level() != Level::Normal {
            self.rationed_until = time + RATION_HOLD;
        }
    }

    /// The next decision. Call it after every change, until it returns `None`.
    pub(super) fn poll(&mut self) -> Option<(u64, Outcome)> {
        if let Some(id) = self.queue.shed.pop() {
            self.overloaded_until = self.clock + LEVEL_HOLD;
            return Some((id, Outcome::Shed));
        }
        if self.opening.len() >= self.limit {
            return None;
        }
        let id = self.queue.pop(self.clock)?;
        self.opening.insert(id, self.round);
        Some((id, Outcome::Admitted))
    }

    pub(super) fn level(&self) -> Level {
        if self.clock < self.overloaded_until {
            Level::Overloaded
        } else if self.clock < self.busy_until {
            Level::Busy
        } else {
            Level::Normal
        }
    }

    /// Returns false while a broker has so little to do that the probe can rest.
    pub(super) fn needs_round(&self) -> bool {
        self.requests - self.requests_before_round >= 2 * self.limit_min as u64
            || self.limit != self.limit_min * RESTING_FACTOR
            || self.level() != Level::Normal
            || !self.queue.is_empty()
            || self.queue.is_shedding(self.clock)
    }

    fn adjust_limit(&mut self, delay: Duration) {
        let raised = self.limit + self.limit / 4;
        self.limit = if delay > DELAY_TARGET {
            (self.limit / 2).max(self.limit_min)
        } else if self.queue.is_empty() {
            // A limit that is not in use says nothing about what the broker can take.
            raised.min((self.opening.len() * 2).max(self.limit_min * RESTING_FACTOR))
        } else {
            raised
        };
    }

    fn time(&self, now: Instant) -> Duration {
        self.clock + now.saturating_duration_since(self.round_began).min(ROUND_TIME_MAX)
    }
}
