//! Decides the commands in a piece of 0.5.0 by today's rules, and compares the result with the piece's rows.
//!
//! Today's rules may write other bytes, and fewer events and revisions. The piece's rows tell which numbers to skip.

use std::collections::BTreeSet;

use prost::Message as _;
use selvedge_domain::rows::Cluster;
use selvedge_domain::state::Table;
use selvedge_domain::{Body, Changes, Command, Id, Outcome, RowChange, State, policy};

use super::piece::Piece;

/// The tables whose rows 0.5.0 changed when somebody was renamed or deleted.
const WITH_NAMES: [Table; 5] = [Table::Cluster, Table::Policy, Table::Group, Table::Delegation, Table::Segment];

pub(super) struct OldPiece {
    rows: Vec<RowChange>,
    ids: BTreeSet<(Table, Id)>,
    position: Id,
    /// The policy revision at its end; 0 if that has not changed.
    revision: u64,
    has_refusal: bool,
    has_skipped: bool,
}

impl OldPiece {
    pub fn new(piece: &Piece) -> Self {
        let rows = piece.rows();
        let ids = rows.iter().filter_map(|row| Table::from_number(row.table).zip(Id::from_key(&row.key))).collect();
        let cluster = rows.iter().find(|row| row.table == Table::Cluster as u8);
        let revision =
            cluster.and_then(|row| Cluster::decode(&**row.value.as_ref()?).ok()).map_or(0, |it| it.policy_revision);
        Self { rows, ids, position: piece.position, revision, has_refusal: false, has_skipped: false }
    }

    pub fn decide(&mut self, state: &mut State, time_ms: u64, command: &Command, changes: &mut Changes) {
        if let Body::Apply(change) = &command.body {
            state.skip_to_revision(change.expect_revision.unwrap_or(0).min(self.revision), changes);
        }
        let next_id = |table: Table, after: Id| {
            let mut later = self.ids.range((table, after)..).take_while(|(own, _)| *own == table);
            later.find(|(_, id)| *id > after).map(|(_, id)| *id)
        };
        let (start, events) = (state.position().seq, changes.events.len());
        self.has_refusal |= matches!(state.apply_aligned(time_ms, command, changes, next_id), Outcome::Refused(_));
        self.has_skipped |= state.position().seq - start != (changes.events.len() - events) as u64;
    }

    /// Takes the state to the piece's end. Returns false unless it has the objects that the piece ends with.
    pub fn finish(&self, state: &mut State, changes: &mut Changes) -> bool {
        if state.position() > self.position || (self.revision != 0 && policy::revision(state) > self.revision) {
            return false;
        }
        let has_skipped = self.has_skipped || state.position() < self.position;
        state.skip_to_revision(self.revision, changes);
        state.overwrite(&[], self.position);
        let mut expected = state.clone();
        expected.overwrite(&self.rows, self.position);
        let expected = expected.migrated_like(state);
        // A refused command may have been a revocation, so then only the same bytes show that it was refused before.
        if self.has_refusal {
            return expected.state_hash() == state.state_hash();
        }
        let is_alike = |row: &RowChange| {
            Table::from_number(row.table).is_some_and(|table| match has_skipped && !WITH_NAMES.contains(&table) {
                true => state.stored(table, &row.key) == expected.stored(table, &row.key),
                false => state.stored(table, &row.key).is_some() == row.value.is_some(),
            })
        };
        self.rows.iter().all(is_alike)
    }
}
