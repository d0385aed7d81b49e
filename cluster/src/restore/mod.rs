//! Begins a new epoch from an earlier state: a saved snapshot, or what is left of a cluster that lost its majority.
//!
//! **Invariant:** sources are only read. The new data directory cannot be opened before it is complete.
//! **Invariant:** a survivor's whole log is applied, committed or not, because it contains what was acknowledged.
//! What cannot be replayed is reported, and the state then does not count as whole.
//!
//! This module does not know who signs the new broker's certificate; the caller adds that.

mod beyond;
mod old_log;
mod old_piece;
pub mod piece;
mod replay;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use prost::Message as _;
use selvedge_domain::decide::BeginEpoch;
use selvedge_domain::migrate::Tail;
use selvedge_domain::state::{Meta, Table};
use selvedge_domain::{Changes, Id, Rejected, RowChange, State, offline};
use selvedge_proto::peer as wire;
use selvedge_storage::engine::{open_state, segments::Segments};
use selvedge_storage::log::{self, Log, Record};
use selvedge_storage::state::{ApplyBatch, JournalRow, StateStore, read_history};
use selvedge_storage::{DataDir, inspect};
use serde::Serialize;

pub use beyond::{in_directory, read_directory};
pub use old_log::LeftOut;
pub use replay::{Following, Replayed};

use crate::conversion::tail;
use crate::error::Fatal;
use crate::raft::convert;
use crate::raft::machine;
use crate::raft::snapshot;
use crate::raft::types::{Content, LeaderId, LogId, Membership, StoredMembership};
use crate::writes::version;

/// Marks a data directory that has begun an epoch but has not served yet.
const WAITS_FILE: &str = "waits";
/// Bytes of rows per write.
const WRITE_BYTES: usize = 4 << 20;

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read, is not a complete snapshot, or its rows do not match its hash.
    #[error("`{path}` is not a usable snapshot (SE0120)")]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        #[source]
        source: io::Error,
    },
    /// The directory's broker is running.
    #[error("`{path}` is in use by process {pid}; stop that broker first (SE0116)")]
    InUse {
        /// The directory.
        path: PathBuf,
        /// Its process ID.
        pid: u32,
    },
    /// None of the directories can be used.
    #[error("none of the given data directories is usable (SE0120): {0}")]
    NoSurvivor(String),
    /// The contents of a directory cannot be used.
    #[error("`{path}` cannot be used (SE0120)")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        #[source]
        source: io::Error,
    },
    /// The directories belong to different clusters.
    #[error("`{path}` belongs to cluster `{found}`, the others to `{expected}` (SE0120)")]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// Its cluster.
        found: String,
        /// The others' cluster.
        expected: String,
    },
    /// The state contains no cluster.
    #[error("the state does not belong to a cluster (SE0120)")]
    NoCluster,
    /// No epoch can begin from this state.
    #[error("{0} (SE0120)")]
    Refused(#[from] Rejected),
    /// Storage failed in the new directory.
    #[error(transparent)]
    Storage(#[from] selvedge_storage::Error),
    /// The new directory cannot be written.
    #[error("cannot write the new data directory")]
    Write(#[source] io::Error),
}

/// A state from which an epoch can begin, completely read and verified.
pub struct Source {
    state: State,
    last: LogId,
    whole: bool,
    left_out: Vec<LeftOut>,
    history: Option<History>,
    /// The records of the entries that were replayed.
    newer_history: Vec<JournalRow>,
    /// For a state from before pieces existed: the number of events with which the first piece finalises it.
    migration_events: u64,
}

/// Where the history of a saved state is.
enum History {
    /// Exported to a file.
    File(PathBuf),
    /// In a data directory.
    Directory(PathBuf),
}

/// A data directory that was examined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Survivor {
    /// Its path.
    pub path: PathBuf,
    /// Node ID.
    pub node: u64,
    /// Epoch of its state.
    pub epoch: u32,
    /// Term of the last entry of its log.
    pub term: u64,
    /// Index of the last entry of its log.
    pub index: u64,
    /// The end of its log was lost: it may lack what it acknowledged.
    pub lost_end: bool,
    /// The new epoch begins from its state.
    pub chosen: bool,
    /// Why it cannot be used.
    pub unusable: Option<String>,
}

impl Source {
    /// Reads a saved snapshot. Blocks.
    ///
    /// **Errors**: [`Error::Snapshot`], [`Error::NoCluster`].
    pub fn snapshot(path: &Path) -> Result<Self, Error> {
        let failed = |source| Error::Snapshot { path: path.to_owned(), source };
        let mut rows = Vec::new();
        let (_, meta, _) = snapshot::read_rows(path, |table, key, value| {
            rows.push(RowChange { table, key: key.to_vec(), value: Some(value.into()) });
        })
        .map_err(failed)?;
        let (state, _) = load(&meta, rows).map_err(failed)?;
        let has_pieces = state.history().number > 0;
        let tail = Tail::begin(state, Vec::new());
        let migration_events = if has_pieces { 0 } else { tail.withheld() };
        let (state, changes) = tail.end_quietly().expect("there are no events to match");
        let last = meta.last_applied.as_ref().map(convert::log_id_back).ok_or(Error::NoCluster)?;
        let source = Self {
            state,
            last,
            whole: false,
            left_out: Vec::new(),
            history: None,
            newer_history: changes.history,
            migration_events,
        };
        source.of_a_cluster()
    }

    /// Adds the history that was exported with the snapshot, if the file exists.
    pub fn with_history(self, file: PathBuf) -> Self {
        Self { history: file.exists().then_some(History::File(file)), ..self }
    }

    /// Picks the directory with the highest last entry from those left of a cluster, and applies its whole log. Blocks.
    ///
    /// **Errors**: [`Error::InUse`], [`Error::OtherCluster`], [`Error::NoSurvivor`]; [`Error::Directory`] if the state
    /// of a directory that may be the newest cannot be read: leaving it out would lose what only it has.
    pub fn survivors(paths: &[PathBuf]) -> Result<(Self, Vec<Survivor>), Error> {
        let mut cluster = None;
        let mut survivors = Vec::new();
        for path in paths {
            let survivor = look_at(path, &mut cluster)?;
            survivors.push(survivor);
        }
        // Terms continue from the state that an epoch began from, so they are not comparable across epochs.
        let usable = survivors.iter().filter(|survivor| survivor.unusable.is_none());
        let newest = usable.map(|survivor| survivor.epoch).max().unwrap_or_default();
        for survivor in survivors.iter_mut().filter(|survivor| survivor.epoch < newest) {
            let why = || format!("`{}`: the cluster continued without it, in epoch {newest}", survivor.path.display());
            survivor.unusable = survivor.unusable.take().or_else(|| Some(why()));
        }
        let usable = survivors.iter_mut().filter(|survivor| survivor.unusable.is_none());
        let best = usable.max_by_key(|survivor| (survivor.term, survivor.index, !survivor.lost_end));
        let Some(best) = best else {
            let why: Vec<_> = survivors.iter().map(|s| s.unusable.clone().unwrap_or_default()).collect();
            return Err(Error::NoSurvivor(why.join("; ")));
        };
        best.chosen = true;
        let path = best.path.clone();
        let (source, membership) = replayed(&path)?;
        // The best log of any majority contains everything that a majority acknowledged.
        let voters: BTreeSet<u64> = survivors
            .iter()
            .filter(|survivor| survivor.unusable.is_none() && !survivor.lost_end)
            .map(|survivor| survivor.node)
            .collect();
        let majority = |config: &BTreeSet<u64>| config.intersection(&voters).count() > config.len() / 2;
        let configs = membership.get_joint_config();
        let whole = !configs.is_empty()
            && configs.iter().all(majority)
            && source.state.rolled_back_ms().is_none()
            && source.left_out.is_empty();
        Ok((Self { whole, ..source }.of_a_cluster()?, survivors))
    }

    fn of_a_cluster(self) -> Result<Self, Error> {
        if self.state.cluster().is_some() { Ok(self) } else { Err(Error::NoCluster) }
    }

    /// The state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The changes in the log that cannot be replayed.
    pub fn left_out(&self) -> &[LeftOut] {
        &self.left_out
    }

    /// The cluster's ID.
    pub fn cluster_id(&self) -> [u8; 16] {
        let row = self.state.cluster().unwrap_or_default();
        row.cluster_id.try_into().unwrap_or_default()
    }

    /// Returns true if the state includes everything ever acknowledged, which a majority of its voters proves.
    pub fn is_whole(&self) -> bool {
        self.whole
    }
}

fn look_at(path: &Path, cluster: &mut Option<u128>) -> Result<Survivor, Error> {
    if let Some(pid) = inspect::holder(path) {
        return Err(Error::InUse { path: path.to_owned(), pid });
    }
    let mut survivor = Survivor {
        path: path.to_owned(),
        node: 0,
        epoch: 0,
        term: 0,
        index: 0,
        lost_end: false,
        chosen: false,
        unusable: None,
    };
    let unusable = |survivor: Survivor, why: String| {
        Ok(Survivor { unusable: Some(format!("`{}`: {why}", path.display())), ..survivor })
    };
    let identity = match inspect::identity(path) {
        Ok(identity) => identity,
        Err(error) => return unusable(survivor, chain(&error)),
    };
    survivor.node = identity.node_id;
    let Some(found) = identity.cluster_id else {
        return unusable(survivor, "it does not belong to a cluster".to_owned());
    };
    let expected = *cluster.get_or_insert(found);
    if expected != found {
        let (found, expected) = (format!("{found:032x}"), format!("{expected:032x}"));
        return Err(Error::OtherCluster { path: path.to_owned(), found, expected });
    }
    match inspect::log(path) {
        Ok(log) => {
            let last = log.bounds.last.unwrap_or_default();
            (survivor.term, survivor.index) = (last.term, last.index);
            survivor.lost_end = log.suspect.is_some() || log.damaged_end.is_some();
            if log.bounds.last.is_some() {
                let failed = |source| Error::Directory { path: path.to_owned(), source };
                survivor.epoch = epoch_of(path).map_err(failed)?;
            }
            Ok(survivor)
        }
        Err(error) => unusable(survivor, chain(&error)),
    }
}

/// The epoch of a directory's state. A directory without one is in the first epoch: later epochs begin with a state.
fn epoch_of(path: &Path) -> io::Result<u32> {
    let Some(meta) = inspect::state(path, &[]).map_err(io::Error::other)?.meta else { return Ok(1) };
    let domain = Meta::decode(&*snapshot::decode_meta(&meta)?.domain).map_err(io::Error::other)?;
    Ok(domain.position.unwrap_or_default().epoch.max(1))
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// Returns the state of a directory with its whole log applied, and the membership at that point.
fn replayed(path: &Path) -> Result<(Source, Membership), Error> {
    let failed = |source| Error::Directory { path: path.to_owned(), source };
    let stored = |error: selvedge_storage::Error| failed(io::Error::other(error));
    let tables = Table::ALL.map(|table| table as u8);
    let found = inspect::state(path, &tables).map_err(stored)?;
    let meta = snapshot::decode_meta(&found.meta.unwrap_or_default()).map_err(failed)?;
    let (mut state, mut membership) = load(&meta, found.rows).map_err(failed)?;
    let mut last = meta.last_applied.as_ref().map(convert::log_id_back);
    let bounds = inspect::log(path).map_err(stored)?.bounds;
    if bounds.last_purged.map(|id| id.index) > last.as_ref().map(|id| id.index) {
        return Err(failed(convert::invalid("its log begins after the end of its state")));
    }
    let mut result = Ok(());
    let mut changes = Changes::default();
    let mut old_log = Vec::new();
    let mut left_out = Vec::new();
    let mut apply = |record: Record| -> io::Result<()> {
        let entry = convert::record_back(record)?;
        let id = entry.log_id;
        if last.as_ref().is_some_and(|last| last.index + 1 != id.index) {
            return Err(convert::invalid("a record is missing from its log"));
        }
        match machine::read_entry(&mut membership, entry)? {
            // They build on the one that was left out.
            Some((_, Content::Results(_))) if !left_out.is_empty() => {}
            Some((time_ms, Content::Results(results))) => {
                let (mut next, mut applied) = (state.clone(), Changes::default());
                match next.apply_entry(&results, &mut applied).map_err(|why| machine::misfit(id.index, why)) {
                    Ok(_) => {
                        state = next;
                        changes.history.append(&mut applied.history);
                    }
                    // Its leader's memory was damaged.
                    Err(Fatal::Misfit { why, .. }) => {
                        left_out.push(LeftOut::unknown(id.index, time_ms, format!("{why}, so all later ones are too")));
                    }
                    Err(newer) => return Err(io::Error::other(newer)),
                }
            }
            Some((time_ms, commands)) => {
                let stored = |command| old_log::Stored { index: id.index, time_ms, command };
                old_log.extend(tail::commands(commands)?.into_iter().map(stored));
            }
            None => {}
        }
        last = Some(id);
        Ok(())
    };
    let from = meta.last_applied.as_ref().map_or(0, |id| id.index + 1);
    let walked = inspect::records(path, from, |record| match apply(record) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => {
            result = Err(error);
            ControlFlow::Break(())
        }
    });
    walked.map_err(stored)?;
    result.map_err(failed)?;
    let last = last.filter(|last| bounds.last.is_none_or(|end| end.index <= last.index));
    let last = last.ok_or_else(|| failed(convert::invalid("its log cannot be read to the end")))?;
    if state.needs_conversion() || !old_log.is_empty() {
        // They only confirm the replay: a power failure may lose them too.
        let events =
            inspect::stored_tail(path).inspect_err(|error| tracing::warn!(%error, "cannot read the last events"));
        (state, changes, left_out) = old_log::replay(&state, events.unwrap_or_default(), &old_log);
    }
    let history = Some(History::Directory(path.to_owned()));
    Ok((
        Source { state, last, whole: false, left_out, history, newer_history: changes.history, migration_events: 0 },
        membership.membership().clone(),
    ))
}

/// Loads a state, verifies its rows, and returns it with the membership stored with it.
fn load(meta: &wire::StateMeta, rows: Vec<RowChange>) -> io::Result<(State, StoredMembership)> {
    let domain = Meta::decode(&*meta.domain).map_err(|_| convert::invalid("the stored state metadata is invalid"))?;
    let state = State::load(domain, rows);
    version::loaded(&state).map_err(io::Error::other)?;
    let state = state.map_err(io::Error::other)?;
    if !state.adds_up() {
        return Err(convert::invalid("its rows do not match its hash"));
    }
    Ok((state, convert::stored_membership_back(meta.membership.as_ref())?))
}

/// An epoch that was begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Begun {
    /// Position of the state that it began from.
    pub from: Id,
    /// Position of the log now.
    pub position: Id,
    /// Node ID of the only voter.
    pub node: u64,
    /// The connectors that may still carry offline sessions for a broker of an earlier epoch.
    #[serde(skip)]
    pub offline: Vec<offline::Outstanding>,
}

/// Begins an epoch in a directory made with [`DataDir::make`], with its node as the only voter. Blocks.
///
/// **Durability**: durable on return; the caller then calls [`DataDir::finish`].
/// **Errors**: [`Error::Refused`], the directory.
pub fn begin(dir: &DataDir, source: Source, begin: &BeginEpoch, now_ms: u64) -> Result<Begun, Error> {
    let Source { mut state, last, history, mut newer_history, .. } = source;
    let replayed_from = newer_history.first().map_or(state.history().number + 1, |row| row.seq);
    let from = state.position();
    let journal_hash = state.meta().journal_hash;
    let mut changes = Changes::default();
    state.begin_epoch(now_ms, begin, &mut changes)?;
    dir.join_cluster(u128::from_be_bytes(begin.cluster_id))?;

    // As if this node had led one more term, and the whole log had been applied and purged.
    let node = dir.node_id();
    let id = LogId { leader_id: LeaderId { term: last.leader_id.term + 1, node_id: node }, index: last.index + 1 };
    let voters = Membership::new_with_defaults(vec![BTreeSet::from([node])], []);
    let meta = wire::StateMeta {
        last_applied: Some(convert::log_id(&id)),
        membership: Some(convert::stored_membership(&StoredMembership::new(Some(id), voters))),
        domain: state.meta().encode_to_vec(),
    };
    let store = StateStore::open(open_state(&dir.state_path())?)?;
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for row in state.all_rows() {
        bytes += row.key.len() + row.value.as_ref().map_or(0, |value| value.len());
        batch.push(row);
        if bytes >= WRITE_BYTES {
            store.write(ApplyBatch { rows: std::mem::take(&mut batch), ..ApplyBatch::default() }, false)?;
            bytes = 0;
        }
    }
    // No broker has the events from before this epoch any longer.
    store.compact_journal(from.seq)?;
    if let Ok(hash) = <[u8; 32]>::try_from(journal_hash) {
        store.mark_journal(from.seq, &hash)?;
    }
    if let Some(history) = history {
        copy_history(&history, replayed_from, &store)?;
    }
    let Changes { journal, journal_marks, history, .. } = changes;
    newer_history.extend(history);
    let meta = meta.encode_to_vec();
    store.write(ApplyBatch { rows: batch, journal, journal_marks, history: newer_history, meta }, true)?;
    drop(store);

    let log = Log::open(Arc::new(Segments::open(&dir.log_path())?))?;
    let id = convert::stored_log_id(&id);
    durably(|done| log.purge_upto(id, done))?;
    durably(|done| log.save_vote(log::Vote { term: id.term, node, committed: true }, done))?;
    drop(log);
    set_waits(dir.path()).map_err(Error::Write)?;
    Ok(Begun { offline: offline::outstanding(&state, now_ms), from, position: state.position(), node })
}

/// Copies the records before a number.
fn copy_history(from: &History, before: u64, to: &StateStore) -> Result<(), Error> {
    let mut written = Ok(());
    let mut put = |row: JournalRow| {
        if row.seq < before {
            written = to.write_later(ApplyBatch { history: vec![row], ..ApplyBatch::default() });
        }
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    match from {
        History::Directory(path) => {
            inspect::history(path, |seq, bytes| put(JournalRow { seq, bytes: bytes.to_vec() }))?
        }
        History::File(path) => {
            let failed = |source| Error::Snapshot { path: path.clone(), source };
            let mut file = io::BufReader::new(File::open(path).map_err(failed)?);
            while read_history(&mut file).map_err(failed)?.is_some_and(|row| put(row).is_continue()) {}
        }
    }
    Ok(written?)
}

/// Waits until the log has completed a request.
fn durably(request: impl FnOnce(log::Done)) -> Result<(), Error> {
    let (done, was_done) = mpsc::sync_channel(1);
    // Received below.
    request(Box::new(move |result| drop(done.send(result))));
    let result = was_done.recv().map_err(|_| Error::Write(io::Error::other("the log is closed")))?;
    Ok(result?)
}

/// Makes the broker of this directory wait, before it serves, until every lease of the earlier epoch has expired.
fn set_waits(dir: &Path) -> io::Result<()> {
    File::create(dir.join(WAITS_FILE))?.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Returns true if the broker of this directory has not served since its epoch began.
pub(crate) fn waits(dir: &Path) -> bool {
    dir.join(WAITS_FILE).exists()
}

/// Records that it may serve from now on.
pub(crate) fn has_waited(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(WAITS_FILE))
}
