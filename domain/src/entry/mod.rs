//! Entries of the log: what the leader's decisions changed, in a form that any broker applies without deciding.
//!
//! **Invariant:** applying an entry reads no rule. It writes rows, events and history as they are given, and derives
//! only hashes and indexes, so `decide` can change in any release.
//! **Invariant:** an entry applies only to the state that it was decided on. On any other it is void, on every broker alike.

mod copies;
#[cfg(test)]
mod tests;

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use prost::Message as _;

use self::copies::{Reader, Writer};
use crate::decide::VERSION;
use crate::limits::JOURNAL_MARK_EVERY;
use crate::state::{Meta, Table, last_changes};
use crate::{Changes, Envelope, JournalRow, RowChange, State, sha256};

/// Largest entry that a command may result in, unless it cannot be split.
pub const BYTES_MAX: usize = 8 << 20;
/// Largest entry of a revocation, a rewind or a migration.
pub const UNSPLIT_BYTES_MAX: usize = 64 << 20;
/// First byte of an entry. Commands, which the log held up to 0.5.0, begin with a lower one.
pub const FORMAT: u8 = 4;
/// Smaller bodies are not worth compressing.
const DEFLATE_BYTES_MIN: usize = 4 << 10;

/// Identifies an entry before it has a place in the log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Name {
    /// The leader's term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The leader's node ID.
    #[prost(fixed64, tag = "2")]
    pub node: u64,
    /// Counts the entries that this leader has decided.
    #[prost(uint64, tag = "3")]
    pub serial: u64,
}

/// What became of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The state now is the one that the leader had after deciding.
    Applied,
    /// It was decided on another state, and changed nothing.
    Void,
}

/// Why an entry cannot be applied. The state is then incomplete, and must be dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A later release wrote it.
    #[error("entry format {0}")]
    Format(u8),
    /// It changes a table that only a later release has.
    #[error("table {0}")]
    Table(u8),
    /// It finalises an upgrade to a later release.
    #[error("cluster version {0}")]
    Version(u32),
    /// It cannot be read, or copies bytes that the state does not have.
    #[error("it is malformed, or does not fit the stored rows")]
    Malformed,
    /// One of its rows cannot be decoded.
    #[error("a row of table `{}` cannot be decoded", .0.name())]
    Row(Table),
    /// The result is not the leader's.
    #[error("the hash of the {0} differs from the leader's")]
    Hash(&'static str),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Stored {
    /// The last entry in the state that was decided on.
    #[prost(message, optional, tag = "1")]
    previous: Option<Name>,
    /// Counters, time and hashes afterwards, and this entry's name.
    #[prost(message, required, tag = "2")]
    after: Meta,
    /// The number of rows and the table and key of each; then their values, the events and the history records.
    #[prost(bytes = "bytes", tag = "3")]
    body: prost::bytes::Bytes,
    #[prost(bool, tag = "4")]
    is_deflated: bool,
}

/// Names a state that was reached by deciding on `before`, and returns the entry that leads there. Reduces `changes` to
/// what applying the entry gives.
pub fn encode(before: &State, after: &mut State, changes: &mut Changes, name: Name) -> Vec<u8> {
    after.meta.entry = Some(name);
    let changed = last_changes(std::mem::take(&mut changes.rows)).into_iter().filter_map(|row| {
        let previous = before.stored(Table::from_number(row.table)?, &row.key);
        (previous != row.value.as_ref()).then_some((row, previous))
    });
    let previous: Vec<_>;
    (changes.rows, previous) = changed.unzip();

    let mut writer = Writer::default();
    writer.number(changes.rows.len());
    for (row, previous) in changes.rows.iter().zip(previous) {
        writer.number(row.table.into());
        writer.bytes(&row.key);
        writer.add_source(previous.map_or(&[], |value| value));
    }
    for (source, row) in changes.rows.iter().enumerate() {
        writer.number(row.value.is_some().into());
        if let Some(value) = &row.value {
            writer.row(value, source);
        }
    }
    for list in [&changes.journal, &changes.history] {
        writer.number(list.len());
        list.iter().for_each(|row| writer.value(&row.bytes));
    }

    let body = writer.finish();
    let is_deflated = body.len() >= DEFLATE_BYTES_MIN;
    let body = if is_deflated { deflate(&body) } else { body };
    let stored = Stored { previous: before.meta.entry, after: after.meta(), body: body.into(), is_deflated };
    let mut bytes = Vec::with_capacity(1 + stored.encoded_len());
    bytes.push(FORMAT);
    stored.encode(&mut bytes).expect("a vector grows");
    bytes
}

fn deflate(body: &[u8]) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).and_then(|()| encoder.finish()).expect("a vector grows")
}

impl State {
    /// Applies an entry, and adds what it changed to `changes`.
    pub fn apply_entry(&mut self, entry: &[u8], changes: &mut Changes) -> Result<Effect, Error> {
        let stored = match entry.split_first() {
            Some((&FORMAT, rest)) => Stored::decode(rest).map_err(|_| Error::Malformed)?,
            Some((&format, _)) => return Err(Error::Format(format)),
            None => return Err(Error::Malformed),
        };
        if stored.previous != self.meta.entry {
            return Ok(Effect::Void);
        }
        let mut inflated = Vec::new();
        if stored.is_deflated {
            DeflateDecoder::new(&*stored.body).read_to_end(&mut inflated).map_err(|_| Error::Malformed)?;
        }
        let mut reader = Reader::new(if stored.is_deflated { &inflated } else { &stored.body });
        let rows = self.read_rows(&mut reader)?;
        self.put_all(&rows).map_err(Error::Row)?;
        if self.version() > VERSION {
            return Err(Error::Version(self.version()));
        }
        changes.rows.extend(rows);
        for _ in 0..reader.number()? {
            self.add_event(reader.value()?, changes)?;
        }
        let (mut number, mut history_hash) =
            self.meta.history.take().map_or((0, Vec::new()), |it| (it.number, it.hash));
        for _ in 0..reader.number()? {
            let bytes = reader.value()?;
            (number, history_hash) = (number + 1, sha256(&[&bytes]).to_vec());
            changes.history.push(JournalRow { seq: number, bytes });
        }

        let after = stored.after;
        let history = after.history.as_ref().map_or((0, &[][..]), |head| (head.number, &head.hash));
        if self.state_hash() != after.state_hash[..] {
            return Err(Error::Hash("state"));
        } else if self.meta.journal_hash != after.journal_hash {
            return Err(Error::Hash("events"));
        } else if (number, &history_hash[..]) != history {
            return Err(Error::Hash("history"));
        }
        if after.journal_compacted > self.meta.journal_compacted {
            changes.compact_journal_upto = Some(after.journal_compacted);
        }
        self.meta = after;
        Ok(Effect::Applied)
    }

    fn read_rows(&self, reader: &mut Reader) -> Result<Vec<RowChange>, Error> {
        let mut rows = Vec::new();
        for _ in 0..reader.number()? {
            let number = u8::try_from(reader.number()?).map_err(|_| Error::Malformed)?;
            let table = Table::from_number(number).ok_or(Error::Table(number))?;
            let key = reader.bytes()?.to_vec();
            reader.add_source(self.stored(table, &key).map_or_else(Arc::default, Arc::clone));
            rows.push(RowChange { table: number, key, value: None });
        }
        for (source, row) in rows.iter_mut().enumerate() {
            if reader.number()? != 0 {
                row.value = Some(reader.row(source)?);
            }
        }
        Ok(rows)
    }

    /// An event of a kind that this build does not know has only its envelope.
    fn add_event(&mut self, bytes: Vec<u8>, changes: &mut Changes) -> Result<(), Error> {
        let envelope = Envelope::decode(&*bytes).map_err(|_| Error::Malformed)?;
        self.chain_event(envelope.id.ok_or(Error::Malformed)?.seq, bytes, changes);
        changes.events.push(envelope);
        Ok(())
    }

    /// Appends an encoded event to the journal.
    pub(crate) fn chain_event(&mut self, seq: u64, bytes: Vec<u8>, changes: &mut Changes) {
        let hash = Envelope::chain(&self.meta.journal_hash, &bytes);
        self.meta.journal_hash.clear();
        self.meta.journal_hash.extend_from_slice(&hash);
        if seq.is_multiple_of(JOURNAL_MARK_EVERY) {
            changes.journal_marks.push((seq, hash));
        }
        changes.journal.push(JournalRow { seq, bytes });
    }
}
