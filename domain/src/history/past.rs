//! Rebuilds earlier states.
//!
//! **Invariant:** a time whose state is not known for certain is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Head, Record, Step};
use crate::end_date::text;
use crate::state::Table;
use crate::{Id, RowChange, State};

/// Why the state at a time is not known. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The time is before the first record.
    #[error("history begins at {}", text(*.0))]
    NotBegun(u64),
    /// Older records were deleted, have not been fetched, or are damaged.
    #[error(
        "this broker has no history before {}: see `history_days` and `history_mib` in `selvedge cluster limit`, or ask another broker",
        text(*.0)
    )]
    Missing(u64),
    /// A restore may have lost changes between these times.
    #[error("a restore or rollback may have lost changes between {} and {}", start_text(*.0), text(*.1))]
    Lost(u64, u64),
    /// Changes between these times were dated by a wrong clock.
    #[error("cluster time was taken back, so the times of changes between {} and {} are unknown", text(*.0), text(*.1))]
    Misdated(u64, u64),
}

/// The first epoch has the number 1, not a time.
fn start_text(at_ms: u64) -> String {
    if at_ms <= 1_000 { "the cluster's creation".to_owned() } else { text(at_ms) }
}

/// Reads records from the newest backwards, and verifies them.
pub struct Chain<I> {
    records: I,
    head: Head,
    /// The earliest time of the records that were read.
    floor_ms: u64,
}

/// A verified record.
pub struct Visited {
    /// The record. If its time is later than that of a newer one, it has that one's.
    pub record: Record,
    /// What is unknown about the time since the record before it.
    pub doubt: Option<Unknown>,
}

/// Changes to take back. Each row is written once, however often it has changed.
#[derive(Default)]
pub struct Undo {
    rows: BTreeMap<(Table, Vec<u8>), Value>,
    position: Option<Id>,
}

type Value = Option<Arc<[u8]>>;

/// Rebuilds the state at a time from the present one, and its records from the newest backwards.
pub fn state_at(present: &State, at_ms: u64, records: impl Iterator<Item = Vec<u8>>) -> Result<State, Unknown> {
    if present.rolled_back_ms().is_some() {
        return Err(Unknown::Lost(u64::from(present.position().epoch) * 1_000, present.time_ms()));
    }
    let mut chain = Chain::new(present, records);
    let mut undo = Undo::default();
    let mut doubt = None;
    while let Some(visited) = chain.next_after(at_ms)? {
        for step in visited.record.steps.iter().rev() {
            undo.add(present, step).ok_or(Unknown::Missing(visited.record.time_ms))?;
        }
        doubt = match visited.doubt {
            Some(lost @ Unknown::Lost(since_ms, _)) if at_ms > since_ms => return Err(lost),
            Some(Unknown::Lost(..)) => None,
            other => other,
        };
    }
    doubt.map_or(Ok(()), Err)?;
    let mut past = present.as_of(at_ms);
    undo.apply(&mut past);
    past.meta.history = Some(chain.head);
    Ok(past.migrated_like(present))
}

impl<I: Iterator<Item = Vec<u8>>> Chain<I> {
    /// `records` begins with the newest one of the state.
    pub fn new(state: &State, records: I) -> Self {
        Self { records, head: state.history(), floor_ms: u64::MAX }
    }

    /// The next older record, if it is later than a time.
    pub fn next_after(&mut self, at_ms: u64) -> Result<Option<Visited>, Unknown> {
        match self.head.number {
            0 => Err(Unknown::Missing(0)),
            _ if self.head.time_ms <= at_ms => Ok(None),
            1 => Err(Unknown::NotBegun(self.head.time_ms.min(self.floor_ms))),
            _ => self.read().map(Some),
        }
    }

    /// The next older record, if its number is higher than this one. The first record has no rows, and is never returned.
    pub fn next_above(&mut self, number: u64) -> Result<Option<Visited>, Unknown> {
        if self.head.number <= number.max(1) { Ok(None) } else { self.read().map(Some) }
    }

    fn read(&mut self) -> Result<Visited, Unknown> {
        let record = self.records.next().and_then(|bytes| self.head.open(&bytes));
        let mut record = record.ok_or(Unknown::Missing(self.head.time_ms.min(self.floor_ms)))?;
        let doubt = if record.time_ms > self.floor_ms {
            Some(Unknown::Misdated(record.previous.time_ms.min(self.floor_ms), self.floor_ms))
        } else if record.lost_since_ms != 0 {
            Some(Unknown::Lost(record.lost_since_ms, record.time_ms))
        } else {
            None
        };
        self.floor_ms = self.floor_ms.min(record.time_ms);
        record.time_ms = self.floor_ms;
        self.head = record.previous.clone();
        Ok(Visited { record, doubt })
    }
}

impl Undo {
    /// Adds the step before those that were added. `None` if it does not belong there.
    #[must_use]
    pub fn add(&mut self, state: &State, step: &Step) -> Option<()> {
        for row in step.rows.iter().rev() {
            let place = (row.table()?, row.key.clone());
            let stored = state.stored(place.0, &place.1);
            let old = row.value(self.rows.get(&place).map_or(stored, Option::as_ref))?;
            if old.is_none() && stored.is_none() {
                self.rows.remove(&place);
            } else {
                self.rows.insert(place, old);
            }
        }
        self.position = Some(step.before);
        Some(())
    }

    /// Takes the steps back in the state that they were added with.
    pub fn apply(self, state: &mut State) {
        let rows = self.rows.into_iter().map(|((table, key), value)| RowChange { table: table as u8, key, value });
        state.overwrite(&Vec::from_iter(rows), self.position.unwrap_or(state.position()));
    }
}

impl State {
    /// A copy that stands for an earlier time. It must never admit a session.
    pub fn as_of(&self, at_ms: u64) -> Self {
        let mut past = self.clone();
        past.go_back_to(at_ms);
        past
    }

    /// The time that this state stands for, unless it is the present.
    pub fn past_ms(&self) -> Option<u64> {
        self.is_past.then_some(self.meta.time_ms)
    }

    pub(crate) fn go_back_to(&mut self, at_ms: u64) {
        self.meta.time_ms = at_ms;
        self.is_past = true;
    }

    /// Replaces rows without a command, to look at another state. Each row must be valid, and be given once.
    pub fn overwrite(&mut self, rows: &[RowChange], position: Id) {
        self.put_all(rows).expect("the rows are valid");
        self.meta.position = Some(position);
    }
}
