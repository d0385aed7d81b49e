//! Splits recent history into the transitions whose gains and losses of access are recorded.
//!
//! Each command is one transition, unless there are too many: then those of one actor are taken together.

use super::{Cause, Chain, Step, Undo, Unknown};
use crate::State;

/// Transitions of one round.
pub const TRANSITIONS_MAX: usize = 100;

/// One or more consecutive commands.
pub struct Transition<'a> {
    /// The state before them.
    pub before: &'a State,
    /// The state after them.
    pub after: &'a State,
    /// The last one that may have changed access.
    pub last: &'a Step,
    /// Its cluster time, in milliseconds.
    pub time_ms: u64,
    /// They have different actors or causes.
    pub is_mixed: bool,
}

/// The steps of one transition, newest first. Each has its time, and whether it may have changed access.
type Steps<'a> = &'a [(u64, bool, Step)];

/// Visits the transitions after the record `number`, newest first. `start` is the state at that record, if it is at hand.
///
/// **Errors**: the history does not reach that far back. What it has was visited.
pub fn transitions(
    present: &State,
    number: u64,
    start: Option<&State>,
    records: impl Iterator<Item = Vec<u8>>,
    mut visit: impl FnMut(Transition<'_>),
) -> Result<(), Unknown> {
    let mut chain = Chain::new(present, records);
    let mut steps = Vec::new();
    let reached = loop {
        match chain.next_above(number) {
            Ok(Some(it)) => {
                let entry = |step: Step| (it.record.time_ms, step.may_change_entitlements(), step);
                steps.extend(it.record.steps.into_iter().rev().map(entry));
            }
            end => break end.map(drop),
        }
    };
    let start = start.filter(|it| reached.is_ok() && it.history().number == number);
    let groups = split(&steps);
    let mut after = present.clone();
    for (nth, group) in groups.iter().enumerate() {
        let mut relevant = group.iter().filter(|(_, is_relevant, _)| *is_relevant);
        let Some((time_ms, _, last)) = relevant.next() else { continue };
        let before = match start.filter(|_| nth + 1 == groups.len()) {
            Some(start) => start.clone(),
            None => undone(&after, group).ok_or(Unknown::Missing(*time_ms))?,
        };
        let is_mixed = relevant.any(|(_, _, step)| !is_alike(step, last));
        visit(Transition {
            before: &before.migrated_like(present),
            after: &after.migrated_like(present),
            last,
            time_ms: *time_ms,
            is_mixed,
        });
        after = before;
    }
    reached
}

impl Transition<'_> {
    /// When to compare the states. Decisions read an end date before the log applies it, so that is just before the date.
    pub fn compared_at_ms(&self) -> u64 {
        let dates = (self.last.cause() == Cause::EndDate).then(|| self.last.end_dates(self.before));
        let passed = dates.into_iter().flatten().map(|(_, _, date_ms)| date_ms - 1);
        passed.chain([self.time_ms]).min().unwrap_or(self.time_ms)
    }
}

fn split(steps: Steps<'_>) -> Vec<Steps<'_>> {
    let relevant = Vec::from_iter(steps.iter().enumerate().filter(|(_, (_, is_relevant, _))| *is_relevant));
    let is_crowded = relevant.len() > TRANSITIONS_MAX;
    let runs = relevant.chunk_by(|(_, (_, _, one)), (_, (_, _, other))| {
        is_crowded && is_alike(one, other) && one.cause() != Cause::EndDate
    });
    let firsts = Vec::from_iter(runs.map(|run| run[0].0));
    // End dates differ in when they are compared.
    let has_dates = relevant.iter().any(|(_, (_, _, step))| step.cause() == Cause::EndDate);
    let stride = if has_dates { 1 } else { firsts.len().div_ceil(TRANSITIONS_MAX).max(1) };
    let bounds = Vec::from_iter([0].into_iter().chain(firsts.into_iter().step_by(stride).skip(1)).chain([steps.len()]));
    bounds.windows(2).map(|pair| &steps[pair[0]..pair[1]]).collect()
}

fn is_alike(one: &Step, other: &Step) -> bool {
    (&one.actor, one.actor_id, one.cause) == (&other.actor, other.actor_id, other.cause)
}

fn undone(state: &State, steps: Steps<'_>) -> Option<State> {
    let mut undo = Undo::default();
    steps.iter().try_for_each(|(_, _, step)| undo.add(state, step))?;
    let mut before = state.clone();
    undo.apply(&mut before);
    Some(before)
}
