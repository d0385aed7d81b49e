//! Pieces of the log, for continuous backups.
//!
//! A piece has the committed entries, which a restore replays. It also has the rows that they changed, which count even
//! if an earlier piece is missing.
//!
//! **Invariant:** a piece is replayed only if that leads to the state hash that it names. So the pieces of all brokers
//! are interchangeable, and one of another cluster or history never fits. Those of 0.5.0 hold commands, and must lead to
//! their rows instead.

use std::collections::BTreeSet;
use std::io;

use prost::Message as _;
use selvedge_domain::history::Chain;
use selvedge_domain::state::Table;
use selvedge_domain::{Id, RowChange, State};
use selvedge_proto::peer as wire;
use serde::{Deserialize, Serialize};

use crate::core::Core;
use crate::journal::history::Records;
use crate::raft::convert;

/// Beyond this size, a full backup is written instead.
const ENTRIES_BYTES_MAX: usize = 256 << 20;

/// How far the log has been backed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Index of the last entry.
    pub index: u64,
    /// Position of the log there.
    pub position: Id,
    /// Number of the history's last record there.
    pub history: u64,
}

/// Consecutive entries of the log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Piece {
    /// The cluster.
    #[prost(bytes = "vec", tag = "1")]
    pub cluster_id: Vec<u8>,
    /// Position of the log after them.
    #[prost(message, required, tag = "2")]
    pub position: Id,
    /// Hash of the state there.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) state_hash: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) entries: Vec<wire::Entry>,
    #[prost(message, repeated, tag = "5")]
    rows: Vec<Row>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Row {
    #[prost(uint32, tag = "1")]
    table: u32,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "3")]
    value: Option<Vec<u8>>,
}

/// What was committed after a cursor.
pub enum Collected {
    /// No entry has been applied since.
    Nothing,
    /// The log no longer has the entries, or they are too many: only a full backup can continue.
    Unavailable,
    /// An encoded [`Piece`].
    Piece {
        /// Its bytes.
        bytes: Vec<u8>,
        /// Where it ends.
        end: Cursor,
        /// The state there.
        state: std::sync::Arc<State>,
    },
}

impl Piece {
    /// The changed rows as they were at its end.
    pub(crate) fn rows(&self) -> Vec<RowChange> {
        let change = |row: &Row| {
            let value = row.value.as_deref().map(Into::into);
            Some(RowChange { table: row.table.try_into().ok()?, key: row.key.clone(), value })
        };
        self.rows.iter().filter_map(change).collect()
    }
}

pub(crate) fn collect(core: &Core, cursor: &Cursor) -> io::Result<Collected> {
    let state = core.published.state();
    let (hash, position, history) = (state.state_hash(), state.position(), state.history().number);
    if cursor.position.epoch != position.epoch {
        return Ok(Collected::Unavailable);
    }
    // The state is published without its index.
    let journal_hash = state.meta().journal_hash;
    let recent = core.published.hashes_from(cursor.index + 1);
    let Some(index) = recent.iter().rfind(|it| it.state == hash && it.journal == journal_hash).map(|it| it.index)
    else {
        return Ok(Collected::Nothing);
    };
    let records =
        core.log.log().read_limited(cursor.index + 1..index + 1, ENTRIES_BYTES_MAX).map_err(io::Error::other)?;
    if records.len() as u64 != index - cursor.index {
        return Ok(Collected::Unavailable);
    }
    let entries = records.into_iter().map(|record| Ok(convert::entry(&convert::record_back(record)?)));
    let entries = entries.collect::<io::Result<_>>()?;

    // A restore names a rotation of the CA, which has no history.
    let mut keys = BTreeSet::from([(Table::Ca, Vec::new())]);
    let mut chain = Chain::new(&state, Records::new(core.store.clone(), history));
    loop {
        match chain.next_above(cursor.history) {
            Ok(Some(it)) => keys.extend(it.record.steps.iter().flat_map(|it| it.keys()).map(|(t, k)| (t, k.to_vec()))),
            Ok(None) => break,
            Err(_) => return Ok(Collected::Unavailable),
        }
    }
    let row = |(table, key): (Table, Vec<u8>)| Row {
        table: table as u32,
        value: state.stored(table, &key).map(|it| it.to_vec()),
        key,
    };
    let rows = keys.into_iter().map(row).collect();
    let piece = Piece { cluster_id: core.cluster_id.to_vec(), position, state_hash: hash.to_vec(), entries, rows };
    Ok(Collected::Piece { bytes: piece.encode_to_vec(), end: Cursor { index, position, history }, state })
}
