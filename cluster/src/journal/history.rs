//! The history at rest: reading it backwards, deleting old records, and fetching those before an installed snapshot.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_domain::State;
use selvedge_domain::history::{Head, Record};
use selvedge_domain::limits::Limit;
use selvedge_domain::state::Meta;
use selvedge_proto::peer as wire;
use selvedge_storage::state::{JournalRow, StateStore};
use selvedge_types::Backoff;
use tokio::time::Instant;
use tonic::Status;

use crate::core::Core;
use crate::error::Error;
use crate::metrics::{HISTORY_BYTES, HISTORY_OLDEST};
use crate::peers::dial::Purpose;
use crate::raft::snapshot::decode_meta;

const INTERVAL: Duration = Duration::from_secs(2);
/// Pause after no other broker had older records; doubled each time, up to the maximum.
const FETCH_PAUSE_MIN: Duration = Duration::from_secs(2);
const FETCH_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Enough for a large record on a thin link.
const FETCH_TIMEOUT: Duration = Duration::from_secs(300);
const READ_RECORDS: u64 = 256;
/// No record is added to a reply of this size.
const REPLY_BYTES: usize = 256 << 10;
const DAY_MS: u64 = 86_400_000;
/// Records are deleted once a limit is exceeded by one part in this many, so that many go at once.
const SLACK: u64 = 16;

/// The records of the history from one backwards, for as long as this broker has them. Blocks.
pub struct Records {
    store: Arc<StateStore>,
    /// The number of the newest one that has not been read.
    next: u64,
    read: Vec<JournalRow>,
}

impl Records {
    pub(crate) fn new(store: Arc<StateStore>, upto: u64) -> Self {
        Self { store, next: upto, read: Vec::new() }
    }
}

impl Iterator for Records {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.read.is_empty() {
            let read = self.store.history(self.next.saturating_sub(READ_RECORDS - 1)..=self.next);
            self.read = read.inspect_err(|error| tracing::warn!(%error, "cannot read the history")).ok()?;
        }
        let row = self.read.pop_if(|row| row.seq == self.next)?;
        self.next -= 1;
        Some(row.bytes)
    }
}

/// How much history is kept.
#[derive(Clone, Copy)]
struct Retention {
    now_ms: u64,
    keep_ms: u64,
    /// Size of all records so far.
    end_bytes: u64,
    keep_bytes: u64,
}

impl Retention {
    fn of(state: &State, now_ms: u64) -> Self {
        let cluster = state.cluster().unwrap_or_default();
        Self {
            now_ms,
            keep_ms: cluster.limit(Limit::HistoryDays) * DAY_MS,
            end_bytes: state.history().bytes,
            keep_bytes: cluster.limit(Limit::HistoryMib) << 20,
        }
    }

    fn with_slack(self) -> Self {
        Self {
            keep_ms: self.keep_ms + self.keep_ms / SLACK,
            keep_bytes: self.keep_bytes + self.keep_bytes / SLACK,
            ..self
        }
    }

    /// Returns true if the record that ends at a head is within both limits.
    fn keeps(self, head: &Head) -> bool {
        self.now_ms.saturating_sub(head.time_ms) < self.keep_ms
            && self.end_bytes.saturating_sub(head.bytes) < self.keep_bytes
    }
}

/// Deletes old records, and fetches missing ones.
pub(crate) async fn keep(core: Arc<Core>) {
    let mut backoff = Backoff::new(FETCH_PAUSE_MIN, FETCH_PAUSE_MAX);
    let mut fetch_at = Instant::now();
    let mut tried = None;
    while core.next_round(INTERVAL).await {
        let state = core.published.state();
        if state.history().number == 0 {
            continue;
        }
        let retention = Retention::of(&state, core.retention_ms());
        drop(state);
        let (store, installs) = (core.store.clone(), core.store.installs());
        let mut missing = match core.blocking.run(move || forget(&store, retention)).await {
            Ok(missing) => missing,
            Err(error) => {
                tracing::warn!(%error, "cannot delete old records of the history");
                continue;
            }
        };
        ::metrics::gauge!(HISTORY_OLDEST).set(Duration::from_millis(missing.time_ms).as_secs_f64());
        ::metrics::gauge!(HISTORY_BYTES).set(retention.end_bytes.saturating_sub(missing.bytes) as f64);
        if tried.replace(installs) != Some(installs) {
            (backoff, fetch_at) = (Backoff::new(FETCH_PAUSE_MIN, FETCH_PAUSE_MAX), Instant::now());
        }
        if Instant::now() < fetch_at {
            continue;
        }
        for node in core.members().into_iter().filter(|node| *node != core.node) {
            while missing.number > 0 && retention.keeps(&missing) && core.store.installs() == installs {
                match fetch(&core, node, &missing, installs).await {
                    Ok(Some(older)) => missing = older,
                    Ok(None) => break,
                    Err(error) => {
                        tracing::debug!(node, %error, "cannot fetch older records of the history");
                        break;
                    }
                }
                if !core.next_round(Duration::ZERO).await {
                    return;
                }
            }
        }
        if missing.number > 0 && retention.keeps(&missing) {
            fetch_at = Instant::now() + backoff.fail();
        }
    }
}

/// Deletes what is beyond the retention. Returns the end of the part of the history that this broker lacks.
fn forget(store: &StateStore, retention: Retention) -> io::Result<Head> {
    let previous = |row: &JournalRow| Record::decode(&*row.bytes).map(|it| it.previous).map_err(io::Error::other);
    let Some(first) = store.first_history().map_err(io::Error::other)? else {
        let meta = decode_meta(&store.meta().map_err(io::Error::other)?.unwrap_or_default())?;
        return Ok(Meta::decode(&*meta.domain).map_err(io::Error::other)?.history.unwrap_or_default());
    };
    let mut missing = previous(&first)?;
    let mut limit = retention.with_slack();
    // A record's successor has its time and size, so the newest always stays.
    'search: loop {
        let next = missing.number + 2;
        let count = if missing.number + 1 == first.seq { 1 } else { READ_RECORDS };
        let rows = store.history(next..=next + count - 1).map_err(io::Error::other)?;
        for head in rows.iter().map(previous) {
            let head = head?;
            if limit.keeps(&head) {
                break 'search;
            }
            (missing, limit) = (head, retention);
        }
        if rows.is_empty() {
            break;
        }
    }
    if missing.number >= first.seq {
        store.forget_history(missing.number + 1).map_err(io::Error::other)?;
    }
    Ok(missing)
}

/// Stores another broker's records that end at a head. Returns the head before them, unless it had none.
async fn fetch(core: &Arc<Core>, node: u64, missing: &Head, installs: u64) -> Result<Option<Head>, Error> {
    let (rows, mut before): (Vec<_>, Vec<_>) = ask(core, node, missing.clone()).await?.into_iter().unzip();
    let store = core.store.clone();
    let stored = core.blocking.run(move || store.put_older_history(&rows, installs).map_err(io::Error::other));
    stored.await.map_err(Error::State)?;
    Ok(before.pop())
}

/// Returns some of another broker's records that end at a head, newest first, each with the head before it.
pub(crate) async fn ask(core: &Arc<Core>, node: u64, mut head: Head) -> Result<Vec<(JournalRow, Head)>, Error> {
    let mut client = core.peer_client(node, Purpose::Snapshot);
    let asked = tokio::time::timeout(FETCH_TIMEOUT, client.history(wire::HistoryRequest { upto: head.number }));
    let reply = asked.await.map_err(|_| Error::TimedOut)?;
    let reply = reply.map_err(|status| Error::Peer { node, status: Box::new(status) })?.into_inner();
    let checked = core.blocking.run(move || {
        let mut rows = Vec::new();
        for bytes in reply.records {
            let Some(record) = head.open(&bytes) else {
                tracing::error!(node, number = head.number, "another broker's history does not match this cluster's");
                break;
            };
            rows.push((JournalRow { seq: head.number, bytes }, record.previous.clone()));
            head = record.previous;
        }
        Ok(rows)
    });
    checked.await.map_err(Error::State)
}

/// Answers another broker.
pub(crate) async fn serve(core: &Core, upto: u64) -> Result<wire::HistoryReply, Status> {
    let records = Records::new(core.store.clone(), upto);
    let mut bytes = 0;
    let fitting = records.take_while(move |record| {
        let has_room = bytes < REPLY_BYTES;
        bytes += record.len();
        has_room
    });
    let read = core.blocking.call(move || wire::HistoryReply { records: fitting.collect() });
    read.await.map_err(|_| Status::cancelled("this broker is stopping"))
}

#[cfg(test)]
mod tests {
    use selvedge_domain::history::{Unknown, state_at};
    use selvedge_domain::testing::Replica;
    use selvedge_storage::engine::open_state;
    use selvedge_storage::state::ApplyBatch;

    use super::*;

    #[test]
    fn every_time_within_the_retention_can_be_rebuilt_after_older_records_are_deleted() {
        let mut replica = Replica::new();
        for day in 1..=40 {
            replica.now_ms = day * DAY_MS;
            replica.user(&format!("user-{day}"));
        }
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(StateStore::open(open_state(dir.path()).unwrap()).unwrap());
        store.write_later(ApplyBatch { history: replica.changes.history.clone(), ..ApplyBatch::default() }).unwrap();
        let state = &replica.state;
        let at = |at_ms| state_at(state, at_ms, Records::new(store.clone(), state.history().number)).map(drop);
        let all = Retention::of(state, 40 * DAY_MS);
        assert_eq!((forget(&store, all).unwrap().number, at(DAY_MS)), (0, Ok(())));

        forget(&store, Retention { keep_ms: 10 * DAY_MS, ..all }).unwrap();
        assert_eq!([at(30 * DAY_MS), at(30 * DAY_MS - 1)], [Ok(()), Err(Unknown::Missing(30 * DAY_MS))]);
        let missing = forget(&store, Retention { keep_bytes: 1, ..all }).unwrap();
        assert_eq!((missing.number + 1, at(39 * DAY_MS)), (state.history().number, Ok(())));
    }
}
