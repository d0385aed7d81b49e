//! Deletes old audit segments, and younger ones that every receiver has when the disk quota runs low. Indexes the
//! others.

use std::collections::BTreeMap;
use std::time::Duration;

use selvedge_cluster::Cluster;
use selvedge_domain::command::{CursorMove, MoveCursors};
use selvedge_domain::limits::CURSORS_MAX;
use selvedge_domain::rows::{Cursor, Receiver};
use selvedge_domain::{Asker, Body, State};
use selvedge_storage::audit::{Journal, StreamId, streams};
use tokio_util::sync::CancellationToken;

use super::log::Log;
use super::metrics;
use crate::query::index_all;

/// Minimum age for deleting records, once every receiver has them.
pub const RETENTION: Duration = Duration::from_secs(90 * 24 * 3_600);
/// At this share of the quota, records that every receiver has are deleted whatever their age.
const QUOTA_LOW_PERCENT: u64 = 80;
const INTERVAL: Duration = Duration::from_secs(600);

/// Deletes whole sealed segments, every ten minutes until `stop`.
///
/// A segment is kept while any receiver lacks one of its records, however old it is. If that exhausts the quota, new
/// sessions are denied until the operator acts (see the runbook SE0201).
pub async fn run(cluster: Cluster, log: Log, stop: CancellationToken) {
    loop {
        let (state, now_ms, journal) = (cluster.state(), cluster.now_ms(), log.journal().clone());
        let work = move || Ok((sweep(&state, now_ms, &journal)?, gone(&state, &journal)?));
        let swept: Result<Result<_, selvedge_storage::Error>, _> = tokio::task::spawn_blocking(work).await;
        match swept {
            Ok(Ok((freed, gone))) => {
                ::metrics::counter!(metrics::FREED_BYTES).increment(freed);
                if !gone.is_empty()
                    && let Err(error) =
                        cluster.propose(Asker::BROKER, Body::MoveCursors(MoveCursors { moves: gone }), None).await
                {
                    tracing::debug!(%error, "cannot remove the cursors of deleted streams");
                }
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot delete old audit segments"),
            Err(error) => tracing::error!(%error, "the task that deletes old audit segments panicked"),
        }
        let journal = log.journal().clone();
        match tokio::task::spawn_blocking(move || index_all(&journal)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot index the audit journal: searches will take longer"),
            Err(error) => tracing::error!(%error, "the task that indexes audit segments panicked"),
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

/// Deletes the segments that are due; returns the number of bytes freed.
pub(crate) fn sweep(state: &State, now_ms: u64, journal: &Journal) -> Result<u64, selvedge_storage::Error> {
    let receivers = state.rows::<Receiver>().count();
    let mut delivered: BTreeMap<StreamId, Vec<u64>> = BTreeMap::new();
    for cursor in state.rows::<Cursor>() {
        let stream = StreamId { broker: cursor.broker, boot: cursor.boot };
        delivered.entry(stream).or_default().push(cursor.next_seq);
    }
    let needed_from = |stream: StreamId| match delivered.get(&stream) {
        _ if receivers == 0 => u64::MAX,
        Some(cursors) if cursors.len() == receivers => cursors.iter().copied().min().unwrap_or(1),
        _ => 1,
    };
    let keep_ms = u64::try_from(RETENTION.as_millis()).unwrap_or(u64::MAX);
    let low = journal.disk_bytes() >= journal.quota_bytes() / 100 * QUOTA_LOW_PERCENT;
    let before_ms = if low && receivers > 0 { u64::MAX } else { now_ms.saturating_sub(keep_ms) };
    journal.delete_sealed_before(before_ms, needed_from)
}

/// Removes the cursors of this broker's streams that no longer exist on disk.
pub fn gone(state: &State, journal: &Journal) -> Result<Vec<CursorMove>, selvedge_storage::Error> {
    let own = journal.stream();
    let there = streams(journal.root())?;
    if !there.contains(&own) {
        // The current stream must exist, so this is not the right directory: remove nothing.
        return Ok(Vec::new());
    }
    let gone = |cursor: &Cursor| {
        cursor.broker == own.broker && !there.contains(&StreamId { broker: cursor.broker, boot: cursor.boot })
    };
    let cursors = state.rows::<Cursor>().filter(gone).take(CURSORS_MAX);
    let let_go = |cursor: Cursor| CursorMove {
        receiver: cursor.receiver.unwrap_or_default(),
        broker: cursor.broker,
        boot: cursor.boot,
        next_seq: 0,
    };
    Ok(cursors.map(let_go).collect())
}
