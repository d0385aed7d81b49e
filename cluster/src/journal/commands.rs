//! Finds the events of single commands in the journal, for their audit records.

use std::sync::Arc;

use prost::Message as _;
use selvedge_domain::Envelope;
use selvedge_storage::state::{JournalRow, StateStore};

use crate::error::Error;

/// Rows read before a wanted one, because a command is read from its last event to its first.
const BEHIND_ROWS: u64 = 16;
/// Bytes read at a time. Finding a single row in its file costs about as much.
const READ_BYTES: usize = 64 << 10;

/// Reads commands; neighbouring events share a read.
pub(crate) struct Reader {
    store: Arc<StateStore>,
    /// The result of the last read, in order.
    rows: Vec<JournalRow>,
}

impl Reader {
    pub(crate) fn new(store: Arc<StateStore>) -> Self {
        Self { store, rows: Vec::new() }
    }

    /// Returns the events of the command that ends at `last_seq`. Blocks.
    pub(crate) fn command(&mut self, last_seq: u64) -> Result<Vec<Envelope>, Error> {
        let mut events = Vec::with_capacity(1);
        for seq in (1..=last_seq).rev() {
            let event = self.event(seq)?;
            if event.last && seq != last_seq {
                break;
            }
            events.push(event);
        }
        events.reverse();
        Ok(events)
    }

    fn event(&mut self, seq: u64) -> Result<Envelope, Error> {
        if self.row(seq).is_none() {
            self.rows = match self.store.journal(seq.saturating_sub(BEHIND_ROWS), READ_BYTES) {
                Ok(rows) if rows.iter().any(|row| row.seq == seq) => rows,
                // Its neighbours may be large, compacted or damaged.
                _ => self.store.journal(seq, 0).map_err(gone)?,
            };
        }
        self.row(seq).and_then(|row| Envelope::decode(&*row.bytes).ok()).ok_or(Error::Journal { seq })
    }

    fn row(&self, seq: u64) -> Option<&JournalRow> {
        self.rows.get(self.rows.binary_search_by_key(&seq, |row| row.seq).ok()?)
    }
}

fn gone(error: selvedge_storage::Error) -> Error {
    match error {
        selvedge_storage::Error::Compacted { upto } => Error::Compacted { upto },
        other => Error::Storage(other),
    }
}
