//! The Raft log: records by index, the vote, and the committed and purged positions.
//!
//! One OS thread (or a [`Driver`]) performs all writes to the engine: it takes all queued requests in order, writes
//! them as one synced batch, and then runs the callbacks. A vote is therefore durable before the records of its term.
//!
//! **Invariant:** a record is readable before [`Log::append`] returns, and reported durable only after the sync.
//! **Invariant:** after a failed write nothing more is reported durable; the process must be restarted.
//!
//! This module does not know the consensus library, and treats payloads as opaque bytes.

mod codec;
mod io;
mod open;
mod sizes;
mod tail;
#[cfg(test)]
mod tests;

use std::{ops::Range, sync::Arc, thread::JoinHandle};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Error, engine::Engine, sync_times::SyncTimes};
use io::{Op, Shared};
pub use open::{Inspection, inspect, walk};

/// Maximum number of requests queued for the log thread; further requests block.
pub const QUEUE_REQUESTS_MAX: usize = 1_024;
/// Maximum bytes queued for the log thread; further requests block.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes of records per write; a larger single request is written alone.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Maximum bytes of recent, durable records cached in memory.
pub const CACHE_BYTES_MAX: usize = 32 << 20;

/// Identifies a log record. **Shape:** ordered by term, node, index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, bincode::Encode, bincode::Decode)]
pub struct LogId {
    /// Term of the leader that created the record.
    pub term: u64,
    /// Node ID of that leader.
    pub node: u64,
    /// Position in the log.
    pub index: u64,
}

/// This node's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, bincode::Encode, bincode::Decode)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate.
    pub node: u64,
    /// True once a quorum has granted the vote.
    pub committed: bool,
}

/// The content of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// Empty; the first record of a new leader.
    Blank,
    /// One or more commands.
    Normal(Bytes),
    /// The cluster membership.
    Membership(Bytes),
}

impl Payload {
    fn bytes(&self) -> &[u8] {
        match self {
            Payload::Blank => &[],
            Payload::Normal(bytes) | Payload::Membership(bytes) => bytes,
        }
    }
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The record's ID.
    pub id: LogId,
    /// The record's content.
    pub payload: Payload,
}

impl Record {
    /// Size on disk in bytes, key included.
    pub fn size_bytes(&self) -> usize {
        codec::HEADER_BYTES + codec::KEY_BYTES + self.payload.bytes().len()
    }
}

/// The first and last positions of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bounds {
    /// The last purged record.
    pub last_purged: Option<LogId>,
    /// The last record, or the last purged one if the log is empty.
    pub last: Option<LogId>,
}

/// Called on the log thread once a request is durable or has failed. It must not block, and must not call the log.
pub type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// The log. Clones share it; dropping the last clone waits until all requests are written, unless a [`Driver`] writes
/// them.
#[derive(Clone)]
pub struct Log {
    owner: Arc<Owner>,
}

struct Owner {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Log {
    /// Opens the log and checks every record.
    ///
    /// **Errors:** [`Error::LogDamaged`] if a damaged record is followed by readable ones.
    pub fn open(engine: Arc<dyn Engine>) -> Result<Log, Error> {
        let shared = Arc::new(Shared::new(engine.clone(), open::recover(&*engine)?, false));
        let theirs = shared.clone();
        let thread = std::thread::Builder::new()
            .name("selvedge-log".to_owned())
            .spawn(move || theirs.run())
            .map_err(Error::io("start the writer thread for", "log"))?;
        Ok(Log { owner: Arc::new(Owner { shared, thread: Mutex::new(Some(thread)) }) })
    }

    /// Opens the log without a thread: the holder of the [`Driver`] performs the writes. For simulations, where
    /// everything must happen on the simulation's own thread and clock.
    pub fn open_driven(engine: Arc<dyn Engine>) -> Result<(Log, Driver), Error> {
        let shared = Arc::new(Shared::new(engine.clone(), open::recover(&*engine)?, true));
        let driver = Driver { shared: shared.clone() };
        Ok((Log { owner: Arc::new(Owner { shared, thread: Mutex::new(None) }) }, driver))
    }

    /// Appends records, which must continue the log. They are readable when this returns, and durable when `done` is
    /// called.
    ///
    /// Blocks while the queue is full.
    pub fn append(&self, records: Vec<Record>, done: Done) {
        self.owner.shared.submit(Op::Append(records), done);
    }

    /// Stores the vote.
    pub fn save_vote(&self, vote: Vote, done: Done) {
        self.owner.shared.submit(Op::Vote(vote), done);
    }

    /// Records the committed position. **Durability:** with the next synced write; after a crash an older position may
    /// be found.
    pub fn save_committed(&self, id: Option<LogId>) {
        self.owner.shared.save_committed(id);
    }

    /// Stores a few bytes for the caller next to the records, replacing the previous ones. **Durability:** with the
    /// next synced write; after a crash older bytes may be found.
    pub fn save_note(&self, note: Vec<u8>) {
        self.owner.shared.save_note(note);
    }

    /// Removes all records from `index` onwards.
    pub fn truncate_from(&self, index: u64, done: Done) {
        self.owner.shared.submit(Op::Truncate(index), done);
    }

    /// Removes all records up to and including `id`, and stores `id` as the last purged one; it may be beyond the last
    /// record.
    pub fn purge_upto(&self, id: LogId, done: Done) {
        self.owner.shared.submit(Op::Purge(id), done);
    }

    /// Clears the state reported by [`Log::suspect`].
    pub fn clear_suspect(&self, done: Done) {
        self.owner.shared.submit(Op::ClearSuspect, done);
    }

    /// Returns the records of an index range that the log holds, in order and without gaps.
    pub fn read(&self, range: Range<u64>) -> Result<Vec<Record>, Error> {
        self.owner.shared.read(range, usize::MAX)
    }

    /// Like [`Log::read`], but stops before exceeding `limit_bytes`; always returns at least the first record.
    pub fn read_limited(&self, range: Range<u64>, limit_bytes: usize) -> Result<Vec<Record>, Error> {
        self.owner.shared.read(range, limit_bytes)
    }

    /// The first index that is read from memory; earlier records are read from disk.
    pub fn in_memory_from(&self) -> u64 {
        let inner = self.owner.shared.inner.lock();
        inner.tail.first_index().or(inner.bounds.last.map(|last| last.index + 1)).unwrap_or(0)
    }

    /// The first and last positions of the log, including pending requests.
    pub fn bounds(&self) -> Bounds {
        self.owner.shared.inner.lock().bounds
    }

    /// The vote, including pending requests.
    pub fn vote(&self) -> Option<Vote> {
        self.owner.shared.inner.lock().vote
    }

    /// The committed position; never beyond the last record.
    pub fn committed(&self) -> Option<LogId> {
        let inner = self.owner.shared.inner.lock();
        inner.committed.filter(|id| inner.bounds.last.is_some_and(|last| id.index <= last.index))
    }

    /// The bytes stored by [`Log::save_note`].
    pub fn note(&self) -> Option<Vec<u8>> {
        self.owner.shared.inner.lock().note.clone()
    }

    /// Total bytes of the records found on opening or appended since.
    pub fn written_bytes(&self) -> u64 {
        self.owner.shared.inner.lock().sizes.written_bytes()
    }

    /// The highest index followed by at least `bytes` bytes of records, accurate to one mebibyte; `None` if the log is
    /// shorter.
    pub fn index_behind(&self, bytes: u64) -> Option<u64> {
        self.owner.shared.inner.lock().sizes.index_behind(bytes)
    }

    /// The last index of a damaged tail that was dropped at this start or an earlier one.
    ///
    /// This node may have acknowledged records that it has lost. It must neither vote nor stand for election until a
    /// leader has replicated them again or all voters are present; then call [`Log::clear_suspect`].
    pub fn suspect(&self) -> Option<u64> {
        self.owner.shared.inner.lock().suspect
    }

    /// The error of the first failed write; the log accepts no requests after it.
    pub fn failure(&self) -> Option<Error> {
        self.owner.shared.inner.lock().failed.clone()
    }

    /// How long the recent syncs took.
    pub fn sync_times(&self) -> Arc<SyncTimes> {
        self.owner.shared.sync_times.clone()
    }

    /// Age of the oldest request that is not durable yet; 0 if there is none. For the watchdog.
    pub fn oldest_unsynced_ms(&self) -> u64 {
        self.owner.shared.oldest_unsynced_ms()
    }
}

/// Performs the writes of a log that was opened without a thread.
pub struct Driver {
    shared: Arc<Shared>,
}

impl Driver {
    /// Waits until requests are queued. Returns false once the log has been dropped; requests queued before that may
    /// still be waiting.
    pub async fn wanted(&self) -> bool {
        self.shared.wanted().await
    }

    /// Writes and syncs all queued requests, and runs their callbacks.
    pub fn write_waiting(&self) {
        self.shared.write_waiting();
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.close();
        if let Some(thread) = self.thread.lock().take()
            && thread.thread().id() != std::thread::current().id()
        {
            // The panic hook has already reported a panic of that thread.
            let _ = thread.join();
        }
    }
}
