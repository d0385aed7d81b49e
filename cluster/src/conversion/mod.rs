//! Converts what a release before 0.6.0 stored, once all of its brokers have been stopped.
//!
//! Those brokers stand at different positions, and their logs hold commands that no follower can apply. So an
//! *unconverted* broker applies nothing, never stands for election, and speaks to no older broker. One of them converts
//! its state and its whole log ([`choice`]), and installs the result as a snapshot that ends after that log. It then has
//! the best log, is elected, and sends the snapshot to the others, as to any broker that joins later. They keep their
//! own events and history ([`bridge`]).
//!
//! **Invariant:** until a broker converts or receives that snapshot, the earlier release still starts on its directory.

pub(crate) mod bridge;
mod choice;
pub(crate) mod tail;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use selvedge_domain::State;
use selvedge_domain::migrate::Tail;
use selvedge_proto::peer as wire;
use selvedge_storage::log::Log;
use selvedge_storage::state::{ApplyBatch, JournalBounds, StateStore};

use crate::core::Core;
use crate::error::{Error, Fatal};
use crate::raft::snapshot::{self, SnapshotData};
use crate::raft::types::{Content, LeaderId, LogId, Snapshot, SnapshotMeta, StoredMembership, Vote};
use crate::raft::{convert, machine};

pub(crate) const CODE: &str = "SE0129";
/// In the data directory: the state as the earlier release stored it.
const SNAPSHOT_BEFORE: &str = "before-0.6.0.selvedge";
/// Why a broker of this release cannot run next to an older one, and what to do.
pub(crate) const OLDER_BROKER: &str = "a broker of a release before 0.6.0 is running, and the two cannot form a \
    cluster: stop all brokers, install this release on each, then start them";
/// Why `selvedge update` cannot upgrade such a cluster, and what to do.
pub const NOT_BY_UPDATE: &str = "`selvedge update` cannot upgrade brokers from a release before 0.6.0: run `selvedge \
    update off`, stop all brokers, install this release on each, then start them";
const INTERVAL: Duration = Duration::from_millis(100);
/// A broker that has waited for this many intervals says why, and again after as many more.
const INTERVALS_PER_WARNING: u32 = 100;

/// Whether this broker is unconverted.
#[derive(Default)]
pub(crate) struct Conversion {
    pending: Mutex<Option<Unconverted>>,
    failed_bridges: AtomicU32,
}

struct Unconverted {
    /// The rows as they are stored.
    stored: Option<State>,
    journal: JournalBounds,
}

impl Conversion {
    /// Looks at the stores, and saves a snapshot if they need a conversion. Blocks.
    pub(crate) fn find(log: &Log, store: &StateStore, dir: &Path, is_on_trial: bool) -> Result<Self, Error> {
        let meta = store.meta()?.map(|bytes| snapshot::decode_meta(&bytes)).transpose().map_err(Error::State)?;
        let cluster = store.row(selvedge_domain::state::Table::Cluster as u8, &[])?;
        let is_old = match cluster {
            Some(row) => State::needs_conversion_with(&row),
            // A broker that never wrote its state has only a log.
            None => begins_with_commands(log, meta.and_then(|meta| meta.last_applied)).map_err(Error::State)?,
        };
        if !is_old {
            store.drop_stored_tail()?;
            return Ok(Self::default());
        }
        if is_on_trial {
            return Err(Fatal::Unconverted(NOT_BY_UPDATE.to_owned()).into());
        }
        let path = dir.join(SNAPSHOT_BEFORE);
        // The earlier release may have run again since one was saved.
        if path.exists() {
            std::fs::remove_file(&path).map_err(Error::State)?;
        }
        snapshot::save(store, &path).map_err(Error::State)?;
        tracing::info!(saved = %path.display(), "an earlier release wrote this data; converting it once a majority is present");
        let journal = JournalBounds { last: store.stored_journal_end()?, ..store.journal_bounds()? };
        Ok(Self { pending: Mutex::new(Some(Unconverted { stored: None, journal })), ..Self::default() })
    }

    /// The range of the stored events, while this broker is unconverted.
    pub(crate) fn journal(&self) -> Option<JournalBounds> {
        self.pending.lock().as_ref().map(|unconverted| unconverted.journal)
    }

    /// The cluster version of the stored rows, while this broker is unconverted.
    pub(crate) fn stored_version(&self) -> Option<u32> {
        self.pending.lock().as_ref()?.stored.as_ref().map(State::version)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.journal().is_some()
    }

    /// Takes note of a state that was read from the store, and returns the one to publish.
    pub(crate) fn loaded(&self, state: State) -> State {
        let mut pending = self.pending.lock();
        match &mut *pending {
            Some(Unconverted { stored: stored @ None, .. }) => stored.insert(state).migrated(),
            _ => {
                *pending = None;
                state
            }
        }
    }

    fn stored(&self) -> Option<State> {
        self.pending.lock().as_ref()?.stored.clone()
    }
}

fn begins_with_commands(log: &Log, applied: Option<wire::LogId>) -> io::Result<bool> {
    let from = applied.map_or(0, |id| id.index + 1);
    for record in log.read_limited(from..u64::MAX, 1 << 20).map_err(io::Error::other)? {
        if let Some((_, content)) =
            machine::read_entry(&mut StoredMembership::default(), convert::record_back(record)?)?
        {
            return Ok(matches!(content, Content::Commands(_)));
        }
    }
    Ok(false)
}

/// Takes part in choosing the broker that converts, and converts if this one is chosen.
pub(crate) async fn run(core: Arc<Core>) {
    let mut intervals = 0;
    core.stop.run_until_cancelled(core.published.checked()).await;
    while core.conversion.is_pending() && core.pause(INTERVAL).await.is_ok() {
        let waits_for = match choice::step(&core).await {
            Ok(choice::Step::Wait(why)) => why,
            Ok(choice::Step::Convert { term }) => match convert(&core, term).await {
                Ok(()) => break,
                Err(why) => return core.fail(failed(&why)),
            },
            Err(error) => return core.fail(core.why_raft_stopped(&error)),
        };
        intervals += 1;
        if intervals % INTERVALS_PER_WARNING == 0 {
            tracing::warn!(code = CODE, "this broker's data is not converted yet: {waits_for}");
        }
    }
    core.stop.cancelled().await;
}

fn failed(why: &io::Error) -> Fatal {
    Fatal::Unconverted(format!(
        "the data of the earlier release cannot be converted, and is unchanged: {why}. Start that release on all \
         brokers and stop it again, or run `selvedge cluster recover`"
    ))
}

/// `term` is later than every term of the earlier release.
async fn convert(core: &Arc<Core>, term: u64) -> io::Result<()> {
    // No broker has this node ID. Raft would take this broker's own for a leadership that it has not won.
    let leader_id = LeaderId { term, node_id: 0 };
    let converting = core.clone();
    let snapshot = core.blocking.run(move || converted(&converting, leader_id)).await?;
    let installed = core.raft.install_full_snapshot(Vote { leader_id, committed: true }, snapshot).await;
    installed.map_err(io::Error::other)?;
    tracing::info!(position = %core.published.state().position(), "converted the data of the earlier release");
    Ok(())
}

fn converted(core: &Core, leader_id: LeaderId) -> io::Result<Snapshot> {
    let stored = core.conversion.stored().ok_or_else(|| convert::invalid("another broker has converted it"))?;
    let meta = snapshot::decode_meta(&core.store.meta().map_err(io::Error::other)?.unwrap_or_default())?;
    let mut membership = convert::stored_membership_back(meta.membership.as_ref())?;
    let mut tail = Tail::begin(stored, core.store.stored_tail().map_err(io::Error::other)?);
    let mut index = meta.last_applied.map_or(0, |id| id.index + 1);
    for record in core.log.log().read(index..u64::MAX).map_err(io::Error::other)? {
        index = record.id.index + 1;
        if let Some((time_ms, content)) = machine::read_entry(&mut membership, convert::record_back(record)?)? {
            for command in tail::commands(content)? {
                if let Some(why) = tail::replay(&mut tail, time_ms, &command).map_err(io::Error::other)? {
                    let (kind, why) = (command.body.kind(), why.message);
                    tracing::warn!(code = CODE, kind, time_ms, why, "refused one of the last changes before the stop");
                }
            }
        }
    }
    let (state, changes) = tail.end(core.node).map_err(io::Error::other)?;

    let last_log_id = LogId { leader_id, index };
    let meta = wire::StateMeta {
        last_applied: Some(convert::log_id(&last_log_id)),
        membership: Some(convert::stored_membership(&membership)),
        domain: state.meta().encode_to_vec(),
    };
    let batch = ApplyBatch {
        rows: changes.rows,
        journal: changes.journal,
        journal_marks: changes.journal_marks,
        history: changes.history,
        meta: meta.encode_to_vec(),
    };
    Ok(Snapshot {
        meta: SnapshotMeta { last_log_id: Some(last_log_id), last_membership: membership },
        snapshot: SnapshotData::Converted(Arc::new(batch)),
    })
}
