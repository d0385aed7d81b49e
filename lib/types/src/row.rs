//! What the state hands to storage: rows as bytes.

use std::sync::Arc;

/// A changed row, which a replica writes to disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// Number of the table.
    pub table: u8,
    /// Key.
    pub key: Vec<u8>,
    /// New value; none if the row was deleted.
    pub value: Option<Arc<[u8]>>,
}

/// One row of the journal: an encoded envelope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRow {
    /// Sequence number of the event.
    pub seq: u64,
    /// Encoded envelope.
    pub bytes: Vec<u8>,
}
