//! Reads the records that a receiver does not have yet: this broker's streams, from the receiver's cursors on, or copies
//! of another broker's.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use selvedge_domain::rows::{Cursor, Row as _};
use selvedge_domain::{Id, State};
use selvedge_storage::audit::{Journal, Reader, Record as Stored, StreamId, segment_behind};

use super::Error;
use crate::copies::Copies;

/// Maximum records per batch.
pub(super) const BATCH_RECORDS: usize = 512;
/// A batch is complete once it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// The next item for a receiver.
pub(super) enum Next {
    Records(Vec<Stored>),
    Gap(Gap),
    /// Nothing more will come.
    End,
}

/// Records that can no longer be delivered.
pub(super) struct Gap {
    pub(super) stream: StreamId,
    pub(super) from: u64,
    /// Last missing record; `None` if the end of the stream is unknown.
    pub(super) upto: Option<u64>,
    pub(super) why: &'static str,
}

/// Sequence number of the next record that a receiver needs from a stream.
pub(crate) fn cursor(state: &State, receiver: Id, stream: StreamId) -> u64 {
    let key = Cursor { receiver: Some(receiver), broker: stream.broker, boot: stream.boot, next_seq: 0 }.key();
    state.row::<Cursor>(&key).map_or(1, |cursor| cursor.next_seq)
}

/// Where the streams are.
enum Shelf {
    /// The last stream is still being written.
    Journal(Arc<Journal>),
    /// The root of streams that are read without waiting for more.
    Files(PathBuf),
}

/// Streams of one broker from the first record that the receiver lacks, earlier boots first.
pub(super) struct Source {
    shelf: Shelf,
    streams: VecDeque<(StreamId, u64)>,
    reader: Option<Reader>,
}

impl Source {
    /// This broker's own streams.
    pub(super) fn new(journal: Arc<Journal>, receiver: Id, state: &State) -> Self {
        let current = journal.stream();
        let mut streams = selvedge_storage::audit::streams(journal.root()).unwrap_or_default();
        streams.retain(|stream| stream.broker == current.broker && *stream != current);
        streams.sort();
        streams.push(current);
        let streams = streams.into_iter().map(|stream| (stream, cursor(state, receiver, stream))).collect();
        Self { shelf: Shelf::Journal(journal), streams, reader: None }
    }

    /// Copies of another broker's streams.
    pub(super) fn of_copies(copies: &Copies, receiver: Id, broker: u64) -> Self {
        let streams = copies.of(broker).into_keys().map(|stream| (stream, copies.next(receiver, stream))).collect();
        Self { shelf: Shelf::Files(copies.root().to_owned()), streams, reader: None }
    }

    /// One stream under `root`, starting at record `from`.
    pub(super) fn of_stream(root: PathBuf, stream: StreamId, from: u64) -> Self {
        Self { shelf: Shelf::Files(root), streams: [(stream, from)].into(), reader: None }
    }

    /// Returns the next records, and waits for new ones at the end. Deleted or damaged records are skipped and reported
    /// as a gap.
    /// **Cancel safety:** safe, no records are lost between batches.
    pub(super) async fn next(&mut self) -> Result<Next, Error> {
        loop {
            let Some((stream, from)) = self.streams.front().copied() else { return Ok(Next::End) };
            let is_own = matches!(&self.shelf, Shelf::Journal(journal) if journal.stream() == stream);
            // Disk reads may be slow or hang; this thread's other tasks must continue.
            match tokio::task::block_in_place(|| self.read(stream, from)) {
                Ok(batch) if !batch.is_empty() => return Ok(Next::Records(batch)),
                Ok(_) if is_own => {}
                Ok(_) => self.pass(),
                Err(selvedge_storage::Error::AuditGone { first, .. }) => {
                    return Ok(Next::Gap(self.skip("deleted", Some(first))));
                }
                Err(selvedge_storage::Error::AuditBroken(place)) => {
                    let behind = match &self.shelf {
                        Shelf::Journal(journal) => {
                            journal.found_broken(&place);
                            journal.segment_behind(stream, place.seq)?
                        }
                        Shelf::Files(root) => segment_behind(root, stream, place.seq)?,
                    };
                    if is_own && behind.is_none() {
                        // The damage is in the segment being written: retried until the next segment begins.
                        return Err(selvedge_storage::Error::AuditBroken(place).into());
                    }
                    return Ok(Next::Gap(self.skip("broken", behind)));
                }
                Err(error) => return Err(error.into()),
            }
            if is_own
                && let Some(reader) = &mut self.reader
                && !reader.wait().await
            {
                return Ok(Next::End);
            }
        }
    }

    /// Moves on to the next stream.
    fn pass(&mut self) {
        self.streams.pop_front();
        self.reader = None;
    }

    /// Skips to record `to` of this stream, or to the next stream if `to` is `None`.
    fn skip(&mut self, why: &'static str, to: Option<u64>) -> Gap {
        let (stream, from) = self.streams.front().copied().unwrap_or((StreamId { broker: 0, boot: 0 }, 1));
        let from = self.reader.as_ref().map_or(from, |reader| reader.position());
        match (to, self.streams.front_mut()) {
            (Some(to), Some(front)) => {
                front.1 = to;
                self.reader = None;
            }
            _ => self.pass(),
        }
        Gap { stream, from, upto: to.map(|to| to - 1), why }
    }

    /// Reads up to the batch limits or the first unreadable record.
    fn read(&mut self, stream: StreamId, from: u64) -> Result<Vec<Stored>, selvedge_storage::Error> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None => {
                let opened = match &self.shelf {
                    Shelf::Journal(journal) => journal.reader(stream, from)?,
                    Shelf::Files(root) => Reader::open(root, stream, from)?,
                };
                self.reader.insert(opened)
            }
        };
        let (mut batch, mut size_bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_RECORDS && size_bytes < BATCH_BYTES {
            match reader.read_next() {
                Ok(Some(record)) => {
                    size_bytes += record.bytes().len();
                    batch.push(record);
                }
                Ok(None) => break,
                // Deliver these first; the next read fails again and reports the error.
                Err(_) if !batch.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(batch)
    }
}
