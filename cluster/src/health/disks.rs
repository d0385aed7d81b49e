//! Whether this broker's disks are slow, and which other brokers' are better.
//!
//! **Invariant:** leadership and users move only to a broker that has completed a sync since the trouble began. When
//! shared storage stalls, moving would lose what still works: leases and open sessions need no disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_storage::sync_times::{SyncSummary, SyncTimes};
use tokio::sync::watch;

use crate::core::Core;
use crate::membership;
use crate::metrics::DISK_SLOW;
use crate::peers::reports::Reported;

/// A disk has stalled once a write has been pending for this long.
pub(crate) const STALL_MS: u64 = 2_000;
/// By default, a broker stops once a write to its log or state has been pending for this long.
pub const DISK_STALL_LIMIT_DEFAULT: Duration = Duration::from_secs(60);
/// A disk counts as slow for this long afterwards, so that users do not move back and forth.
const HOLD_MS: u64 = 5_000;
/// A sync elsewhere counts if it began at most this long before the disk here was found slow: by then it had been for longer.
const PROOF_LEAD_MS: u64 = STALL_MS / 2;

/// The writers whose syncs are timed, and what they show.
pub(crate) struct Disks {
    writers: Mutex<Vec<(Arc<SyncTimes>, PathBuf)>>,
    slow: Mutex<Option<SlowDisk>>,
    pub(crate) stall_limit_ms: AtomicU64,
    /// Changes when the other brokers should hear about the disks at once.
    pub(crate) news: watch::Sender<()>,
}

/// A period in which a disk is slow or stalled. **Units**: milliseconds, on the boot clock.
#[derive(Clone, Copy)]
pub(crate) struct SlowDisk {
    since_ms: u64,
    seen_ms: u64,
    pub(crate) sync_ms: u64,
}

/// How well a broker can write; worse is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Good,
    Slow,
    Unusable,
}

impl Condition {
    fn of(sync_ms: Option<u64>, refuses_writes: bool) -> Self {
        match sync_ms {
            _ if refuses_writes => Self::Unusable,
            Some(STALL_MS..) => Self::Unusable,
            Some(_) => Self::Slow,
            None => Self::Good,
        }
    }
}

impl Disks {
    pub(crate) fn new(log: Arc<SyncTimes>, log_dir: PathBuf) -> Self {
        Self {
            writers: Mutex::new(vec![(log, log_dir)]),
            slow: Mutex::default(),
            stall_limit_ms: AtomicU64::new(DISK_STALL_LIMIT_DEFAULT.as_millis() as u64),
            news: watch::Sender::default(),
        }
    }

    pub(crate) fn watch(&self, times: Arc<SyncTimes>, dir: PathBuf) {
        self.writers.lock().push((times, dir));
    }

    pub(crate) fn slow(&self) -> Option<SlowDisk> {
        *self.slow.lock()
    }

    /// Time since the last completed sync began.
    pub(crate) fn synced_ms_ago(&self) -> u64 {
        let began = self.writers.lock().iter().filter_map(|(times, _)| times.summary().last_began).max();
        began.map_or(u64::MAX, |began| began.elapsed().as_millis() as u64)
    }

    fn update(&self, sync_ms: Option<u64>, now_ms: u64) {
        let mut slow = self.slow.lock();
        let before = *slow;
        *slow = match sync_ms {
            Some(sync_ms) => {
                Some(SlowDisk { since_ms: before.map_or(now_ms, |it| it.since_ms), seen_ms: now_ms, sync_ms })
            }
            None => before.filter(|it| now_ms < it.seen_ms + HOLD_MS),
        };
        ::metrics::gauge!(DISK_SLOW).set(f64::from(u8::from(slow.is_some())));
        match (before, *slow) {
            (None, Some(slow)) => tracing::warn!(code = "SE0112", sync_ms = slow.sync_ms, "a disk is slow"),
            (Some(_), None) => tracing::info!("the disks are fast again"),
            _ => return,
        }
        self.news.send_replace(());
    }
}

/// Judges the disks, and probes those in doubt. `waiting_ms` is the age of the oldest write to the log or the state;
/// only the last `awake_ms` count.
pub(crate) fn check(core: &Arc<Core>, waiting_ms: u64, awake_ms: u64) {
    let is_slow_elsewhere = |node: u64| core.reported_by(node, Reported::sync_ms).flatten().is_some();
    let needs_proof = core.members().into_iter().any(is_slow_elsewhere);
    let mut sync_ms = (waiting_ms >= STALL_MS).then_some(waiting_ms);
    let writers = core.disks.writers.lock().clone();
    for (times, dir) in writers {
        let SyncSummary { pending, slow, is_suspect, .. } = times.summary();
        let pending_ms = (pending.as_millis() as u64).min(awake_ms);
        sync_ms =
            sync_ms.max(slow.map(|time| time.as_millis() as u64)).max((pending_ms >= STALL_MS).then_some(pending_ms));
        if pending.is_zero() && (is_suspect || needs_proof) {
            core.tasks.spawn(probe(core.clone(), times, dir));
        }
    }
    core.disks.update(sync_ms, core.clock.boottime_ms());
}

async fn probe(core: Arc<Core>, times: Arc<SyncTimes>, dir: PathBuf) {
    let probed = core.blocking.call(move || times.probe(&dir));
    if core.stop.run_until_cancelled(probed).await.is_some() {
        core.disks.news.send_replace(());
    }
}

impl Core {
    /// Returns true if this broker's disk is slow, and another broker's is known to be faster.
    pub(crate) fn has_faster_disk(&self, node: u64) -> bool {
        let Some(slow) = self.disks.slow() else { return false };
        self.condition_of(node).is_some_and(|theirs| theirs < Condition::of(Some(slow.sync_ms), false))
    }

    /// The voter that should lead instead of this broker, because it can write better.
    pub(crate) fn better_leader(&self) -> Option<u64> {
        let refuses_writes = self.no_room.load(Ordering::Relaxed) || self.stalled.load(Ordering::Relaxed);
        let sync_ms = self.disks.slow().map(|slow| slow.sync_ms);
        let own = Condition::of(sync_ms, refuses_writes);
        if own == Condition::Good {
            return None;
        }
        let voters = self.voters();
        let writing = Vec::from_iter(voters.iter().filter_map(|node| Some((*node, self.condition_of(*node)?))));
        // Each vote is a write.
        let votes = writing.len() + usize::from(sync_ms.is_none_or(|ms| ms < STALL_MS));
        let best = writing
            .iter()
            .map(|(_, condition)| *condition)
            .min()
            .filter(|best| *best < own && 2 * votes > voters.len())?;
        // A draining broker would hand leadership back.
        let state = self.published.state();
        let stays = |node: &u64| state.broker(*node).is_none_or(|broker| !broker.draining && !broker.removed);
        let candidates = writing.iter().filter(|(_, condition)| *condition == best).map(|(node, _)| *node);
        membership::most_of_the_log(self, &Vec::from_iter(candidates.filter(stays)))
    }

    /// The condition of another broker; `None` if it has not shown that it can write since this one's disk became slow.
    fn condition_of(&self, node: u64) -> Option<Condition> {
        let since_ms = self.disks.slow().map_or(0, |slow| slow.since_ms.saturating_sub(PROOF_LEAD_MS));
        let judge = |it: &Reported| {
            let has_synced = it.heard_ms.saturating_sub(it.synced_ms_ago) >= since_ms;
            has_synced.then(|| Condition::of(it.sync_ms(), it.no_room))
        };
        self.reported_by(node, judge).flatten()
    }
}
