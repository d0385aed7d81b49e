//! The records of the history, by number. They share the key space of the state's metadata, so that the database stays
//! readable by builds without a history.
//!
//! **Invariant:** the numbers have no gap. An install continues the records or deletes all, and older ones are added
//! newest first.

use std::io::{self, Read, Write};
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::atomic::Ordering;

use super::{JournalRow, StateStore};
use crate::Error;
use crate::engine::{Space, View, WriteBatch};

const PREFIX: &[u8] = b"past";

impl StateStore {
    /// The records in a range that exist, oldest first.
    pub fn history(&self, numbers: RangeInclusive<u64>) -> Result<Vec<JournalRow>, Error> {
        let waiting = {
            // No write is under way, which has taken records from the queue.
            let _side = self.side.lock();
            Vec::from_iter(self.waiting.lock().history.iter().filter(|row| numbers.contains(&row.seq)).cloned())
        };
        let mut rows = Vec::new();
        let end = waiting.first().map_or(numbers.end().saturating_add(1), |row| row.seq);
        visit(&*self.engine, *numbers.start(), end, |seq, bytes| {
            rows.push(JournalRow { seq, bytes: bytes.to_vec() });
            ControlFlow::Continue(())
        })?;
        rows.extend(waiting);
        Ok(rows)
    }

    /// The oldest record.
    pub fn first_history(&self) -> Result<Option<JournalRow>, Error> {
        let _side = self.side.lock();
        let mut first = None;
        visit(&*self.engine, 0, u64::MAX, |seq, bytes| {
            first = Some(JournalRow { seq, bytes: bytes.to_vec() });
            ControlFlow::Break(())
        })?;
        Ok(first.or_else(|| self.waiting.lock().history.first().cloned()))
    }

    /// Number of snapshots that were installed since the store was opened.
    pub fn installs(&self) -> u64 {
        self.installs.load(Ordering::Acquire)
    }

    /// Stores the records just before the oldest one. Does nothing unless [`Self::installs`] is still `installs`.
    pub fn put_older_history(&self, rows: &[JournalRow], installs: u64) -> Result<(), Error> {
        let _side = self.side.lock();
        let mut batch = WriteBatch::new();
        add(&mut batch, rows);
        if installs == self.installs() { self.put(batch, false) } else { Ok(()) }
    }

    /// Deletes the records before this one.
    pub fn forget_history(&self, number: u64) -> Result<(), Error> {
        let _side = self.settle(false)?;
        let mut batch = WriteBatch::new();
        remove(&mut batch, 0..number);
        self.put(batch, false)
    }

    /// Writes all records as a stream for [`read_history`].
    pub fn export_history(&self, to: impl Write) -> Result<(), Error> {
        self.flush()?;
        export(&*self.engine, to)
    }
}

/// Reads the next record of an exported history; `None` at its end.
pub fn read_history(mut from: impl Read) -> io::Result<Option<JournalRow>> {
    let mut head = [[0; 8]; 2];
    match from.read_exact(head.as_flattened_mut()) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let [seq, length] = head.map(u64::from_be_bytes);
    let mut bytes = Vec::new();
    from.take(length).read_to_end(&mut bytes)?;
    Ok(Some(JournalRow { seq, bytes }))
}

/// **Shape:** for each record its number and length as big-endian `u64`, then its bytes.
fn export(view: &dyn View, mut to: impl Write) -> Result<(), Error> {
    let mut written = Ok(());
    visit(view, 0, u64::MAX, |seq, bytes| {
        let head = [seq, bytes.len() as u64].map(u64::to_be_bytes);
        written = to.write_all(head.as_flattened()).and_then(|()| to.write_all(bytes));
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    written.and_then(|()| to.flush()).map_err(Error::io("write", "the history"))
}

pub(crate) fn visit(
    view: &dyn View,
    from: u64,
    before: u64,
    mut each: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
) -> Result<(), Error> {
    if from >= before {
        return Ok(());
    }
    view.iterate(Space::StateMeta, &key(from), Some(&key(before)), &mut |key, bytes| match key.last_chunk() {
        Some(number) => each(u64::from_be_bytes(*number), bytes),
        None => ControlFlow::Continue(()),
    })
}

pub(super) fn add<'a>(batch: &mut WriteBatch<'a>, rows: &'a [JournalRow]) {
    for row in rows {
        batch.put_as_is(Space::StateMeta, (PREFIX, &row.seq.to_be_bytes()), &row.bytes);
    }
}

pub(super) fn remove(batch: &mut WriteBatch<'_>, numbers: Range<u64>) {
    batch.delete_range(Space::StateMeta, key(numbers.start), key(numbers.end));
}

fn key(number: u64) -> Vec<u8> {
    [PREFIX, &number.to_be_bytes()].concat()
}
