//! Lets an unconverted broker keep its events and history when it installs a snapshot.
//!
//! A snapshot has neither, so a broker usually drops its own and fetches all again. In a conversion, all brokers but one
//! install at once, and that one would hold the only copy. So they first fetch the little that lies between their own
//! rows and the snapshot. They go back until the hashes agree, because the conversion may have rewritten the last rows.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_domain::history::Head;
use selvedge_domain::state::Meta;
use selvedge_storage::state::{Bridge, Continued};

use super::CODE;
use crate::core::Core;
use crate::error::Error;
use crate::journal::piece::{Chained, Piece};
use crate::journal::{self, history};

/// Bytes of events, and of records, in a bridge. A broker that lacks more is so late that others have theirs.
const BYTES_MAX: usize = 64 << 20;
/// The same limit on a thin link. The sender gives up on a snapshot that takes too long to install.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Snapshots that are refused for want of a bridge. A late broker may learn only from the snapshot how to reach its sender.
const FAILURES_MAX: u32 = 3;

/// Fetches the bridge to a snapshot from its sender. It is empty if this broker is converted.
pub(crate) async fn fetch(core: &Arc<Core>, sender: u64, snapshot: Meta) -> Result<Bridge, Error> {
    if !core.conversion.is_pending() {
        return Ok(Bridge::default());
    }
    let fetched = async {
        let history = records(core, sender, snapshot.history.unwrap_or_default()).await?;
        let events = events(core, sender, snapshot.position.unwrap_or_default().seq, snapshot.journal_hash).await?;
        Ok(Bridge { history, ..events })
    };
    let bridge = match tokio::time::timeout(TIMEOUT, fetched).await {
        Ok(Ok(bridge)) => bridge,
        Ok(Err(error)) if core.conversion.failed_bridges.fetch_add(1, Ordering::Relaxed) < FAILURES_MAX => {
            tracing::warn!(code = CODE, sender, %error, "cannot fetch the last events before the converted state");
            return Err(error);
        }
        Ok(Err(_)) | Err(_) => Bridge::default(),
    };
    if bridge.journal.is_none() {
        tracing::warn!(code = CODE, sender, "cannot continue this broker's events; fetching all of them again");
    }
    Ok(bridge)
}

async fn events(core: &Arc<Core>, sender: u64, mut seq: u64, mut hash: Vec<u8>) -> Result<Bridge, Error> {
    let own = core.conversion.journal().unwrap_or_default();
    let (mut later, mut bytes) = (Vec::<Chained>::new(), 0);
    let (mut unused, mut hash_before) = (Vec::<Chained>::new(), Vec::new());
    while seq > own.last || own_hash(core, seq).await?.as_ref() != Some(&hash) {
        if seq <= own.compacted || bytes > BYTES_MAX {
            return Ok(Bridge::default());
        }
        if unused.is_empty() {
            let Some(mut piece) = Piece::ask(core, sender, seq, hash).await? else { return Ok(Bridge::default()) };
            while let Some(part) = piece.next_part().await? {
                unused.extend(part);
            }
            hash_before = piece.hash_before;
        }
        later.extend(unused.pop().inspect(|chained| bytes += chained.row.bytes.len()));
        seq -= 1;
        hash = unused.last().map_or(&hash_before[..], |chained| &chained.hash).to_vec();
    }
    let journal_marks = later.iter().filter_map(Chained::mark).collect();
    let rows = later.into_iter().rev().map(|chained| chained.row).collect();
    Ok(Bridge { journal: Some(Continued { kept_upto: seq, rows }), journal_marks, history: None })
}

async fn own_hash(core: &Core, seq: u64) -> Result<Option<Vec<u8>>, Error> {
    let store = core.store.clone();
    core.blocking.run(move || journal::hash_at(&store, seq).map_err(io::Error::other)).await.map_err(Error::State)
}

async fn records(core: &Arc<Core>, sender: u64, mut head: Head) -> Result<Option<Continued>, Error> {
    let store = core.store.clone();
    let first = core.blocking.run(move || store.first_history().map_err(io::Error::other));
    let Some(first) = first.await.map_err(Error::State)? else { return Ok(None) };
    let (mut rows, mut bytes) = (Vec::new(), 0);
    let mut unused = Vec::new().into_iter();
    while !has_record(core, head.clone()).await? {
        if head.number <= first.seq || bytes > BYTES_MAX {
            return Ok(None);
        }
        if unused.len() == 0 {
            unused = history::ask(core, sender, head).await?.into_iter();
        }
        let Some((row, before)) = unused.next() else { return Ok(None) };
        (head, bytes) = (before, bytes + row.bytes.len());
        rows.push(row);
    }
    rows.reverse();
    Ok(Some(Continued { kept_upto: head.number, rows }))
}

async fn has_record(core: &Core, head: Head) -> Result<bool, Error> {
    let store = core.store.clone();
    let read = move || {
        let own = store.history(head.number..=head.number).map_err(io::Error::other)?;
        Ok(own.first().is_some_and(|own| head.open(&own.bytes).is_some()))
    };
    core.blocking.run(read).await.map_err(Error::State)
}
