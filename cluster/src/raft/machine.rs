//! Raft's state machine: applies committed entries to [`selvedge_domain::State`], publishes the new state, answers, and
//! passes the changes to the store, which writes them later. Changes lost in a crash are reapplied from the log.
//!
//! **Invariant:** a broker that cannot apply an entry stops. Otherwise it could miss a revocation and keep its lease.
//! **Invariant:** the store shows a command's effects from the moment the command is answered.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use futures::{Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use prost::Message as _;
use selvedge_domain::decide::VERSION;
use selvedge_domain::entry::{self, Effect};
use selvedge_domain::state::{LoadError, Meta};
use selvedge_domain::{Changes, Envelope, RowChange, State};
use selvedge_proto::peer as wire;
use selvedge_storage::state::{ApplyBatch, StateStore};
use tokio::sync::watch;

use crate::blocking::{Blocking, Worker};
use crate::conversion::{self, Conversion};
use crate::error::Fatal;
use crate::health::trouble::Cause;
use crate::journal;
use crate::metrics::{APPLIED_INDEX, APPLY_SECONDS};
use crate::planted;
use crate::published::{HashesAt, Published};
use crate::raft::convert::{self, invalid};
use crate::raft::snapshot::{SnapshotData, Snapshots, decode_meta};
use crate::raft::types::{Content, Entry, LogId, Payload, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::writes::trial;
use crate::writes::version;

/// Entries applied with one write.
const APPLY_ENTRIES_MAX: usize = 64;
/// Rows passed from one thread to the other at a time while a state is loaded, and how many such pieces may be queued.
const LOAD_PIECE_ROWS: usize = 1_024;
const LOAD_PIECES_MAX: usize = 16;

/// The state machine. Owned by Raft.
pub struct Machine {
    store: Arc<StateStore>,
    snapshots: Snapshots,
    published: Arc<Published>,
    /// Thread that applies entries.
    worker: Worker,
    applied: Applied,
    /// The last published state and the one before, with their events. The worker drops the older one, because it
    /// allocated it.
    published_last: [(Arc<State>, Arc<Vec<Envelope>>); 2],
    fatal: watch::Sender<Option<Fatal>>,
    conversion: Arc<Conversion>,
}

/// The result of all entries applied so far.
#[derive(Default)]
struct Applied {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
}

/// The result of a batch of entries, to be published and answered.
#[derive(Default)]
struct Done {
    last_index: u64,
    events: Arc<Vec<Envelope>>,
    hashes: Vec<HashesAt>,
    answers: Vec<(ApplyResponder<TypeConfig>, Effect)>,
}

impl Machine {
    /// Loads the stored state and publishes it. Snapshots are kept in `snapshot_dir`, which is emptied first.
    pub(crate) async fn open(
        store: Arc<StateStore>,
        snapshot_dir: PathBuf,
        published: Arc<Published>,
        blocking: Blocking,
        fatal: watch::Sender<Option<Fatal>>,
        conversion: Arc<Conversion>,
    ) -> io::Result<Self> {
        let mut machine = Self {
            worker: blocking.worker("selvedge-apply")?,
            snapshots: Snapshots::new(store.clone(), snapshot_dir, blocking)?,
            store,
            published,
            applied: Applied::default(),
            published_last: Default::default(),
            fatal,
            conversion,
        };
        machine.load().await?;
        Ok(machine)
    }

    /// Index of the last entry in the loaded state.
    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied.last.as_ref().map(|id| id.index)
    }

    pub(crate) fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    async fn load(&mut self) -> io::Result<()> {
        let store = self.store.clone();
        let (state, meta) = self.snapshots.blocking().run(move || read(&store)).await?;
        version::loaded(&state).map_err(|newer| must_stop(newer, &self.fatal))?;
        self.applied = Applied {
            state: self.conversion.loaded(state.map_err(io::Error::other)?),
            last: meta.last_applied.as_ref().map(convert::log_id_back),
            membership: convert::stored_membership_back(meta.membership.as_ref())?,
        };
        let state = Arc::new(self.applied.state.clone());
        // After an install: journal rows fetched from before it must lead to this hash.
        let (store, seq) = (self.store.clone(), state.position().seq);
        if let Ok(hash) = <[u8; 32]>::try_from(state.meta().journal_hash)
            && store.journal_bounds().map_err(io::Error::other)?.compacted == seq
        {
            store.mark_journal(seq, &hash).map_err(io::Error::other)?;
        }
        self.published.unchecked_loads.send_modify(|count| *count += 1);
        let blocking = self.snapshots.blocking().clone();
        selvedge_proto::spawn(check(blocking, state.clone(), self.published.clone(), self.fatal.clone()));
        self.published_last = [(state.clone(), Arc::default()), Default::default()];
        self.published.replace_members(self.applied.members());
        self.published.replace(state, self.applied_index()).await;
        Ok(())
    }

    /// Applies a batch on another thread, so that Raft can go on answering heartbeats; then publishes and answers it.
    async fn apply_batch(&mut self, entries: Vec<Result<EntryResponder<TypeConfig>, io::Error>>) -> io::Result<()> {
        let begun = Instant::now();
        let entries = entries.into_iter().collect::<io::Result<Vec<_>>>()?;
        let mut applied = std::mem::take(&mut self.applied);
        let (store, published, fatal) = (self.store.clone(), self.published.clone(), self.fatal.clone());
        let over = std::mem::take(&mut self.published_last[1]);
        // A failure here stops this broker: nothing is applied after it.
        let apply = move || {
            drop(over);
            let mut changes = Changes::default();
            let applying = Instant::now();
            let done = applied.batch(entries, &mut changes, &published, &fatal)?;
            // Waiting for the disk does not count: it has its own finding.
            let apply_ms = applying.elapsed().as_millis() as u64;
            if apply_ms >= trial::BUDGET_MS_MIN {
                tracing::warn!(
                    code = "SE0106",
                    apply_ms,
                    index = done.last_index,
                    "applying committed entries was slow"
                );
                published.noticed.event(Cause::SlowApplyMs(apply_ms));
            }
            let Changes { rows, journal, journal_marks, compact_journal_upto, history, .. } = changes;
            let batch = ApplyBatch { rows, journal, journal_marks, history, meta: applied.meta() };
            store.write_later(batch).map_err(io::Error::other)?;
            if let Some(upto) = compact_journal_upto {
                journal::compact(&store, upto).map_err(io::Error::other)?;
            }
            Ok((Arc::new(applied.state.clone()), applied, done))
        };
        let (state, applied, done) = self.worker.run(apply).await?;
        self.applied = applied;
        let last = (state.clone(), done.events.clone());
        self.published_last[1] = std::mem::replace(&mut self.published_last[0], last);
        self.published.advance(state, done.last_index, done.events, done.hashes).await;
        for (responder, effect) in done.answers {
            responder.send(effect);
        }
        ::metrics::histogram!(APPLY_SECONDS).record(begun.elapsed());
        ::metrics::gauge!(APPLIED_INDEX).set(done.last_index as f64);
        Ok(())
    }
}

impl Applied {
    fn batch(
        &mut self,
        entries: Vec<EntryResponder<TypeConfig>>,
        changes: &mut Changes,
        published: &Published,
        fatal: &watch::Sender<Option<Fatal>>,
    ) -> io::Result<Done> {
        let mut done = Done::default();
        for (entry, responder) in entries {
            done.last_index = entry.log_id.index;
            let effect = self.entry(entry, changes, published, fatal)?;
            done.hashes.push(HashesAt {
                index: done.last_index,
                state: self.state.state_hash(),
                journal: self.state.meta().journal_hash,
            });
            done.answers.extend(responder.map(|responder| (responder, effect)));
        }
        done.events = Arc::new(std::mem::take(&mut changes.events));
        Ok(done)
    }

    fn entry(
        &mut self,
        entry: Entry,
        changes: &mut Changes,
        published: &Published,
        fatal: &watch::Sender<Option<Fatal>>,
    ) -> io::Result<Effect> {
        self.last = Some(entry.log_id);
        let index = entry.log_id.index;
        let content = read_entry(&mut self.membership, entry)?;
        if *self.membership.log_id() == self.last {
            published.change_members(self.members());
        }
        let results = match content {
            None => return Ok(Effect::Applied),
            Some((_, Content::Results(results))) => results,
            Some((_, Content::Commands(_))) => {
                return Err(must_stop(Fatal::Unconverted(conversion::OLDER_BROKER.to_owned()), fatal));
            }
        };
        if let Some(own) = published.own_entries.take(&results, &self.state) {
            self.state = own.after;
            changes.append(own.changes);
            return Ok(Effect::Applied);
        }
        let before = planted::is("followers-skip-what-differs").then(|| self.state.clone());
        match (self.state.apply_entry(&results, changes), before) {
            (Ok(Effect::Applied), _) => Ok(Effect::Applied),
            (Ok(Effect::Void), _) => {
                published.note_void(index);
                Ok(Effect::Void)
            }
            (Err(_), Some(before)) => {
                (self.state, *changes) = (before, Changes::default());
                Ok(Effect::Void)
            }
            (Err(why), None) => Err(must_stop(misfit(index, why), fatal)),
        }
    }

    fn members(&self) -> BTreeSet<u64> {
        self.membership.nodes().map(|(node, _)| *node).collect()
    }

    fn meta(&self) -> Vec<u8> {
        wire::StateMeta {
            last_applied: self.last.as_ref().map(convert::log_id),
            membership: Some(convert::stored_membership(&self.membership)),
            domain: self.state.meta().encode_to_vec(),
        }
        .encode_to_vec()
    }
}

/// Reads the rows while another thread builds the state from them.
fn read(store: &StateStore) -> io::Result<(Result<State, LoadError>, wire::StateMeta)> {
    let meta = store.meta().map_err(io::Error::other)?;
    let meta = meta.map_or_else(|| Ok(wire::StateMeta::default()), |bytes| decode_meta(&bytes))?;
    let domain = Meta::decode(&*meta.domain).map_err(|_| invalid("the stored state metadata is invalid"))?;
    std::thread::scope(|scope| {
        let (send, rows) = mpsc::sync_channel(LOAD_PIECES_MAX);
        let state = scope.spawn(move || State::load(domain, rows.into_iter().flatten()));
        let mut piece = Vec::with_capacity(LOAD_PIECE_ROWS);
        let read = store.load(|table, key, value| {
            piece.push(RowChange { table, key: key.to_vec(), value: Some(value.into()) });
            if piece.len() == LOAD_PIECE_ROWS {
                // An invalid row ends the other thread, which reports it.
                let _ = send.send(std::mem::replace(&mut piece, Vec::with_capacity(LOAD_PIECE_ROWS)));
            }
        });
        let _ = send.send(piece);
        drop(send);
        let state = state.join().map_err(|_| io::Error::other("cannot load the state: a thread panicked"))?;
        read.map_err(io::Error::other)?;
        Ok((state, meta))
    })
}

/// Reports why this broker stops, before Raft finds that it can no longer apply entries.
fn must_stop(fatal: Fatal, to: &watch::Sender<Option<Fatal>>) -> io::Error {
    fatal.clone().report(to);
    io::Error::other(fatal)
}

/// What it means that an entry cannot be applied.
pub(crate) fn misfit(index: u64, why: entry::Error) -> Fatal {
    match why {
        entry::Error::Format(_) | entry::Error::Table(_) | entry::Error::Version(_) => {
            Fatal::Newer { what: why.to_string(), known: VERSION }
        }
        entry::Error::Malformed | entry::Error::Row(_) | entry::Error::Hash(_) => Fatal::Misfit { index, why },
    }
}

/// Returns the time and the content of an entry, or adopts its membership.
pub(crate) fn read_entry(membership: &mut StoredMembership, entry: Entry) -> io::Result<Option<(u64, Content)>> {
    match entry.payload {
        Payload::Blank => Ok(None),
        Payload::Membership(new) => {
            *membership = StoredMembership::new(Some(entry.log_id), new);
            Ok(None)
        }
        Payload::Normal(batch) => batch.open().map(Some),
    }
}

/// Recomputes the hash of the loaded rows while they are already in use.
async fn check(blocking: Blocking, state: Arc<State>, published: Arc<Published>, fatal: watch::Sender<Option<Fatal>>) {
    let position = state.position().seq;
    match blocking.call(move || state.adds_up()).await {
        Ok(true) => published.unchecked_loads.send_modify(|count| *count -= 1),
        Ok(false) => Fatal::StateDamaged { position }.report(&fatal),
        // This broker is stopping.
        Err(_) => {}
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Snapshots;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLY_ENTRIES_MAX);
        while let Some(batch) = batches.next().await {
            self.apply_batch(batch).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Snapshots> {
        Some(self.snapshots.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Snapshots {
        self.snapshots.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        let snapshots = self.snapshots.clone();
        self.snapshots.blocking().run(move || snapshots.install(&snapshot)).await?;
        self.load().await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.current())
    }
}
