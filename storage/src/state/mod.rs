//! The replicated state on disk: rows, the event journal, and the metadata of both.
//!
//! Changed rows are written with a delay, so that frequently changing rows are written only once; rows lost in a crash
//! are restored from the log. Reads through this module include rows that are not written yet.
//!
//! Rows are stored on one of two sides. A snapshot is installed on the inactive side, then one synced batch switches
//! the side, the meta and the journal together; so a crash leaves either the old state or the new one, complete.
//!
//! **Invariant:** the rows, journal rows and meta of one [`ApplyBatch`] survive together or not at all.
//!
//! This module does not know the contents of rows, events or the meta.

mod block;
pub(crate) mod history;
mod install;
mod snapshot;
#[cfg(test)]
mod tests;

use std::{
    io::Write,
    ops::ControlFlow,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use indexmap::IndexMap;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxBuildHasher;

pub use history::read_history;
pub use install::{Bridge, Continued};
pub use selvedge_types::{JournalRow, RowChange};
pub(crate) use snapshot::export;
pub use snapshot::{Head, Snapshot, verify};

use crate::{
    Error,
    engine::{END, Engine, Space, View, WriteBatch},
    metrics::STATE_WRITE_SECONDS,
};

/// A table number that no row may use, so that there is a key greater than all rows.
pub const RESERVED_TABLE: u8 = 0xff;
/// Maximum bytes waiting to be written, or for events, to be synced; beyond it the caller that applies entries blocks.
const WAITING_BYTES_MAX: usize = 64 << 20;

const META: &[u8] = b"meta";
const SIDE: &[u8] = b"side";
const COMPACTED: &[u8] = b"compacted";
/// The journal's last sequence number. After a crash the journal may contain later rows, which are not part of it.
const LAST: &[u8] = b"last";
/// Key prefix, followed by a sequence number: the journal's hash after that row.
const MARK: &[u8] = b"mark";

/// The range of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JournalBounds {
    /// The last compacted sequence number; 0 if nothing was compacted.
    pub compacted: u64,
    /// The last sequence number; equal to `compacted` if the journal is empty.
    pub last: u64,
}

/// The changes made by applying some log entries.
#[derive(Debug, Clone, Default)]
pub struct ApplyBatch {
    /// Rows, in the order in which they changed.
    pub rows: Vec<RowChange>,
    /// Journal rows, in order.
    pub journal: Vec<JournalRow>,
    /// The journal's hash after some of the rows, by sequence number.
    pub journal_marks: Vec<(u64, [u8; 32])>,
    /// Records of the history, in order.
    pub history: Vec<JournalRow>,
    /// Metadata of the state after these changes.
    pub meta: Vec<u8>,
}

/// The durable state.
pub struct StateStore {
    engine: Arc<dyn Engine>,
    /// The active side. Locked while writing, so that writes cannot overlap with an install.
    side: Mutex<Space>,
    /// Lock order: `side` first, then `waiting`.
    waiting: Mutex<Waiting>,
    journal_last: AtomicU64,
    installs: AtomicU64,
    writing: Writing,
}

/// The last change of each row, by table and key. Outsiders cannot choose keys, so a fast hash is enough.
type Rows = IndexMap<(u8, Vec<u8>), Option<Arc<[u8]>>, FxBuildHasher>;

/// Changes that were applied but not written yet.
#[derive(Default)]
struct Waiting {
    rows: Rows,
    journal_marks: Vec<(u64, [u8; 32])>,
    history: Vec<JournalRow>,
    journal_last: Option<u64>,
    meta: Option<Vec<u8>>,
    bytes: usize,
    /// Set by the first failed write; nothing may be written after it.
    failed: Option<Error>,
}

/// Calls to the engine that have not returned yet.
#[derive(Default)]
struct Writing {
    begun: Mutex<Vec<Instant>>,
}

impl Writing {
    /// Tracks a call as pending until it returns.
    fn watch<T>(&self, call: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        self.begun.lock().push(begun);
        let done = call();
        let mut under_way = self.begun.lock();
        if let Some(at) = under_way.iter().position(|other| *other == begun) {
            under_way.swap_remove(at);
        }
        done
    }
}

impl StateStore {
    /// Opens the state, and removes the remains of an interrupted install or write.
    ///
    /// **Errors:** [`Error::MetaDamaged`] if events are missing.
    pub fn open(engine: Arc<dyn Engine>) -> Result<StateStore, Error> {
        let store = Self::open_with_stored_tail(engine)?;
        store.drop_stored_tail()?;
        Ok(store)
    }

    /// Opens the state, and keeps the *stored tail*: the events that were written before a crash, but whose rows were
    /// not. [`StateStore::drop_stored_tail`] or an install must precede the first write.
    pub fn open_with_stored_tail(engine: Arc<dyn Engine>) -> Result<StateStore, Error> {
        let side = side_of(&*engine)?;
        let bounds = bounds(&*engine)?;
        let store = StateStore {
            engine,
            side: Mutex::new(side),
            waiting: Mutex::default(),
            journal_last: AtomicU64::new(bounds.last),
            installs: AtomicU64::new(0),
            writing: Writing::default(),
        };
        store.clear(other(side))?;
        let there = last_seq(&*store.engine, Space::Journal)?.max(last_seq(&*store.engine, Space::Fetched)?);
        if bounds.last != bounds.compacted && there < Some(bounds.last) {
            let why = format!("its last event is {}, but event {} was written", there.unwrap_or(0), bounds.last);
            return Err(Error::MetaDamaged { what: "journal", why });
        }
        Ok(store)
    }

    /// Reads the stored tail.
    pub fn stored_tail(&self) -> Result<Vec<JournalRow>, Error> {
        stored_tail(&*self.engine)
    }

    /// The sequence number at which the journal ends, with its stored tail.
    pub fn stored_journal_end(&self) -> Result<u64, Error> {
        Ok(last_seq(&*self.engine, Space::Journal)?.unwrap_or(0).max(self.journal_bounds()?.last))
    }

    /// Deletes the stored tail, and any events that an install was about to delete.
    pub fn drop_stored_tail(&self) -> Result<(), Error> {
        let bounds = self.journal_bounds()?;
        let over_from = if bounds.last == bounds.compacted { 0 } else { bounds.last + 1 };
        if last_seq(&*self.engine, Space::Journal)? >= Some(over_from) {
            let mut batch = WriteBatch::new();
            batch.delete_range(Space::Journal, over_from.to_be_bytes(), END);
            self.put(batch, false)?;
        }
        Ok(())
    }

    /// Writes the journal rows of an apply batch and queues the rest, which is written by the next
    /// [`StateStore::flush`] or once the queue is large. A crash before that loses it.
    pub fn write_later(&self, batch: ApplyBatch) -> Result<(), Error> {
        if let Some(row) = batch.rows.iter().find(|row| row.table == RESERVED_TABLE) {
            return Err(Error::ReservedTable { table: row.table });
        }
        let mut events = WriteBatch::with_capacity(batch.journal.len(), batch.journal.len() * size_of::<u64>());
        for row in &batch.journal {
            events.put_as_is(Space::Journal, (&row.seq.to_be_bytes(), &[]), &row.bytes);
        }
        if !events.is_empty() {
            self.put(events, false).inspect_err(|error| self.waiting.lock().failed = Some(error.clone()))?;
        }
        let mut waiting = self.waiting.lock();
        if let Some(failed) = &waiting.failed {
            return Err(failed.clone());
        }
        waiting.bytes += batch.journal.iter().chain(&batch.history).map(|row| row.bytes.len()).sum::<usize>();
        if let Some(last) = batch.journal.last() {
            waiting.journal_last = Some(last.seq);
            self.journal_last.store(last.seq, Ordering::Release);
        }
        for RowChange { table, key, value } in batch.rows {
            waiting.bytes += key.len() + value.as_ref().map_or(0, |value| value.len());
            waiting.rows.insert((table, key), value);
        }
        waiting.journal_marks.extend(batch.journal_marks);
        waiting.history.extend(batch.history);
        waiting.meta = Some(batch.meta);
        if waiting.bytes <= WAITING_BYTES_MAX {
            return Ok(());
        }
        drop(waiting);
        self.flush()
    }

    /// Writes all queued changes. **Durability:** after a later [`StateStore::sync`]; without one, a power loss may
    /// drop some of them and everything after those.
    pub fn flush(&self) -> Result<(), Error> {
        self.settle(false).map(drop)
    }

    /// Writes an apply batch together with all queued changes. **Durability:** with `sync`, when this returns.
    pub fn write(&self, batch: ApplyBatch, sync: bool) -> Result<(), Error> {
        self.write_later(batch)?;
        self.settle(sync).map(drop)
    }

    /// Writes all queued changes, and returns a guard that blocks other writers.
    fn settle(&self, sync: bool) -> Result<MutexGuard<'_, Space>, Error> {
        let side = self.side.lock();
        let waiting = {
            let mut waiting = self.waiting.lock();
            if let Some(failed) = &waiting.failed {
                return Err(failed.clone());
            }
            let taken = std::mem::take(&mut *waiting);
            // Expect a similar number of changes before the next write.
            waiting.rows.reserve(taken.rows.len());
            taken
        };
        if waiting.meta.is_some() {
            let begun = Instant::now();
            let written = self.write_all(*side, &waiting, sync);
            written.inspect_err(|error| self.waiting.lock().failed = Some(error.clone()))?;
            metrics::histogram!(STATE_WRITE_SECONDS).record(begun.elapsed());
        } else if sync {
            self.sync_written()?;
        }
        Ok(side)
    }

    fn write_all(&self, side: Space, waiting: &Waiting, sync: bool) -> Result<(), Error> {
        let key_bytes = waiting.rows.keys().map(|(_, key)| 1 + key.len()).sum::<usize>();
        let mut batch = WriteBatch::with_capacity(waiting.rows.len() + waiting.journal_marks.len() + 2, key_bytes);
        for ((table, key), value) in &waiting.rows {
            match value {
                Some(value) => batch.put_as_is(side, (&[*table], key), &value[..]),
                None => batch.delete(side, [&[*table], &key[..]].concat()),
            }
        }
        if let Some(last) = waiting.journal_last {
            batch.put(Space::StateMeta, LAST, last.to_be_bytes());
        }
        for (seq, hash) in &waiting.journal_marks {
            batch.put(Space::StateMeta, mark_key(*seq), hash);
        }
        history::add(&mut batch, &waiting.history);
        batch.put(Space::StateMeta, META, waiting.meta.as_deref().unwrap_or_default());
        self.put(batch, sync)
    }

    /// Number of changed rows that are not written yet.
    pub fn waiting_rows(&self) -> usize {
        self.waiting.lock().rows.len()
    }

    /// Makes everything already written durable, events first; queued changes stay queued.
    pub fn sync_written(&self) -> Result<(), Error> {
        self.writing.watch(|| self.engine.sync())
    }

    /// Writes all queued changes and makes them durable.
    pub fn sync(&self) -> Result<(), Error> {
        self.settle(true).map(drop)
    }

    /// The meta of the last write; `None` if there was none.
    pub fn meta(&self) -> Result<Option<Vec<u8>>, Error> {
        let _side = self.settle(false)?;
        self.engine.read(Space::StateMeta, META)
    }

    /// One row, as of the last write.
    pub fn row(&self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let side = self.settle(false)?;
        self.engine.read(*side, &[&[table], key].concat())
    }

    /// Visits all rows in order of table and key.
    pub fn load(&self, mut visit: impl FnMut(u8, &[u8], &[u8])) -> Result<(), Error> {
        let side = self.settle(false)?;
        self.engine.iterate(*side, &[], None, &mut |key, value| {
            if let Some((&table, key)) = key.split_first() {
                visit(table, key, value);
            }
            ControlFlow::Continue(())
        })
    }

    /// Returns journal rows from `from_seq` onwards: as many as fit into `max_bytes`, but at least one if any exist.
    ///
    /// **Errors:** [`Error::Compacted`] if `from_seq` has been compacted away.
    pub fn journal(&self, from_seq: u64, max_bytes: usize) -> Result<Vec<JournalRow>, Error> {
        self.is_there(from_seq)?;
        let (mut rows, mut room) = (Vec::new(), Some(max_bytes));
        let read = [Space::Fetched, Space::Journal].into_iter().try_for_each(|space| {
            self.engine.iterate(space, &from_seq.to_be_bytes(), None, &mut |key, value| {
                let Ok(seq) = key.try_into().map(u64::from_be_bytes) else { return ControlFlow::Break(()) };
                room = room.and_then(|room| room.checked_sub(value.len()));
                if room.is_none() && !rows.is_empty() {
                    return ControlFlow::Break(());
                }
                rows.push(JournalRow { seq, bytes: value.to_vec() });
                ControlFlow::Continue(())
            })
        });
        // Check again: a compaction may have run during the read.
        self.is_there(from_seq)?;
        read.map(|()| rows)
    }

    /// **Errors:** [`Error::Compacted`] if the journal starts after `seq`.
    fn is_there(&self, seq: u64) -> Result<(), Error> {
        let upto = compacted(&*self.engine)?;
        if seq <= upto && upto > 0 { Err(Error::Compacted { upto }) } else { Ok(()) }
    }

    /// The range of the journal.
    pub fn journal_bounds(&self) -> Result<JournalBounds, Error> {
        let compacted = compacted(&*self.engine)?;
        Ok(JournalBounds { compacted, last: self.journal_last.load(Ordering::Acquire).max(compacted) })
    }

    /// Stores the journal's hash after a row.
    pub fn mark_journal(&self, seq: u64, hash: &[u8; 32]) -> Result<(), Error> {
        let mut batch = WriteBatch::new();
        batch.put(Space::StateMeta, mark_key(seq), hash);
        self.put(batch, false)
    }

    /// The stored hash of the journal after a row.
    pub fn journal_mark(&self, seq: u64) -> Result<Option<Vec<u8>>, Error> {
        let _side = self.side.lock();
        let waiting =
            self.waiting.lock().journal_marks.iter().find(|(at, _)| *at == seq).map(|(_, hash)| hash.to_vec());
        waiting.map_or_else(|| self.engine.read(Space::StateMeta, &mark_key(seq)), |hash| Ok(Some(hash)))
    }

    /// Stores rows that precede the journal; they are invisible until [`StateStore::lower_journal`].
    pub fn put_before_journal(&self, rows: &[JournalRow]) -> Result<(), Error> {
        let _side = self.side.lock();
        let begin = compacted(&*self.engine)?;
        let mut batch = WriteBatch::new();
        for row in rows.iter().filter(|row| row.seq <= begin) {
            batch.put(Space::Fetched, row.seq.to_be_bytes(), &row.bytes);
        }
        self.put(batch, false)
    }

    /// Moves the start of the journal back from after `from_seq` to after `to_seq`, and stores the hash at `to_seq` and
    /// `marks`, the hashes after some of the rows in between. Those rows must already be stored and verified. Returns
    /// false if the journal no longer starts after `from_seq`.
    pub fn lower_journal(
        &self,
        from_seq: u64,
        to_seq: u64,
        hash: &[u8],
        marks: &[(u64, [u8; 32])],
    ) -> Result<bool, Error> {
        let _side = self.side.lock();
        if compacted(&*self.engine)? != from_seq || to_seq > from_seq {
            return Ok(false);
        }
        let mut batch = WriteBatch::new();
        batch.put(Space::StateMeta, COMPACTED, to_seq.to_be_bytes());
        batch.put(Space::StateMeta, mark_key(to_seq), hash);
        for (seq, hash) in marks {
            batch.put(Space::StateMeta, mark_key(*seq), hash);
        }
        self.put(batch, false)?;
        Ok(true)
    }

    /// Removes journal rows up to and including `upto_seq`.
    pub fn compact_journal(&self, upto_seq: u64) -> Result<(), Error> {
        let _side = self.settle(false)?;
        if upto_seq <= compacted(&*self.engine)? {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.put(Space::StateMeta, COMPACTED, upto_seq.to_be_bytes());
        for space in [Space::Fetched, Space::Journal] {
            batch.delete_range(space, 0u64.to_be_bytes(), (upto_seq.saturating_add(1)).to_be_bytes());
        }
        batch.delete_range(Space::StateMeta, mark_key(0), mark_key(upto_seq));
        // Synced, because files are deleted immediately.
        self.put(batch, true)
    }

    /// Streams a consistent snapshot of all rows; writes continue in the meantime. Returns the matching meta.
    pub fn export(&self, mut to: impl Write) -> Result<Vec<u8>, Error> {
        self.flush()?;
        let mut meta = Vec::new();
        self.engine.view(&mut |view| {
            meta = snapshot::export(view, &mut to)?;
            Ok(())
        })?;
        Ok(meta)
    }

    /// Age of the oldest pending write or sync; 0 if there is none. For the watchdog.
    pub fn oldest_write_ms(&self) -> u64 {
        let oldest = self.writing.begun.lock().iter().min().copied();
        oldest.map_or(0, |begun| u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Creates a durable copy of the state in a directory that must not exist yet.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        self.flush()?;
        self.engine.checkpoint(dir)
    }

    /// Removes a copy that is no longer being read.
    pub fn remove_checkpoint(&self, dir: &Path) -> Result<(), Error> {
        self.engine.remove_checkpoint(dir)
    }

    /// Opens a copy created by [`StateStore::checkpoint`], for export.
    pub fn open_checkpoint(&self, dir: &Path) -> Result<Snapshot, Error> {
        Ok(Snapshot::new(self.engine.open_checkpoint(dir)?))
    }

    fn put(&self, batch: WriteBatch<'_>, sync: bool) -> Result<(), Error> {
        self.writing.watch(|| self.engine.write(batch, sync))
    }

    fn clear(&self, side: Space) -> Result<(), Error> {
        if self.engine.last(side)?.is_none() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.clear(side);
        self.put(batch, false)
    }
}

fn mark_key(seq: u64) -> Vec<u8> {
    [MARK, &seq.to_be_bytes()].concat()
}

fn other(side: Space) -> Space {
    if side == Space::StateA { Space::StateB } else { Space::StateA }
}

fn side_of(view: &dyn View) -> Result<Space, Error> {
    match view.read(Space::StateMeta, SIDE)?.as_deref() {
        None | Some(b"a") => Ok(Space::StateA),
        Some(b"b") => Ok(Space::StateB),
        Some(found) => Err(Error::MetaDamaged { what: "side", why: format!("unknown value `{}`", hex::encode(found)) }),
    }
}

/// The active side, the meta, and the last sequence number of the journal.
pub(crate) fn head(view: &dyn View) -> Result<(Space, Option<Vec<u8>>, u64), Error> {
    Ok((side_of(view)?, view.read(Space::StateMeta, META)?, bounds(view)?.last))
}

/// The events after the end of the journal.
pub(crate) fn stored_tail(view: &dyn View) -> Result<Vec<JournalRow>, Error> {
    let mut rows = Vec::new();
    view.iterate(Space::Journal, &(bounds(view)?.last + 1).to_be_bytes(), None, &mut |key, value| {
        let Ok(seq) = key.try_into().map(u64::from_be_bytes) else { return ControlFlow::Break(()) };
        rows.push(JournalRow { seq, bytes: value.to_vec() });
        ControlFlow::Continue(())
    })?;
    Ok(rows)
}

fn compacted(view: &dyn View) -> Result<u64, Error> {
    Ok(number(view, COMPACTED, "compacted")?.unwrap_or(0))
}

fn number(view: &dyn View, key: &[u8], what: &'static str) -> Result<Option<u64>, Error> {
    let Some(bytes) = view.read(Space::StateMeta, key)? else { return Ok(None) };
    let number = bytes.as_slice().try_into().map(u64::from_be_bytes);
    number.map(Some).map_err(|_| Error::MetaDamaged { what, why: "not eight bytes long".to_owned() })
}

fn bounds(view: &dyn View) -> Result<JournalBounds, Error> {
    let compacted = compacted(view)?;
    let last = match number(view, LAST, "last")? {
        None => last_seq(view, Space::Fetched)?,
        last => last,
    };
    // Rows stored in front of the journal don't count yet.
    Ok(JournalBounds { compacted, last: last.unwrap_or(compacted).max(compacted) })
}

/// The last sequence number in one space of the journal.
fn last_seq(view: &dyn View, space: Space) -> Result<Option<u64>, Error> {
    Ok(view.last(space)?.and_then(|(key, _)| key.as_slice().try_into().ok()).map(u64::from_be_bytes))
}
