//! Finds out what has changed in a table, without decoding the rows that have not.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::key::Key;
use super::{State, Table, decoded};
use crate::rows::Row;

/// The rows of one table in one state. Shares them with that state, and keeps no other table alive.
#[derive(Clone, Default)]
pub struct TableSnapshot(OrdMap<Key, Arc<[u8]>>);

impl State {
    /// The current rows of a table.
    pub fn snapshot_of(&self, table: Table) -> TableSnapshot {
        TableSnapshot(self.tables[table as usize].clone())
    }
}

impl TableSnapshot {
    /// Returns true if the table was not written in between. Takes constant time.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0) || (self.0.is_empty() && other.0.is_empty())
    }

    /// The rows that another snapshot of the same table lacks, or has with other content.
    pub fn rows_not_in<R: Row>(&self, other: &Self) -> Vec<R> {
        if self.is_same(other) {
            return Vec::new();
        }
        let own = self.0.diff(&other.0).filter_map(|item| match item {
            DiffItem::Remove(_, row) | DiffItem::Update { old: (_, row), .. } => Some(decoded(row)),
            DiffItem::Add(..) => None,
        });
        own.collect()
    }
}

impl std::fmt::Debug for TableSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} rows", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::rows::Policy;

    proptest! {
        #[test]
        fn no_change_is_missed_among_the_rows_that_two_snapshots_share(
            edits in prop::collection::vec((0..1_200_u16, 1..40_u16, any::<Option<bool>>()), 1..8),
        ) {
            let key = |n: u16| Key::from(&n.to_be_bytes()[..]);
            let row = |n, is_edited| -> Arc<[u8]> {
                Policy { name: format!("{n} {is_edited}"), ..Policy::default() }.encode_to_vec().into()
            };
            let before = TableSnapshot((0..1_200).step_by(2).map(|n| (key(n), row(n, false))).collect());
            let mut after = before.clone();
            for (first, count, edit) in edits {
                for n in first..first + count {
                    match edit {
                        Some(is_edited) => after.0.insert(key(n), row(n, is_edited)),
                        None => after.0.remove(&key(n)),
                    };
                }
            }
            for (one, other) in [(&before, &after), (&after, &before)] {
                let changed = one.0.iter().filter(|(key, row)| other.0.get(*key) != Some(*row));
                let changed: Vec<Policy> = changed.map(|(_, row)| decoded(row)).collect();
                prop_assert_eq!(one.rows_not_in::<Policy>(other), changed);
            }
        }
    }
}
