//! Finds out what has changed in a table, without decoding the rows that have not.

use std::sync::Arc;

use imbl::OrdMap;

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
    pub(crate) fn rows_not_in<R: Row>(&self, other: &Self) -> Vec<R> {
        if self.is_same(other) {
            return Vec::new();
        }
        let mut others = other.0.iter().peekable();
        let differs = |(key, row): &(&Key, &Arc<[u8]>)| {
            while others.next_if(|(other, _)| other < key).is_some() {}
            others.next_if(|(other, _)| other == key).is_none_or(|(_, other)| !Arc::ptr_eq(other, row) && other != *row)
        };
        self.0.iter().filter(differs).map(|(_, row)| decoded(row)).collect()
    }
}

impl std::fmt::Debug for TableSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} rows", self.0.len())
    }
}
