//! Raft's log, stored in [`selvedge_storage::log`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use selvedge_storage::log::{Done, Log};
use tokio::sync::oneshot;

use crate::blocking::Blocking;
use crate::conversion::Conversion;
use crate::raft::convert;
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};

/// Bytes of entries in one append; a single larger entry is sent alone. Appends are small and pipelined, so that a
/// connection that breaks loses little.
pub(crate) const APPEND_BYTES_MAX: usize = 64 << 10;

/// Raft's log. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    log: Log,
    blocking: Blocking,
    conversion: Arc<Conversion>,
}

impl LogStore {
    /// Uses an open log.
    pub(crate) fn new(log: Log, blocking: Blocking, conversion: Arc<Conversion>) -> Self {
        Self { log, blocking, conversion }
    }

    /// The underlying log.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Entries that are not in memory are read on another thread, so that Raft can go on answering heartbeats.
    async fn entries(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let log = self.log.clone();
        let read = move || {
            let records = log.read_limited(from..to, bytes_max).map_err(io::Error::other)?;
            records.into_iter().map(convert::record_back).collect()
        };
        if from >= self.log.in_memory_from() { read() } else { self.blocking.run(read).await }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.log.vote().as_ref().map(convert::stored_vote_back))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.entries(start, end, APPEND_BYTES_MAX).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let bounds = self.log.bounds();
        Ok(LogState {
            last_purged_log_id: bounds.last_purged.as_ref().map(convert::stored_log_id_back),
            last_log_id: bounds.last.as_ref().map(convert::stored_log_id_back),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = convert::stored_vote(vote);
        durable(|done| self.log.save_vote(vote, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.log.save_committed(committed.as_ref().map(convert::stored_log_id));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        if self.conversion.is_pending() {
            // Raft would apply the entries up to there.
            return Ok(None);
        }
        Ok(self.log.committed().as_ref().map(convert::stored_log_id_back))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(convert::record).collect();
        self.log.append(records, Box::new(|result| callback.io_completed(result.map_err(io::Error::other))));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index + 1);
        durable(|done| self.log.truncate_from(from, done)).await
    }

    /// Does not wait for the purge, during which Raft would answer no heartbeat. If it fails, the log refuses further
    /// requests.
    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.log.purge_upto(convert::stored_log_id(&upto), Box::new(|_| ()));
        Ok(())
    }
}

/// Waits until the log's thread has written a request.
pub(crate) async fn durable(request: impl FnOnce(Done)) -> Result<(), io::Error> {
    let (tx, rx) = oneshot::channel();
    request(Box::new(move |result| {
        // Nobody waits once Raft is shutting down.
        let _ = tx.send(result);
    }));
    match rx.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the log is closed")),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use selvedge_storage::engine::mem::Disk;
    use selvedge_storage::log;

    use super::*;

    #[test]
    fn raft_does_not_wait_for_its_log_to_be_purged() {
        let engine = Arc::new(Disk::new().open().unwrap());
        // Nothing is written until the driver runs.
        let (log, driver) = Log::open_driven(engine).unwrap();
        let mut store = LogStore::new(log, Blocking::Threads, Arc::default());
        let upto = log::LogId { term: 1, node: 1, index: 9 };
        let cut = store.purge(convert::stored_log_id_back(&upto)).now_or_never();
        assert!(matches!(cut, Some(Ok(()))), "{cut:?}");
        assert_eq!(store.log().bounds().last_purged, Some(upto));
        drop(driver);
    }
}
