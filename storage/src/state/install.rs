//! Replaces the state with an exported one.

use std::io::Read;
use std::sync::atomic::Ordering;

use super::{COMPACTED, Head, JournalRow, LAST, META, SIDE, StateStore, history, mark_key, other, side_of, snapshot};
use crate::Error;
use crate::engine::{END, Space, WriteBatch};

/// Bytes per write while installing a snapshot.
const INSTALL_BATCH_BYTES: usize = 4 << 20;

/// What leads from a store's own journal and history to a snapshot, which has neither.
#[derive(Debug, Clone, Default)]
pub struct Bridge {
    /// Without this, the install empties the journal.
    pub journal: Option<Continued>,
    /// The journal's hash after some of the added rows, by sequence number.
    pub journal_marks: Vec<(u64, [u8; 32])>,
    /// Without this, the install empties the history.
    pub history: Option<Continued>,
}

/// The store's own rows up to a number, followed by others up to the snapshot.
#[derive(Debug, Clone, Default)]
pub struct Continued {
    /// The last of its own rows that stays.
    pub kept_upto: u64,
    /// The rows that follow, in order.
    pub rows: Vec<JournalRow>,
}

impl StateStore {
    /// Replaces the state with an exported one, and empties the journal and the history. Returns the meta.
    ///
    /// The whole stream is read and verified before anything changes; a crash leaves either the old state or the new
    /// one.
    /// **Durability:** the new state is durable when this returns.
    pub fn install(&self, from: impl Read) -> Result<Vec<u8>, Error> {
        self.install_with(from, &Bridge::default())
    }

    /// [`StateStore::install`] that keeps what a bridge continues. After a crash, the old state may end at
    /// [`Continued::kept_upto`], with the bridge's events as its stored tail.
    pub fn install_with(&self, from: impl Read, bridge: &Bridge) -> Result<Vec<u8>, Error> {
        let mut side = self.settle(false)?;
        let spare = other(*side);
        self.clear(spare)?;
        match self.fill(spare, from).and_then(|head| self.switch(spare, &head, bridge).map(|()| head)) {
            Ok(head) => {
                self.journal_last.store(head.journal_last, Ordering::Release);
                let old = std::mem::replace(&mut *side, spare);
                if let Err(error) = self.clear(old) {
                    tracing::warn!(%error, "cannot clear the replaced state; retrying at the next start");
                }
                Ok(head.meta)
            }
            // If the failure came after the switch, the next start cleans up.
            Err(error) if side_of(&*self.engine)? == spare => Err(error),
            Err(error) => {
                if let Err(error) = self.clear(spare) {
                    tracing::warn!(%error, "cannot clean up a failed install; retrying at the next start");
                }
                Err(error)
            }
        }
    }

    fn fill(&self, spare: Space, from: impl Read) -> Result<Head, Error> {
        let mut batch = WriteBatch::new();
        let head = snapshot::read(from, &mut |key, value| {
            batch.put(spare, key, value);
            if batch.size_bytes() >= INSTALL_BATCH_BYTES {
                self.put(std::mem::take(&mut batch), false)?;
            }
            Ok(())
        })?;
        self.put(batch, false)?;
        Ok(head)
    }

    fn switch(&self, spare: Space, head: &Head, bridge: &Bridge) -> Result<(), Error> {
        let mut batch = WriteBatch::new();
        batch.put(Space::StateMeta, SIDE, if spare == Space::StateA { b"a" } else { b"b" });
        batch.put(Space::StateMeta, META, head.meta.clone());
        batch.put(Space::StateMeta, LAST, head.journal_last.to_be_bytes());
        if let Some(journal) = &bridge.journal {
            self.end_journal_at(journal.kept_upto)?;
            journal.rows.iter().for_each(|row| batch.put(Space::Journal, row.seq.to_be_bytes(), &row.bytes));
            bridge.journal_marks.iter().for_each(|(seq, hash)| batch.put(Space::StateMeta, mark_key(*seq), hash));
        } else {
            batch.put(Space::StateMeta, COMPACTED, head.journal_last.to_be_bytes());
            batch.clear(Space::Fetched);
            batch.clear(Space::Journal);
        }
        if let Some(records) = &bridge.history {
            history::remove(&mut batch, records.kept_upto + 1..u64::MAX);
            history::add(&mut batch, &records.rows);
        } else {
            history::remove(&mut batch, 0..u64::MAX);
        }
        self.installs.fetch_add(1, Ordering::AcqRel);
        // Synced, which also makes all earlier batches of rows durable.
        self.put(batch, true)
    }

    fn end_journal_at(&self, last: u64) -> Result<(), Error> {
        let mut batch = WriteBatch::new();
        batch.put(Space::StateMeta, LAST, last.to_be_bytes());
        batch.delete_range(Space::Fetched, (last + 1).to_be_bytes(), END);
        batch.delete_range(Space::StateMeta, mark_key(last + 1), mark_key(u64::MAX));
        // Synced, because files are cut immediately.
        self.put(batch, true)?;
        self.journal_last.store(last, Ordering::Release);
        self.drop_stored_tail()
    }
}
