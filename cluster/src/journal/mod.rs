//! The event journal at rest: how long it is kept, and how a broker that installed a snapshot gets the events before
//! it.
//!
//! A snapshot has no journal. A broker that installs one knows the journal's chained hash at that point and fetches
//! older rows from others in pieces, newest first. A piece comes with the hash before it, and is accepted if the chain
//! from there ends in the known hash. Its rows stay invisible until the piece is complete.

pub(crate) mod commands;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod piece;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use prost::Message as _;
use selvedge_domain::command::CompactJournal;
use selvedge_domain::limits::JOURNAL_MARK_EVERY;
use selvedge_domain::{Asker, Body, Envelope};
use selvedge_proto::peer as wire;
use selvedge_storage::state::StateStore;
use selvedge_types::Backoff;
use tokio::time::Instant;
use tonic::{Request, Status};

use self::piece::{Chained, Piece};
use crate::blocking::Abandoned;
use crate::core::Core;
use crate::error::Error;
use crate::metrics::{JOURNAL_DIFFERS_TOTAL, JOURNAL_FETCHED_ROWS_TOTAL, JOURNAL_MISSING_ROWS};
use crate::peers::dial::Purpose;

/// Interval between checks for expired events.
const KEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Events are removed once the oldest has exceeded the retention time by one part in this many, so that many go at once.
const KEEP_SLACK: u64 = 16;
/// Interval between checks for missing events.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a broker whose events do not match this cluster's is left alone; doubled each time, up to the maximum.
const DIFFERS_PAUSE_MIN: Duration = Duration::from_secs(10);
const DIFFERS_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Timeout for the others to report what they have.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(3);
/// Rows of one piece.
const PIECE_ROWS: u64 = 1_024;
/// Bytes of rows in one message; a larger row gets a message of its own.
const PART_BYTES: usize = 64 << 10;
/// Bytes of rows read at a time to compute a hash. Small, because each machine that connects may need one.
const HASH_READ_BYTES: usize = 32 << 10;

/// Returns the journal's hash after a row, or `None` if the rows leading to it are not here.
pub(crate) fn hash_at(store: &StateStore, seq: u64) -> Result<Option<Vec<u8>>, selvedge_storage::Error> {
    let bounds = store.journal_bounds()?;
    if seq == 0 {
        return Ok(Some(Vec::new()));
    }
    if seq < bounds.compacted || seq > bounds.last {
        return Ok(None);
    }
    let mut at = seq - seq % JOURNAL_MARK_EVERY;
    let mut hash = loop {
        if at <= bounds.compacted {
            at = bounds.compacted;
            match store.journal_mark(at)? {
                Some(hash) => break hash,
                None if at == 0 => break Vec::new(),
                None => return Ok(None),
            }
        }
        match store.journal_mark(at)? {
            Some(hash) => break hash,
            None => at = at.saturating_sub(JOURNAL_MARK_EVERY),
        }
    };
    while at < seq {
        let before = at;
        for row in store.journal(at + 1, HASH_READ_BYTES)?.into_iter().take_while(|row| row.seq <= seq) {
            if row.seq != at + 1 {
                return Ok(None);
            }
            hash = Envelope::chain(&hash, &row.bytes).to_vec();
            at = row.seq;
        }
        if at == before {
            return Ok(None);
        }
    }
    Ok(Some(hash))
}

/// Removes rows up to and including `upto_seq`, and remembers the hash there if they are still readable.
pub(crate) fn compact(store: &StateStore, upto_seq: u64) -> Result<(), selvedge_storage::Error> {
    match hash_at(store, upto_seq).map(|hash| hash.and_then(|hash| <[u8; 32]>::try_from(hash).ok())) {
        Ok(Some(hash)) => store.mark_journal(upto_seq, &hash)?,
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, upto_seq, "cannot read the events to be removed"),
    }
    store.compact_journal(upto_seq)
}

/// While this broker leads, proposes to remove events that have been kept for long enough.
pub(crate) async fn keep(core: Arc<Core>) -> Result<(), Abandoned> {
    while core.next_round(KEEP_INTERVAL).await {
        let Some(cluster) = core.published.state().cluster() else { continue };
        let (keep_ms, now_ms, store) = (cluster.journal_keep_ms(), core.retention_ms(), core.store.clone());
        let found = core.blocking.call(move || too_old(&store, now_ms, keep_ms)).await?;
        match found {
            Ok(Some(upto_seq)) => {
                tracing::info!(upto_seq, "removing old events");
                if let Err(error) =
                    core.propose(Asker::BROKER, Body::CompactJournal(CompactJournal { upto_seq }), None).await
                {
                    tracing::warn!(%error, "old events were not removed");
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the age of the journal"),
        }
    }
    Ok(())
}

/// Returns the last event of a command up to which everything has been kept for long enough, once the oldest event has
/// been kept for noticeably longer.
fn too_old(store: &StateStore, now_ms: u64, keep_ms: u64) -> Result<Option<u64>, Error> {
    let bounds = store.journal_bounds()?;
    let oldest = bounds.compacted + 1;
    let time_of = |seq| written_by_ms(seq, bounds.last, now_ms, |seq| Ok(event(store, seq)?.time_ms));
    // The last event always stays.
    if oldest >= bounds.last || time_of(oldest)?.saturating_add(keep_ms + keep_ms / KEEP_SLACK) >= now_ms {
        return Ok(None);
    }
    let mut upto = search(oldest, bounds.last, now_ms.saturating_sub(keep_ms), time_of)? - 1;
    while upto > bounds.compacted && !event(store, upto)?.last {
        upto -= 1;
    }
    Ok((upto > bounds.compacted).then_some(upto))
}

/// Returns an event's time. One that a rewind has left in the future is at least as old as any event after it.
fn written_by_ms(seq: u64, last: u64, now_ms: u64, time_of: impl Fn(u64) -> Result<u64, Error>) -> Result<u64, Error> {
    let mut probe = seq;
    loop {
        let time_ms = time_of(probe)?;
        if time_ms <= now_ms || probe >= last {
            return Ok(time_ms);
        }
        // Doubles the distance, because there may be many such events.
        probe = last.min(probe + (probe - seq).max(1));
    }
}

/// Returns the first event here at or after a time, or the last one if all are older.
pub(crate) fn first_since(store: &StateStore, time_ms: u64) -> Result<u64, Error> {
    let bounds = store.journal_bounds()?;
    search(bounds.compacted + 1, bounds.last, time_ms, |seq| Ok(event(store, seq)?.time_ms))
}

fn search(
    mut low: u64,
    mut high: u64,
    time_ms: u64,
    time_of: impl Fn(u64) -> Result<u64, Error>,
) -> Result<u64, Error> {
    while low < high {
        let middle = low.midpoint(high);
        if time_of(middle)? < time_ms { low = middle + 1 } else { high = middle }
    }
    Ok(low)
}

fn event(store: &StateStore, seq: u64) -> Result<Envelope, Error> {
    let row = store.journal(seq, 0)?.into_iter().next().filter(|row| row.seq == seq);
    row.and_then(|row| Envelope::decode(&*row.bytes).ok()).ok_or(Error::Journal { seq })
}

/// Answers another broker: the bounds, then the newest rows up to the one requested.
pub(crate) fn serve(
    core: Arc<Core>,
    upto_seq: u64,
) -> impl Stream<Item = Result<wire::JournalPart, Status>> + Send + 'static {
    futures::stream::try_unfold((core, None), move |(core, next): (Arc<Core>, Option<u64>)| async move {
        let store = core.store.clone();
        let read = move || match next {
            None => begin(&store, upto_seq).map(Some),
            Some(next) if next > upto_seq => Ok(None),
            Some(next) => rows(&store, next, upto_seq).map(Some),
        };
        let failed = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
        let part = core.blocking.call(read).await.map_err(|_| Status::cancelled("this broker is stopping"))?;
        Ok(part.map_err(|error| failed(&error))?.map(|part| {
            let next = match (next, part.from_seq) {
                (Some(next), _) => next + part.rows.len() as u64,
                // There was nothing to send but the bounds.
                (None, 0) => u64::MAX,
                (None, from_seq) => from_seq,
            };
            (part, (core, Some(next)))
        }))
    })
}

fn begin(store: &StateStore, upto_seq: u64) -> Result<wire::JournalPart, Error> {
    let bounds = store.journal_bounds()?;
    let mut part = wire::JournalPart { compacted: bounds.compacted, ..wire::JournalPart::default() };
    if upto_seq > bounds.compacted && upto_seq <= bounds.last {
        let from_seq = (bounds.compacted + 1).max(upto_seq.saturating_sub(PIECE_ROWS - 1));
        if let Some(hash) = hash_at(store, from_seq - 1)? {
            (part.from_seq, part.hash_before) = (from_seq, hash);
        }
    }
    Ok(part)
}

fn rows(store: &StateStore, from_seq: u64, upto_seq: u64) -> Result<wire::JournalPart, Error> {
    let rows = store.journal(from_seq, PART_BYTES)?.into_iter().take_while(|row| row.seq <= upto_seq);
    let rows: Vec<Vec<u8>> = rows.map(|row| row.bytes).collect();
    if rows.is_empty() {
        Err(Error::Journal { seq: from_seq })
    } else {
        Ok(wire::JournalPart { rows, ..Default::default() })
    }
}

/// Returns the brokers that have a row.
pub(crate) async fn holders(core: &Arc<Core>, seq: u64) -> Vec<u64> {
    let asked = core.members().into_iter().filter(|node| *node != core.node).map(|node| {
        let mut client = core.peer_client(node, Purpose::Control);
        async move {
            let ask = async {
                client.journal(Request::new(wire::JournalRequest { upto_seq: 0 })).await?.into_inner().message().await
            };
            let part = tokio::time::timeout(HOLDERS_TIMEOUT, ask).await.ok()?.ok()??;
            (part.compacted < seq).then_some(node)
        }
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Fetches the events before an installed snapshot.
pub(crate) async fn fetch_older(core: Arc<Core>) {
    let (mut told, mut differing) = (false, Differing::new());
    while core.pause(FETCH_INTERVAL).await.is_ok() {
        loop {
            let missing = match missing(&core).await {
                Ok(missing) => missing,
                Err(error) => {
                    tracing::warn!(%error, "cannot read where the journal begins");
                    break;
                }
            };
            let Some((begin, floor)) = missing else {
                ::metrics::gauge!(JOURNAL_MISSING_ROWS).set(0.0);
                if std::mem::take(&mut told) {
                    tracing::info!("all older events have been fetched");
                }
                break;
            };
            ::metrics::gauge!(JOURNAL_MISSING_ROWS).set((begin - floor) as f64);
            if !std::mem::replace(&mut told, true) {
                tracing::info!(upto_seq = begin, "fetching older events from another broker");
            }
            if !fetch_from_any(&core, begin, &mut differing).await {
                break;
            }
        }
    }
}

/// Returns the last missing row, if others may have it, and the last one that nobody has.
async fn missing(core: &Arc<Core>) -> Result<Option<(u64, u64)>, Error> {
    let floor = core.published.state().meta().journal_compacted;
    let store = core.store.clone();
    let bounds = core.blocking.run(move || {
        let bounds = store.journal_bounds().map_err(std::io::Error::other)?;
        if bounds.compacted < floor {
            // Compaction overtook fetching.
            compact(&store, floor).map_err(std::io::Error::other)?;
        }
        Ok(bounds)
    });
    let begin = bounds.await.map_err(Error::State)?.compacted;
    Ok((begin > floor).then_some((begin, floor)))
}

/// Brokers whose events did not match this cluster's: until when each is left alone, and the pauses that follow.
type Differing = BTreeMap<u64, (Instant, Backoff)>;

async fn fetch_from_any(core: &Arc<Core>, begin: u64, differing: &mut Differing) -> bool {
    let now = Instant::now();
    for node in core.members().into_iter().filter(|node| *node != core.node) {
        if differing.get(&node).is_some_and(|(until, _)| *until > now) {
            continue;
        }
        match fetch(core, node, begin).await {
            Ok(0) => {}
            Ok(rows) => {
                ::metrics::counter!(JOURNAL_FETCHED_ROWS_TOTAL).increment(rows);
                differing.remove(&node);
                return true;
            }
            Err(Error::Journal { seq }) => {
                let first = (now, Backoff::new(DIFFERS_PAUSE_MIN, DIFFERS_PAUSE_MAX));
                let (until, backoff) = differing.entry(node).or_insert(first);
                *until = now + backoff.fail();
                ::metrics::counter!(JOURNAL_DIFFERS_TOTAL).increment(1);
                tracing::error!(
                    node,
                    seq,
                    upto_seq = begin,
                    "another broker's older events do not match this cluster's"
                );
            }
            Err(error) => tracing::debug!(node, %error, "cannot fetch older events"),
        }
    }
    false
}

/// Fetches one piece that ends at a row. Returns the number of rows, 0 if the other broker has none of them either.
async fn fetch(core: &Arc<Core>, node: u64, upto_seq: u64) -> Result<u64, Error> {
    let store = core.store.clone();
    let known = core.blocking.run(move || store.journal_mark(upto_seq).map_err(std::io::Error::other));
    let Some(known) = known.await.map_err(Error::State)? else { return Ok(0) };
    let Some(mut piece) = Piece::ask(core, node, upto_seq, known).await? else { return Ok(0) };
    let mut marks = Vec::new();
    while let Some(part) = piece.next_part().await? {
        marks.extend(part.iter().filter_map(Chained::mark));
        let (store, rows) = (core.store.clone(), Vec::from_iter(part.into_iter().map(|chained| chained.row)));
        let put = core.blocking.run(move || store.put_before_journal(&rows).map_err(std::io::Error::other));
        put.await.map_err(Error::State)?;
    }
    let (store, to_seq, hash) = (core.store.clone(), piece.after_seq, piece.hash_before);
    let lower = move || store.lower_journal(upto_seq, to_seq, &hash, &marks).map_err(std::io::Error::other);
    let lowered = core.blocking.run(lower).await.map_err(Error::State)?;
    Ok(if lowered { upto_seq - to_seq } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_dated_in_the_future_age_with_those_after_them() {
        let times_ms: [u64; 8] = [900, 901, 902, 903, 10, 11, 904, 90];
        let time_of = |seq| written_by_ms(seq, 7, 100, |seq| Ok(times_ms[usize::try_from(seq).unwrap()]));
        assert_eq!(time_of(0).unwrap(), 10);
        assert_eq!(search(0, 7, 50, time_of).unwrap(), 6);
    }
}
