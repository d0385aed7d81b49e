//! Sessions that wait for admission: which is next, and which have waited too long.

use std::collections::BTreeMap;
use std::time::Duration;

use super::usage::Usage;
use super::work::Work;

/// Maximum number of waiting sessions, and of waiting moves; beyond it the oldest is shed.
const WAITING_MAX: usize = 4_096;
/// Clients give an attempt up after 6 s, and a dial may take 2 s.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The same while the queue is shedding.
const LIGHT_WAIT_MAX: Duration = Duration::from_millis(500);
const HEAVY_WAIT_MAX: Duration = Duration::from_millis(25);
/// A backlog is longer than this. A gateway or portal asks for as many sessions at a time, and paces itself.
const BACKLOG_LEN: usize = 128;
/// Its oldest session has also waited this long.
const BACKLOG_WAIT: Duration = Duration::from_millis(300);
/// Shedding begins once a backlog has lasted this long, if sessions still arrive.
const BACKLOG_MAX: Duration = Duration::from_millis(1_500);
/// A backlog makes the broker busy after this long.
const BACKLOG_BUSY: Duration = Duration::from_secs(1);
/// A gateway or portal keeps its backlog to itself, so a queue of any length counts if it stands: its oldest session has
/// always waited this long.
const STANDING_WAIT: Duration = Duration::from_millis(50);
/// A standing queue makes the broker busy after this long.
const STANDING_BUSY: Duration = Duration::from_secs(5);
/// After this long it starts shedding, if waits are those of a backlog.
const STANDING_MAX: Duration = Duration::from_secs(10);
/// Shedding outlasts the last refusal by this long, so that retries build no new backlog.
const SHEDDING_HOLD: Duration = Duration::from_secs(5);
/// Number of sessions among which the lightest caller is looked for.
const CANDIDATES_MAX: usize = 128;
/// A move goes first until its caller has had this multiple of another's admissions: anybody can claim to be moving.
const MOVE_WEIGHT: f64 = 4.0;
/// A paused session then tries another broker.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
struct Waiter {
    caller: u64,
    since: Duration,
}

/// Requests are keyed by IDs, which grow in the order of arrival.
#[derive(Default)]
pub(super) struct Queue {
    sessions: BTreeMap<u64, Waiter>,
    moves: BTreeMap<u64, Waiter>,
    pub(super) usage: Usage,
    /// Requests that were shed, and have not been told yet.
    pub(super) shed: Vec<u64>,
    turn: u64,
    backlog_since: Option<Duration>,
    standing_since: Option<Duration>,
    shedding_until: Duration,
}

impl Queue {
    pub(super) fn push(&mut self, id: u64, work: Work, caller: u64, now: Duration) {
        let waiting = if work == Work::Move { &mut self.moves } else { &mut self.sessions };
        waiting.insert(id, Waiter { caller, since: now });
        if waiting.len() > WAITING_MAX {
            self.shed.extend(waiting.pop_first().map(|(id, _)| id));
        }
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.sessions.remove(&id);
        self.moves.remove(&id);
    }

    /// Takes the request to admit next.
    pub(super) fn pop(&mut self, now: Duration) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        self.turn += 1;
        let session = if self.backlog_since.is_some() || self.is_shedding(now) {
            // Not all will be served, and the newest can still be served quickly.
            self.lightest(self.sessions.iter().rev())
        } else if self.turn.is_multiple_of(2) {
            self.lightest(self.sessions.iter())
        } else {
            // All will be served, so heavy callers must advance too.
            self.lightest(self.sessions.iter().take(1))
        };
        // From both ends, so that one caller's backlog hides nobody.
        let oldest = self.moves.iter().take(CANDIDATES_MAX / 2);
        let moving = self.lightest(oldest.chain(self.moves.iter().rev()));
        let moving = moving.filter(|(_, usage)| session.is_none_or(|(_, other)| *usage <= MOVE_WEIGHT * (other + 1.0)));
        let (id, _) = moving.or(session)?;
        let waiter = self.moves.remove(&id).or_else(|| self.sessions.remove(&id))?;
        self.usage.add(waiter.caller);
        Some(id)
    }

    /// Sheds the requests that have waited too long.
    pub(super) fn expire(&mut self, now: Duration) {
        let waited = |waiter: &Waiter| now.saturating_sub(waiter.since);
        let longest = self.sessions.values().next().map_or(Duration::ZERO, waited);
        let has_backlog = self.sessions.len() > BACKLOG_LEN && longest > BACKLOG_WAIT;
        self.backlog_since = has_backlog.then(|| self.backlog_since.unwrap_or(now));
        let has_arrivals = self.sessions.values().next_back().is_some_and(|newest| waited(newest) < BACKLOG_WAIT);
        self.standing_since = (longest > STANDING_WAIT).then(|| self.standing_since.unwrap_or(now));
        let is_overloaded = longest > WAIT_MAX
            || has_lasted(self.backlog_since, BACKLOG_MAX, now)
            || (longest > BACKLOG_WAIT && has_lasted(self.standing_since, STANDING_MAX, now));
        let is_shedding = self.is_shedding(now) || (has_arrivals && is_overloaded);

        let wait_max = |waiter: &Waiter| match is_shedding {
            true if self.usage.is_heavy(waiter.caller) => HEAVY_WAIT_MAX,
            true => LIGHT_WAIT_MAX,
            false => WAIT_MAX,
        };
        self.shed.extend(self.sessions.extract_if(.., |_, it| waited(it) > wait_max(it)).map(|(id, _)| id));
        self.shed.extend(self.moves.extract_if(.., |_, it| waited(it) > MOVE_WAIT_MAX).map(|(id, _)| id));
        if is_shedding && !self.shed.is_empty() {
            self.shedding_until = now + SHEDDING_HOLD;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.moves.is_empty()
    }

    pub(super) fn is_shedding(&self, now: Duration) -> bool {
        now < self.shedding_until
    }

    pub(super) fn is_busy(&self, now: Duration) -> bool {
        has_lasted(self.backlog_since, BACKLOG_BUSY, now) || has_lasted(self.standing_since, STANDING_BUSY, now)
    }

    /// The first session of the lightest caller, and that caller's usage.
    fn lightest<'a>(&self, sessions: impl Iterator<Item = (&'a u64, &'a Waiter)>) -> Option<(u64, f64)> {
        let candidates = sessions.take(CANDIDATES_MAX).map(|(id, waiter)| (*id, self.usage.of(waiter.caller)));
        candidates.min_by(|a, b| a.1.total_cmp(&b.1))
    }
}

fn has_lasted(since: Option<Duration>, time: Duration, now: Duration) -> bool {
    since.is_some_and(|since| now > since + time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_moves_holds_up_neither_other_moves_nor_new_sessions() {
        let mut queue = Queue::default();
        let now = Duration::ZERO;
        (0..256).for_each(|id| queue.push(id, Work::Move, 0, now));
        queue.push(300, Work::Move, 1, now);
        (400..420).for_each(|id| queue.push(id, Work::Session, id, now));
        let order: Vec<u64> = (0..26).filter_map(|_| queue.pop(now)).collect();
        assert_eq!(order[..6], [0, 300, 1, 2, 3, 4]);
        assert_eq!(order[6..], Vec::from_iter(400..420));
    }
}
