//! Deletes audit segments that are too old, and the oldest ones when the journal is nearly full. Indexes the others.

mod outlook;
mod shelf;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use selvedge_broker_core::overload::Overload;
use selvedge_cluster::Cluster;
use selvedge_domain::command::{CursorMove, MoveCursors};
use selvedge_domain::limits::CURSORS_MAX;
use selvedge_domain::rows::Cursor;
use selvedge_domain::{Asker, Body, State};
use selvedge_storage::Error;
use selvedge_storage::audit::{Journal, QUOTA_BYTES, Stored, StreamId, segment_starts, streams};
use selvedge_storage::room::Usage;
use tokio::time::Instant;

use super::{ExportGap, Log, Record, metrics};
use crate::export::cursor;
use crate::query::index_all;
pub use outlook::{Consequence, Outlook};
use shelf::Shelf;
pub(crate) use shelf::receivers;

/// Beyond this share of its size, the journal is nearly full.
const FULL_AT_PERCENT: u64 = 90;
/// How often the journal's size is looked at.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest pause between two attempts to make room, if the first made none.
const STUCK_INTERVAL: Duration = Duration::from_secs(2);
/// How often old segments are deleted, and new ones indexed.
const TIDY_INTERVAL: Duration = Duration::from_secs(600);
/// How soon a full segment is indexed. Until then, a search has to do that itself.
const SEALED_INTERVAL: Duration = Duration::from_secs(5);

/// How much a broker keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Size of the journal.
    pub max_bytes: u64,
    /// Older records are deleted once no receiver waits for them.
    pub max_age: Duration,
    /// What may be deleted sooner to make room.
    pub when_full: WhenFull,
}

impl Default for Settings {
    fn default() -> Self {
        Self { max_bytes: QUOTA_BYTES, max_age: Duration::from_secs(90 * 24 * 3_600), when_full: WhenFull::default() }
    }
}

impl Settings {
    fn full_at_bytes(&self) -> u64 {
        self.max_bytes / 100 * FULL_AT_PERCENT
    }
}

/// What may be deleted when the journal is nearly full. If that is nothing, new sessions are refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenFull {
    /// Records that no receiver waits for.
    #[default]
    DeleteUnlessWaiting,
    /// Any records.
    DeleteOldest,
    /// Records that no receiver waits for and a complete one has.
    Refuse,
}

impl Log {
    /// Changes how much is kept.
    pub fn set_retention(&self, settings: Settings) {
        *self.shared.retention.lock() = settings;
        self.journal().set_quota_bytes(settings.max_bytes);
    }

    /// How much is kept.
    pub fn retention(&self) -> Settings {
        *self.shared.retention.lock()
    }

    /// What is going to happen if the journal keeps growing as it does. Blocks.
    pub fn outlook(&self, state: &State) -> Result<Option<Outlook>, Error> {
        let free_bytes = Usage::of(self.journal().root())?.usable_bytes();
        let shelf = Shelf::of(state, self.journal())?;
        Ok(outlook::of(&shelf, self.retention(), free_bytes, SystemTime::now()))
    }
}

/// Deletes whole segments.
pub async fn run(cluster: Cluster, log: Log, overload: Arc<Overload>) {
    // Indexing can take minutes, in which the journal must not run full.
    futures::future::join(keep_room(&log, &cluster), keep_tidy(&log, &cluster, &overload)).await;
}

async fn keep_room(log: &Log, cluster: &Cluster) {
    let mut tidied: Option<(Instant, Settings)> = None;
    loop {
        let (settings, mut pause) = (log.retention(), LOOK_INTERVAL);
        let is_full = || log.journal().disk_bytes() > settings.full_at_bytes();
        let is_due = tidied.is_none_or(|(at, with)| at.elapsed() >= TIDY_INTERVAL || with != settings);
        if is_due || is_full() {
            let (state, now_ms, sweeping) = (cluster.state(), cluster.retention_ms(), log.clone());
            let sweep = move || {
                let old = if is_due { delete_old(&state, now_ms, &sweeping)? } else { 0 };
                Ok::<_, Error>(old + make_room(&state, &sweeping)?)
            };
            match tokio::task::spawn_blocking(sweep).await {
                Ok(Ok(freed)) => ::metrics::counter!(metrics::FREED_BYTES).increment(freed),
                Ok(Err(error)) => tracing::warn!(%error, "cannot delete old audit segments"),
                Err(error) => tracing::error!(%error, "the task that deletes old audit segments panicked"),
            }
            tidied = tidied.filter(|_| !is_due).or(Some((Instant::now(), settings)));
            pause = if is_full() { STUCK_INTERVAL } else { pause };
        }
        tokio::time::sleep(pause).await;
    }
}

async fn keep_tidy(log: &Log, cluster: &Cluster, overload: &Overload) {
    loop {
        let segment = open_segment(log).await;
        let (state, journal) = (cluster.state(), log.journal().clone());
        match tokio::task::spawn_blocking(move || (gone(&state, &journal), index_all(&journal))).await {
            Ok((gone, indexed)) => {
                if let Err(error) = indexed {
                    tracing::warn!(%error, "cannot index the audit log: searches will take longer");
                }
                if let Some(moves) = gone.ok().filter(|gone| !gone.is_empty())
                    && let Err(error) =
                        cluster.propose(Asker::BROKER, Body::MoveCursors(MoveCursors { moves }), None).await
                {
                    tracing::debug!(%error, "cannot remove the cursors of deleted streams");
                }
            }
            Err(error) => tracing::error!(%error, "the task that indexes audit segments panicked"),
        }
        let tidied = Instant::now();
        while tidied.elapsed() < TIDY_INTERVAL && open_segment(log).await == segment {
            tokio::time::sleep(SEALED_INTERVAL).await;
        }
        let due = Instant::now().into_std();
        while overload.defers(due, Instant::now().into_std()) {
            tokio::time::sleep(SEALED_INTERVAL).await;
        }
    }
}

/// The segment that is being written. Indexing reports a journal that cannot be listed.
async fn open_segment(log: &Log) -> Option<u64> {
    let journal = log.journal().clone();
    tokio::task::spawn_blocking(move || segment_starts(journal.root(), journal.stream())).await.ok()?.ok()?.pop()
}

/// Deletes the segments that are too old; returns the number of bytes freed.
pub(crate) fn delete_old(state: &State, now_ms: u64, log: &Log) -> Result<u64, Error> {
    let receivers = shelf::receivers(state);
    let needed_from = |stream| shelf::needed_from(state, &receivers, log.journal(), stream).unwrap_or(u64::MAX);
    let keep_ms = u64::try_from(log.retention().max_age.as_millis()).unwrap_or(u64::MAX);
    log.journal().delete_sealed_before(now_ms.saturating_sub(keep_ms), needed_from)
}

/// Deletes the oldest segments that the settings allow, until the journal is no longer nearly full; returns the number of
/// bytes freed.
pub(crate) fn make_room(state: &State, log: &Log) -> Result<u64, Error> {
    let (journal, settings, mut freed) = (log.journal(), log.retention(), 0);
    let shelf = Shelf::of(state, journal)?;
    let may_go = |segment: &&shelf::Segment| match settings.when_full {
        WhenFull::DeleteOldest => true,
        WhenFull::DeleteUnlessWaiting => !segment.is_awaited,
        WhenFull::Refuse => !segment.is_awaited && shelf.has_complete_receiver,
    };
    let is_sealed =
        |segment: &&shelf::Segment| segment.stored.last_seq.is_some() || segment.stored.stream != log.stream();
    for segment in shelf.segments.iter().filter(is_sealed).filter(may_go) {
        if journal.disk_bytes() <= settings.full_at_bytes() {
            break;
        }
        let end = journal.ends().get(&segment.stored.stream).copied();
        journal.delete(&segment.stored)?;
        freed += segment.stored.bytes;
        // Delivery notices what a stream lacks, but not a stream that is gone.
        if segment.is_awaited && segment.stored.last_seq.is_none() {
            report_deleted(state, log, &segment.stored, end);
        }
    }
    Ok(freed)
}

fn report_deleted(state: &State, log: &Log, last: &Stored, upto: Option<u64>) {
    for receiver in shelf::receivers(state) {
        let from = cursor(state, receiver.id(), last.stream);
        if upto.is_none_or(|upto| from <= upto) {
            ::metrics::counter!(metrics::GAPS, "why" => "deleted").increment(1);
            let (stream, why) = (last.stream.to_string(), "deleted".to_owned());
            let (receiver, receiver_name) = (receiver.id().to_string(), receiver.name);
            log.note(&Record::ExportGap(ExportGap { receiver, receiver_name, stream, from, upto, why }));
        }
    }
}

/// Removes the cursors of this broker's streams that no longer exist on disk.
pub fn gone(state: &State, journal: &Journal) -> Result<Vec<CursorMove>, Error> {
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
