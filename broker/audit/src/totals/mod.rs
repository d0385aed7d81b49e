//! Running totals of this broker's audit records, for charts and access reviews. They outlast the records.
//!
//! **Invariant:** each record is counted once: totals and the place in the journal are stored in one write.
//! **Invariant:** nothing that admits a session waits for them, or fails with them.

mod counts;
mod names;
mod outages;
mod store;
mod tally;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_api::activity::Mark;
use selvedge_broker_core::background;
use selvedge_broker_core::overload::Overload;
use selvedge_cluster::Cluster;
use selvedge_proto::jobs;
use selvedge_storage::Error;
use selvedge_storage::audit::{Reader, StreamId, streams};

use crate::Log;
pub use counts::Counts;
pub use names::{Names, Uses};
pub use store::{Progress, Store};
pub use tally::{CLUSTER, Tally, application, application_id};

/// Their directory, next to the journal.
pub const DIR: &str = "audit-totals";
/// The shortest span of time that is counted separately.
pub const SLOT_MS: u64 = 1_800_000;
const DAY_MS: u64 = 86_400_000;
const EXPIRE_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// Soon after the start, for brokers that never run for a whole interval.
const FIRST_EXPIRY: Duration = Duration::from_secs(600);
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time to count without storing the result, and letting others in.
const ROUND: Duration = Duration::from_millis(500);
/// Longest wait for a disk that may hang.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps the totals up to date with the journal.
pub struct Totals {
    log: Log,
    /// Closed after an error: RocksDB refuses writes until it is opened again.
    counter: Mutex<Option<Counter>>,
    failure: Mutex<Option<Error>>,
}

struct Counter {
    store: Arc<Store>,
    /// Kept, because finding a record again means reading its segment from the start.
    reader: Option<(StreamId, Reader)>,
}

impl Totals {
    /// Opens nothing yet. [`Totals::run`] must run too.
    pub fn new(log: Log) -> Arc<Self> {
        Arc::new(Self { log, counter: Mutex::default(), failure: Mutex::default() })
    }

    /// Counts records as they are written, and notes incidents.
    pub async fn run(self: Arc<Self>, cluster: Cluster, name: String, overload: Arc<Overload>) {
        let mut outages = outages::Outages::default();
        let mut marks = Vec::new();
        if self.log.journal().ends().keys().any(|stream| *stream != self.log.stream()) {
            let text = format!("Broker {name} restarted");
            marks.push(Mark { at_ms: self.log.now_ms(), incident: true, text, about: Vec::new() });
        }
        let count = async {
            let mut pause = COUNT_INTERVAL;
            let mut up_to_date_at = Instant::now();
            loop {
                jobs::pause(pause).await;
                marks.extend(outages.new_in(&cluster.state()));
                if overload.defers(up_to_date_at, Instant::now()) {
                    continue;
                }
                let (totals, marks) = (self.clone(), std::mem::take(&mut marks));
                let counted = background::handle().spawn_blocking(move || totals.count(marks)).await;
                let counted = counted.expect("counting has panicked");
                if matches!(counted, Ok((_, false))) {
                    pause = ROUND;
                } else {
                    pause = COUNT_INTERVAL;
                    up_to_date_at = Instant::now();
                }
            }
        };
        let expire = async {
            for pause in std::iter::once(FIRST_EXPIRY).chain(std::iter::repeat(EXPIRE_INTERVAL)) {
                tokio::time::sleep(pause).await;
                let totals = self.clone();
                let now_ms = cluster.retention_ms();
                if let Ok(Err(error)) = background::handle().spawn_blocking(move || totals.expire(now_ms)).await {
                    tracing::warn!(%error, "cannot delete old totals");
                }
            }
        };
        futures::future::join(count, expire).await;
    }

    /// Counts what is new, and returns the totals and whether they are up to date. Blocks.
    pub fn read(&self) -> Result<(Arc<Store>, bool), Error> {
        let journal = self.log.journal();
        // The record of a session's end is kept back for a moment.
        let (last, _) = journal.head();
        let begun = Instant::now();
        while journal.durable_seq() < last && begun.elapsed() < 2 * ROUND {
            std::thread::sleep(Duration::from_millis(5));
        }
        let is_written = journal.durable_seq() >= last && self.log.failure().is_none();
        self.count(Vec::new()).map(|(store, is_counted)| (store, is_counted && is_written))
    }

    /// Why the totals cannot be updated, while that lasts.
    pub fn failure(&self) -> Option<Error> {
        self.failure.lock().clone()
    }

    fn expire(&self, now_ms: u64) -> Result<(), Error> {
        let (store, _) = self.count(Vec::new())?;
        // Without the lock: this reads most rows.
        let keys = store.old_keys(now_ms)?;
        let _only_writer = self.counter.lock();
        store.expire(now_ms, keys)
    }

    fn count(&self, marks: Vec<Mark>) -> Result<(Arc<Store>, bool), Error> {
        let busy = || Error::Engine { what: "update the totals", source: Arc::from(Box::from("timed out")) };
        let mut kept = self.counter.try_lock_for(LOCK_TIMEOUT).ok_or_else(busy)?;
        let open = || {
            let store = Arc::new(Store::open(&self.log.journal().root().with_file_name(DIR))?);
            Ok(Counter { store, reader: None })
        };
        let counted = kept.take().map_or_else(open, Ok).and_then(|mut counter| {
            let is_done = counter.round(&self.log, Tally { marks, ..Tally::default() })?;
            Ok((kept.insert(counter).store.clone(), is_done))
        });
        let before = std::mem::replace(&mut *self.failure.lock(), counted.as_ref().err().cloned());
        if let (None, Err(error)) = (before, &counted) {
            tracing::warn!(%error, "cannot update the totals for charts and access reviews; retrying");
        }
        counted
    }
}

impl Counter {
    /// Returns true if it has reached the last durable record.
    fn round(&mut self, log: &Log, mut tally: Tally) -> Result<bool, Error> {
        let before = self.store.progress()?;
        let mut progress = before.clone();
        let mut all = streams(log.journal().root())?;
        all.sort_by_key(|stream| (*stream == log.stream(), stream.boot));
        let deleted = progress.next.extract_if(.., |name, _| all.iter().all(|stream| stream.to_string() != *name));
        if deleted.filter(|(_, next)| *next != u64::MAX).count() > 0 {
            progress.gap_ms = Some(log.now_ms());
        }
        let until = Instant::now() + ROUND;
        let mut is_done = true;
        for stream in all {
            is_done = is_done && self.read(log, stream, until, &mut tally, &mut progress)?;
        }
        if progress != before || !tally.marks.is_empty() {
            self.store.add(tally, &progress)?;
        }
        Ok(is_done)
    }

    /// Returns false if more of the stream is left to read.
    fn read(
        &mut self,
        log: &Log,
        stream: StreamId,
        until: Instant,
        tally: &mut Tally,
        progress: &mut Progress,
    ) -> Result<bool, Error> {
        let Progress { next, since_ms, gap_ms } = progress;
        let next = next.entry(stream.to_string()).or_insert(1);
        while *next != u64::MAX {
            let (_, reader) = match self.reader.take().filter(|(of, _)| *of == stream) {
                Some(kept) => self.reader.insert(kept),
                None => self.reader.insert((stream, log.journal().reader_of_kept(stream, *next)?)),
            };
            let resume_at = match reader.read_next() {
                Ok(Some(stored)) => {
                    let has_lost = tally.add_stored(stored.time_ms, stored.body());
                    let is_skipped = stored.seq > *next && since_ms.is_some();
                    if is_skipped || has_lost {
                        *gap_ms = Some(stored.time_ms);
                    }
                    since_ms.get_or_insert(stored.time_ms);
                    *next = stored.seq + 1;
                    if Instant::now() > until {
                        return Ok(false);
                    }
                    continue;
                }
                Ok(None) if stream == log.stream() => break,
                Ok(None) => {
                    *next = u64::MAX;
                    break;
                }
                Err(Error::AuditGone { first, .. }) => first,
                // What follows a broken record in its segment cannot be read.
                Err(Error::AuditBroken(place)) => match log.journal().segment_behind(stream, *next)? {
                    Some(first) => first,
                    None if stream == log.stream() => return Err(Error::AuditBroken(place)),
                    None => u64::MAX,
                },
                Err(error) => return Err(error),
            };
            *next = resume_at;
            *gap_ms = Some(log.now_ms());
            self.reader = None;
        }
        Ok(true)
    }
}
