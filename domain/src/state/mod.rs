//! The replicated state: tables of rows in persistent maps.
//!
//! Clones are cheap and share all data, so readers hold an `Arc<State>` and never lock. The state after `load(rows)`
//! equals the state that the rows came from; secondary indexes are derived and never stored.

mod hash;
mod key;
mod long_lists;
mod read;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use hash::Known;
pub use hash::StateHash;
pub(crate) use long_lists::without_lists;
pub use read::Unnamed;
pub use snapshot::TableSnapshot;
pub use table::{IndexKey, Shared, Table};

use crate::command::{Actor, ActorKind, Body, Command, Outcome, RegisterClient, Rejected};
use crate::decide::{self, BeginEpoch, Draft, Memory};
use crate::event::Envelope;
use crate::history::{self, Cause};
use crate::id::Id;
use crate::rows::{self, Row};
use key::{Block, Key, Place};
pub use selvedge_types::{JournalRow, RowChange};

/// What applying commands changed, to be written in one batch.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// Rows.
    pub rows: Vec<RowChange>,
    /// Journal.
    pub journal: Vec<JournalRow>,
    /// The journal's hash after each of these rows whose number is a multiple of [`crate::limits::JOURNAL_MARK_EVERY`].
    pub journal_marks: Vec<(u64, [u8; 32])>,
    /// The same events, decoded.
    pub events: Vec<Envelope>,
    /// Journal rows up to this number may be deleted.
    pub compact_journal_upto: Option<u64>,
    /// Records of the history, by number.
    pub history: Vec<JournalRow>,
    /// While an entry is being applied: what its commands add to the history.
    pub(crate) steps: Vec<history::Step>,
    /// While a command is being decided: the previous values of the rows that it changed, in the same order.
    pub(crate) before: Vec<Option<Arc<[u8]>>>,
}

impl Changes {
    /// The size of all keys, rows, events and records.
    pub fn bytes(&self) -> usize {
        let rows = self.rows.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, |value| value.len()));
        rows.chain(self.journal.iter().chain(&self.history).map(|row| row.bytes.len())).sum()
    }

    /// Adds later changes.
    pub fn append(&mut self, later: Self) {
        self.rows.extend(later.rows);
        self.journal.extend(later.journal);
        self.journal_marks.extend(later.journal_marks);
        self.events.extend(later.events);
        self.compact_journal_upto = later.compact_journal_upto.or(self.compact_journal_upto);
        self.history.extend(later.history);
    }
}

/// Keeps only the last change of each row, in key order: what a replica has to write.
pub fn last_changes(mut rows: Vec<RowChange>) -> Vec<RowChange> {
    rows.reverse();
    rows.sort_by(|a, b| (a.table, &a.key).cmp(&(b.table, &b.key)));
    rows.dedup_by(|later, first| (later.table, &later.key) == (first.table, &first.key));
    rows
}

/// Counters and hashes that are stored with the rows.
///
/// **Durability** written in the same batch as the rows it describes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Meta {
    /// Position of the last event applied.
    #[prost(message, optional, tag = "1")]
    pub position: Option<Id>,
    /// Time of the last entry applied, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// Sum modulo 2^256 of SHA-256 over all rows.
    #[prost(bytes = "vec", tag = "3")]
    pub state_hash: Vec<u8>,
    /// Chained hash of all journal rows.
    #[prost(bytes = "vec", tag = "4")]
    pub journal_hash: Vec<u8>,
    /// Next dense number of a user.
    #[prost(uint32, tag = "5")]
    pub user_number_next: u32,
    /// Next dense number of a group.
    #[prost(uint32, tag = "6")]
    pub group_number_next: u32,
    /// The journal begins after this sequence number.
    #[prost(uint64, tag = "7")]
    pub journal_compacted: u64,
    /// The end of the history.
    #[prost(message, optional, tag = "8")]
    pub history: Option<history::Head>,
    /// See [`State::history_audited`].
    #[prost(uint64, tag = "9")]
    pub history_audited: u64,
    /// The last entry applied.
    #[prost(message, optional, tag = "10")]
    pub entry: Option<crate::entry::Name>,
}

impl Meta {
    /// A copy without the hashes.
    pub(crate) fn counters(&self) -> Self {
        Self {
            position: self.position,
            time_ms: self.time_ms,
            state_hash: Vec::new(),
            journal_hash: Vec::new(),
            user_number_next: self.user_number_next,
            group_number_next: self.group_number_next,
            journal_compacted: self.journal_compacted,
            history: None,
            history_audited: self.history_audited,
            entry: self.entry,
        }
    }
}

/// The state that every broker holds.
#[derive(Clone, Debug)]
pub struct State {
    tables: [OrdMap<Key, Arc<[u8]>>; Table::COUNT],
    index: OrdMap<Place, Key>,
    /// Number of rows that each directory has in a table, by blocks of their IDs.
    lists: OrdMap<(Place, Block), u32>,
    hash: StateHash,
    known: Known,
    /// Derived from the cluster's row, because each command and session reads it several times.
    pub(crate) standing: rows::ClusterStanding,
    /// Derived from the CA's row, for the same reason.
    pub(crate) ca_standing: rows::CaStanding,
    pub(crate) meta: Meta,
    /// See [`State::past_ms`].
    pub(crate) is_past: bool,
    /// An earlier release has decided the present command already, and accepted credentials that are now refused.
    pub(crate) replays_tail: bool,
}

impl Default for State {
    fn default() -> Self {
        // The standard library has no default for long arrays.
        let tables = std::array::from_fn(|_| OrdMap::default());
        let (index, lists, hash) = (OrdMap::default(), OrdMap::default(), StateHash::default());
        let standing = rows::ClusterStanding::default();
        let ca_standing = rows::CaStanding::default();
        Self {
            tables,
            index,
            lists,
            hash,
            known: Known::default(),
            standing,
            ca_standing,
            meta: Meta::default(),
            is_past: false,
            replays_tail: false,
        }
    }
}

/// Loaded rows are not a valid state.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// This version does not have a table with this number.
    #[error("this version has no table {0}")]
    Table(u8),
    /// A row cannot be decoded.
    #[error("cannot decode a row of table `{}`", .table.name())]
    Row {
        /// Table.
        table: Table,
        /// Why.
        #[source]
        source: prost::DecodeError,
    },
    /// The stored hash has the wrong length.
    #[error("the stored state hash has the wrong length")]
    Hash,
}

impl State {
    /// Restores the state that rows and metadata came from. The hash is taken from the metadata without a check;
    /// [`State::adds_up`] compares it with the rows.
    pub fn load(meta: Meta, rows: impl IntoIterator<Item = RowChange>) -> Result<Self, LoadError> {
        let mut state = Self { meta, ..Self::default() };
        for row in rows {
            let table = Table::from_number(row.table).ok_or(LoadError::Table(row.table))?;
            if let Some(value) = row.value {
                let keys = table.index_of(&value).map_err(|source| LoadError::Row { table, source })?;
                state.set_index(table, &row.key, &[], &keys);
                state.tables[table as usize].insert(row.key.as_slice().into(), value);
            }
        }
        state.derive_standing();
        state.derive_ca_standing();
        state.hash = if state.meta.state_hash.is_empty() {
            state.rows_hash()
        } else {
            StateHash::from_bytes(&state.meta.state_hash).ok_or(LoadError::Hash)?
        };
        Ok(state)
    }

    /// Calculates the hash of all rows again. Slow.
    pub fn rows_hash(&self) -> StateHash {
        let mut hash = StateHash::default();
        for row in self.all_rows() {
            if let Some(value) = &row.value {
                hash.add(row.table, &row.key, value);
            }
        }
        hash
    }

    /// Returns true if the rows match the hash that is updated as they change. Slow.
    pub fn adds_up(&self) -> bool {
        self.rows_hash() == self.hash
    }

    /// Decides a command and applies its events. Pure and total: a rejection is an outcome.
    ///
    /// `time_ms` is the leader's timestamp of the entry.
    pub fn apply(&mut self, time_ms: u64, command: &Command, changes: &mut Changes) -> Outcome {
        self.apply_one(time_ms, command, changes, decide::decide)
    }

    /// Rejects a command without deciding it, so that its retries are rejected too.
    pub fn refuse(&mut self, time_ms: u64, command: &Command, why: Rejected, changes: &mut Changes) -> Outcome {
        self.apply_one(time_ms, command, changes, |_, _| Err(why))
    }

    fn apply_one(
        &mut self,
        time_ms: u64,
        command: &Command,
        changes: &mut Changes,
        decide: impl FnOnce(&mut Draft, &Command) -> Result<(), Rejected>,
    ) -> Outcome {
        let mut memory = Memory::default();
        let outcome = self.apply_with(&mut memory, time_ms, command, changes, decide);
        memory.write(self, &mut changes.rows);
        self.close_record(changes, 0);
        outcome
    }

    /// Calls [`State::apply`] for each command of an entry, in order.
    pub fn apply_all(&mut self, time_ms: u64, commands: &[Command], changes: &mut Changes) -> Vec<Outcome> {
        let mut memory = Memory::default();
        let mut outcomes = Vec::with_capacity(commands.len());
        // Most commands emit one event and change one row.
        changes.rows.reserve(commands.len());
        changes.journal.reserve(commands.len());
        changes.events.reserve(commands.len());
        for command in commands {
            if matches!(command.body, Body::RegisterClient(RegisterClient { .. })) {
                // Registration reads the clients' rows.
                memory.write(self, &mut changes.rows);
            }
            outcomes.push(self.apply_with(&mut memory, time_ms, command, changes, decide::decide));
        }
        memory.write(self, &mut changes.rows);
        self.close_record(changes, 0);
        outcomes
    }

    fn apply_with(
        &mut self,
        memory: &mut Memory,
        time_ms: u64,
        command: &Command,
        changes: &mut Changes,
        decide: impl FnOnce(&mut Draft, &Command) -> Result<(), Rejected>,
    ) -> Outcome {
        if let Some(outcome) = memory.before(self, command) {
            return outcome;
        }
        let before = self.position();
        let mut draft = Draft::new(self, changes, time_ms, command);
        let outcome = match decide(&mut draft, command) {
            Ok(()) => {
                let position = draft.state.position();
                Outcome::Done { position, ids: std::mem::take(&mut draft.ids), unchanged: position == before }
            }
            Err(rejected) => {
                draft.undo();
                Outcome::Refused(rejected)
            }
        };
        memory.remember(&mut draft, command, &outcome);
        draft.finish(match command.body {
            Body::Apply(_) | Body::Publish(_) => Cause::Policy,
            Body::Expire(_) => Cause::EndDate,
            _ if command.actor.kind == ActorKind::Directory => Cause::Directory,
            _ => Cause::Admin,
        });
        outcome
    }

    /// Starts the next epoch from this state. Not a command: it is never in the log, so nobody can propose it.
    ///
    /// **Errors** leave the state unchanged.
    pub fn begin_epoch(
        &mut self,
        time_ms: u64,
        begin: &BeginEpoch,
        changes: &mut Changes,
    ) -> Result<Vec<Id>, Rejected> {
        let (mut state, mut made) = (self.clone(), Changes::default());
        let mut draft = Draft::by(&mut state, &mut made, time_ms, begin.broker.node, Actor::BOOTSTRAP);
        decide::begin_epoch(&mut draft, begin)?;
        let ids = std::mem::take(&mut draft.ids);
        draft.finish(Cause::Restore);
        let lost_since_ms = if begin.beyond.rolled_back || self.rolled_back_ms().is_some() {
            // Nobody knows when the disk's snapshot was taken. An epoch's number is its start, in seconds.
            u64::from(self.position().epoch) * 1_000
        } else if begin.holds {
            self.time_ms()
        } else {
            0
        };
        state.close_record(&mut made, lost_since_ms);
        (*self, *changes) = (state, made);
        Ok(ids)
    }

    /// Checks whether the current state would reject a command. Proposers call this first.
    pub fn check(&self, time_ms: u64, command: &Command) -> Result<(), Rejected> {
        let (mut state, mut changes) = (self.clone(), Changes::default());
        decide::decide(&mut Draft::new(&mut state, &mut changes, time_ms, command), command)
    }

    /// Position of the last event applied.
    pub fn position(&self) -> Id {
        self.meta.position.unwrap_or(Id::new(1, 0))
    }

    /// Counters and hashes.
    pub fn meta(&self) -> Meta {
        Meta { state_hash: self.hash.to_bytes(), ..self.meta.clone() }
    }

    /// Sum of the hashes of all rows.
    pub fn state_hash(&self) -> [u8; 32] {
        self.hash.to_array()
    }

    /// Time of the last entry applied, in milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.meta.time_ms
    }

    /// The row with this key.
    pub fn row<R: Row>(&self, key: &[u8]) -> Option<R> {
        self.stored(R::TABLE, key).map(|value| decoded(value))
    }

    /// The row with this key, as stored.
    pub fn stored(&self, table: Table, key: &[u8]) -> Option<&Arc<[u8]>> {
        self.tables[table as usize].get(&Key::from(key))
    }

    /// The row with this ID.
    pub fn by_id<R: Row>(&self, id: Id) -> Option<R> {
        self.row(&id.key())
    }

    /// The fields up to number `last` of the row with this ID. Takes no longer if the later fields are large.
    pub(crate) fn head<M: prost::Message + Default>(&self, table: Table, id: Id, last: u32) -> Option<M> {
        self.stored(table, &id.key()).map(|row| decoded(upto(row, last)))
    }

    /// All rows of a table, in key order.
    pub fn rows<R: Row>(&self) -> impl Iterator<Item = R> + '_ {
        self.tables[R::TABLE as usize].values().map(|value| decoded(value))
    }

    /// Rows whose keys begin with `prefix`, in key order.
    pub fn rows_under<'a, R: Row + 'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = R> + 'a {
        self.tables[R::TABLE as usize]
            .range::<_, [u8]>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(key, _)| key.as_bytes().starts_with(prefix))
            .map(|(_, value)| decoded(value))
    }

    /// Rows of a table after an ID, or all rows, ordered by ID.
    pub fn rows_after<R: Row>(&self, after: Option<Id>) -> impl Iterator<Item = R> + '_ {
        let from = after.map_or(Bound::Unbounded, |id| Bound::Excluded(Key::from(&id.key()[..])));
        self.tables[R::TABLE as usize].range((from, Bound::Unbounded)).map(|(_, value)| decoded(value))
    }

    /// Keys of a table from `from` up to, but not including, `to`.
    pub(crate) fn keys_between(&self, table: Table, from: &[u8], to: &[u8]) -> Vec<Vec<u8>> {
        let keys = self.tables[table as usize].range::<_, [u8]>((Bound::Included(from), Bound::Excluded(to)));
        keys.map(|(key, _)| key.as_bytes().to_vec()).collect()
    }

    /// The last row whose key is not above `key`.
    pub(crate) fn row_upto<R: Row>(&self, key: &[u8]) -> Option<R> {
        let mut rows = self.tables[R::TABLE as usize].range::<_, [u8]>((Bound::Unbounded, Bound::Included(key)));
        rows.next_back().map(|(_, value)| decoded(value))
    }

    /// The first row whose key is above `key`.
    pub(crate) fn row_after<R: Row>(&self, key: &[u8]) -> Option<R> {
        let mut rows = self.tables[R::TABLE as usize].range::<_, [u8]>((Bound::Excluded(key), Bound::Unbounded));
        rows.next().map(|(_, value)| decoded(value))
    }

    /// Key and stored size of each row of a table, in key order.
    pub(crate) fn sizes(&self, table: Table) -> impl Iterator<Item = (&[u8], usize)> {
        self.tables[table as usize].iter().map(|(key, row)| (key.as_bytes(), row.len()))
    }

    /// Number of rows of a table.
    pub fn count(&self, table: Table) -> usize {
        self.tables[table as usize].len()
    }

    /// Returns true if a row other than `own` has this index key.
    pub(crate) fn is_taken<R: Row>(&self, index: IndexKey, own: Option<Id>) -> bool {
        let found = self.index.get(&Place::of(R::TABLE, &index));
        found.is_some_and(|key| own.is_none_or(|own| key.as_bytes() != own.key()))
    }

    /// Finds a row by a secondary index key.
    pub fn find<R: Row>(&self, index: IndexKey) -> Option<R> {
        self.row(self.index.get(&Place::of(R::TABLE, &index))?.as_bytes())
    }

    /// Rows that share a key, in order of creation.
    pub fn sharing<R: Row>(&self, shared: &Shared) -> Vec<R> {
        let (first, last) = Place::shared(R::TABLE, shared);
        let keys = self.index.range(first..=last).map(|(_, key)| key.as_bytes());
        let has_it = |row: &R| row.index().iter().any(|key| matches!(key, IndexKey::Shared(own, _) if own == shared));
        keys.filter_map(|key| self.row::<R>(key)).filter(has_it).collect()
    }

    /// IDs of the rows that probably share a key, without decoding them.
    pub(crate) fn ids_sharing(&self, table: Table, shared: &Shared) -> impl DoubleEndedIterator<Item = Id> + use<'_> {
        let (first, last) = Place::shared(table, shared);
        self.index.range(first..=last).filter_map(|(_, key)| Id::from_key(key.as_bytes()))
    }

    /// Like [`State::find`] in a table whose keys are IDs, without decoding the row.
    pub(crate) fn find_id(&self, table: Table, index: &IndexKey) -> Option<Id> {
        Id::from_key(self.index.get(&Place::of(table, index))?.as_bytes())
    }

    /// Number of rows that a directory has in a table.
    pub fn count_of<R: Row>(&self, directory: Id) -> usize {
        self.blocks_of::<R>(directory).map(|(_, count)| count).sum()
    }

    /// Rows of a table that belong to a directory, in order of creation, without the first `skipped`.
    pub fn rows_of<R: Row>(&self, directory: Id, skipped: usize) -> impl Iterator<Item = R> + '_ {
        let mut left = skipped;
        let begins = self.blocks_of::<R>(directory).find(|(_, count)| {
            let is_in = left < *count;
            left -= if is_in { 0 } else { *count };
            is_in
        });
        let is_own = move |row: &R| row.index().contains(&IndexKey::Listed(directory));
        let from = begins.map(|(block, _)| Key::from(&block.first().key()[..]));
        let rest = from.into_iter().flat_map(|from| self.tables[R::TABLE as usize].range(from..));
        rest.map(|(_, value)| decoded(value)).filter(is_own).skip(left)
    }

    fn blocks_of<R: Row>(&self, directory: Id) -> impl Iterator<Item = (Block, usize)> + '_ {
        let place = Place::of(R::TABLE, &IndexKey::Listed(directory));
        let blocks = self.lists.range((place, Block::FIRST)..=(place, Block::LAST));
        blocks.map(|((_, block), count)| (*block, *count as usize))
    }

    /// Every row as stored, for snapshots and tests.
    pub fn all_rows(&self) -> impl Iterator<Item = RowChange> + '_ {
        Table::ALL.into_iter().flat_map(move |table| {
            self.tables[table as usize].iter().map(move |(key, value)| RowChange {
                table: table as u8,
                key: key.as_bytes().to_vec(),
                value: Some(value.clone()),
            })
        })
    }

    /// Returns true if both have the same rows and indexes.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.tables == other.tables
            && self.index == other.index
            && self.lists == other.lists
            && self.standing == other.standing
            && self.ca_standing == other.ca_standing
    }

    /// Writes a row; also returns its previous value.
    pub(crate) fn put<R: Row>(&mut self, row: &R) -> (RowChange, Option<Arc<[u8]>>) {
        let key = row.key();
        let value = if R::TABLE == Table::Group { long_lists::lists_last(encoded(row)) } else { encoded(row) };
        let old = self.set(R::TABLE, &key, Some(value.clone()));
        let (before, after) = match &old {
            Some(old) if upto(old, R::INDEX_TAG_LAST) == upto(&value, R::INDEX_TAG_LAST) => Default::default(),
            Some(old) => (decoded::<R>(old).index(), row.index()),
            None => (Vec::new(), row.index()),
        };
        self.set_index(R::TABLE, &key, &before, &after);
        (RowChange { table: R::TABLE as u8, key, value: Some(value) }, old)
    }

    /// Deletes a row; also returns its previous value.
    pub(crate) fn delete(&mut self, table: Table, key: Vec<u8>) -> (RowChange, Option<Arc<[u8]>>) {
        let old = self.put_stored(table, &key, None);
        (RowChange { table: table as u8, key, value: None }, old)
    }

    /// Writes a row in stored form, or deletes it; returns its previous value.
    pub(crate) fn put_stored(&mut self, table: Table, key: &[u8], row: Option<Arc<[u8]>>) -> Option<Arc<[u8]>> {
        let index_of = |row: &Option<Arc<[u8]>>| row.as_ref().and_then(|row| table.index_of(row).ok());
        let after = index_of(&row).unwrap_or_default();
        let old = self.set(table, key, row);
        self.set_index(table, key, &index_of(&old).unwrap_or_default(), &after);
        old
    }

    /// Writes or deletes rows in stored form, each given once.
    ///
    /// **Errors**: the table of a row that cannot be decoded. The state must then be dropped.
    pub(crate) fn put_all(&mut self, rows: &[RowChange]) -> Result<(), Table> {
        let mut added = Vec::new();
        for (table, row) in rows.iter().filter_map(|row| Some((Table::from_number(row.table)?, row))) {
            let index_of = |value: &Arc<[u8]>| table.index_of(value).map_err(|_| table);
            let after = row.value.as_ref().map_or(Ok(Vec::new()), index_of)?;
            let old = self.set(table, &row.key, row.value.clone());
            let last = table.index_tag_last();
            if old.as_ref().zip(row.value.as_ref()).is_some_and(|(old, new)| upto(old, last) == upto(new, last)) {
                continue;
            }
            let before = old.as_ref().map_or(Ok(Vec::new()), index_of)?;
            self.remove_index(table, &row.key, difference(&before, &after));
            added.push((table, &row.key, before, after));
        }
        // Last, because a name may pass from one row to another.
        for (table, key, before, after) in added {
            self.add_index(table, key, difference(&after, &before));
        }
        Ok(())
    }

    fn set(&mut self, table: Table, key: &[u8], value: Option<Arc<[u8]>>) -> Option<Arc<[u8]>> {
        if let Some(value) = &value {
            self.hash.add_hash(self.known.write(table as u8, key, value));
        }
        let (rows, place) = (&mut self.tables[table as usize], Key::from(key));
        let old = match value {
            Some(value) => match rows.get_mut(&place) {
                Some(row) => Some(std::mem::replace(row, value)),
                None => rows.insert(place, value),
            },
            None => rows.remove(&place),
        };
        if let Some(old) = &old {
            self.hash.remove_hash(self.known.take(table as u8, key, old));
        }
        if table == Table::Cluster {
            self.derive_standing();
        } else if table == Table::Ca {
            self.derive_ca_standing();
        }
        old
    }

    fn derive_standing(&mut self) {
        self.standing = self.stored(Table::Cluster, &[]).map(|row| decoded(row)).unwrap_or_default();
    }

    fn derive_ca_standing(&mut self) {
        self.ca_standing = self.ca().map(rows::CaStanding::from).unwrap_or_default();
    }

    /// Updates the index entries of a row.
    fn set_index(&mut self, table: Table, key: &[u8], before: &[IndexKey], after: &[IndexKey]) {
        self.remove_index(table, key, difference(before, after));
        self.add_index(table, key, difference(after, before));
    }

    fn remove_index<'a>(&mut self, table: Table, key: &[u8], indexes: impl Iterator<Item = &'a IndexKey>) {
        for index in indexes {
            let place = Place::of(table, index);
            if let IndexKey::Listed(_) = index {
                let block = (place, Block::of(key));
                match self.lists.get_mut(&block) {
                    Some(count) if *count > 1 => *count -= 1,
                    _ => drop(self.lists.remove(&block)),
                }
            } else {
                self.index.remove(&place);
            }
        }
    }

    fn add_index<'a>(&mut self, table: Table, key: &[u8], indexes: impl Iterator<Item = &'a IndexKey>) {
        for index in indexes {
            let place = Place::of(table, index);
            if let IndexKey::Listed(_) = index {
                *self.lists.entry((place, Block::of(key))).or_default() += 1;
            } else {
                self.index.insert(place, key.into());
            }
        }
    }
}

/// The keys that `others` lacks. A list has a key for each of its members, and most changes concern few of them.
fn difference<'a>(keys: &'a [IndexKey], others: &'a [IndexKey]) -> impl Iterator<Item = &'a IndexKey> {
    /// Up to this many linear searches are faster than building a set.
    const SEARCHES_MAX: usize = 8;
    let start = keys.iter().zip(others).take_while(|(key, other)| key == other).count();
    let end = keys[start..].iter().rev().zip(others.iter().rev()).take_while(|(key, other)| key == other).count();
    let keys = &keys[start..keys.len() - end];
    let set = (keys.len() > SEARCHES_MAX).then(|| BTreeSet::from_iter(others));
    keys.iter().filter(move |key| !set.as_ref().map_or_else(|| others.contains(key), |set| set.contains(key)))
}

/// Encodes a row for storage.
fn encoded(row: &impl prost::Message) -> Arc<[u8]> {
    // Encoded in place, because there are many rows.
    let mut value: Arc<[u8]> = std::iter::repeat_n(0, row.encoded_len()).collect();
    let mut place = Arc::get_mut(&mut value).expect("not shared yet");
    row.encode(&mut place).expect("the buffer has the encoded length");
    value
}

/// The part of a stored row up to and including field `last`; fields are stored in order of their numbers.
fn upto(row: &[u8], last: u32) -> &[u8] {
    use prost::encoding::{DecodeContext, decode_key, skip_field};
    let mut rest = row;
    loop {
        let end = row.len() - rest.len();
        match decode_key(&mut rest) {
            Ok((tag, kind)) if tag <= last && skip_field(kind, tag, &mut rest, DecodeContext::default()).is_ok() => {}
            _ => return &row[..end],
        }
    }
}

/// Decodes a stored row.
pub(crate) fn decoded<M: prost::Message + Default>(value: &[u8]) -> M {
    M::decode(value).expect("rows were encoded by `put` or checked by `load`")
}

impl State {
    /// Returns true if the cluster is initialised.
    pub fn is_initialised(&self) -> bool {
        self.count(Table::Cluster) > 0
    }

    /// Rules version in force; 0 if the cluster is not initialised.
    pub fn version(&self) -> u32 {
        self.standing.version
    }

    /// The cluster's own row; none if it is not initialised.
    pub fn cluster(&self) -> Option<rows::Cluster> {
        self.row(&[])
    }
}
