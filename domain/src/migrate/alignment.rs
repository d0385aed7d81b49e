//! Keeps the numbers of a command that an earlier release decided. Its rules wrote events and revisions for renames and deletions,
//! and today's do not; but an ID is an event's number, and later commands refer to both.

use crate::decide::Draft;
use crate::decide::policy::revision;
use crate::history::Cause;
use crate::state::Table;
use crate::{Actor, Changes, Command, Id, Outcome, State};

impl State {
    /// Decides a command after skipping as many event numbers as it takes to create the same IDs again. `next_id` gives the first
    /// ID after a position that the earlier release has created in a table, if that is known.
    pub fn apply_aligned(
        &mut self,
        time_ms: u64,
        command: &Command,
        changes: &mut Changes,
        next_id: impl Fn(Table, Id) -> Option<Id>,
    ) -> Outcome {
        let start = self.position();
        let mut trial = Changes::default();
        self.clone().apply(time_ms, command, &mut trial);
        let created = trial.rows.iter().filter(|row| row.value.is_some()).filter_map(|row| {
            let id = Id::from_key(&row.key).filter(|id| *id > start)?;
            Some((id, next_id(Table::from_number(row.table)?, start)?))
        });
        let skipped = created.min().map_or(0, |(id, expected)| expected.seq.saturating_sub(id.seq));
        self.meta.position = Some(Id::new(start.epoch, start.seq + skipped));
        self.apply(time_ms, command, changes)
    }

    /// Adds revisions that change nothing, up to this number.
    pub fn skip_to_revision(&mut self, number: u64, changes: &mut Changes) {
        let mut draft = Draft::by(self, changes, 0, 0, Actor::BROKER);
        while crate::policy::revision(draft.state) < number {
            revision::next(&mut draft, "a user or group was renamed or deleted");
        }
        draft.withhold_events();
        draft.finish(Cause::Directory);
        self.close_record(changes, 0);
    }
}
