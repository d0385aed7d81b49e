//! The watchdog: reacts to a disk that is slow, stalled or nearly full, and to enforcement that hangs.
//!
//! A leader in that condition still sends heartbeats, so no other broker would be elected. The watchdog hands
//! leadership to a broker that can write better, and stops the broker only if a stall lasts.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::core::Core;
use crate::error::Fatal;
use crate::health::disks::{self, STALL_MS};
use crate::membership;
use crate::metrics::{DISK_USED_PERCENT, DISK_WAITING_SECONDS};

const INTERVAL: Duration = Duration::from_millis(250);
/// If two checks are further apart than this, the process was paused: by a signal, or with its machine.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between a leader's attempts to transfer leadership.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(3);
/// A broker stops once applying has waited for enforcement for this long.
const ENFORCEMENT_FATAL_MS: u64 = 5_000;

/// Since when this process has run without a pause: a disk is not to blame for time in which nothing was checked.
struct Awake {
    since: Instant,
    looked: Instant,
}

impl Awake {
    fn at(now: Instant) -> Self {
        Self { since: now, looked: now }
    }

    /// Records a check, and returns the milliseconds since the last pause.
    fn look(&mut self, now: Instant) -> u64 {
        if now - self.looked > PAUSE_MIN {
            self.since = now;
        }
        self.looked = now;
        u64::try_from((now - self.since).as_millis()).unwrap_or(u64::MAX)
    }
}

/// Watches for writes that do not complete.
pub(crate) async fn watch_writes(core: Arc<Core>) {
    let mut handed_over = None::<Instant>;
    let mut awake = Awake::at(Instant::now());
    while core.pause(INTERVAL).await.is_ok() {
        let awake_ms = awake.look(Instant::now());
        let log = ("log", core.log.log().oldest_unsynced_ms());
        let state = ("state", core.store.oldest_write_ms());
        let (what, waiting_ms) = if log.1 >= state.1 { log } else { state };
        let waiting_ms = waiting_ms.min(awake_ms);
        ::metrics::gauge!(DISK_WAITING_SECONDS).set(waiting_ms as f64 / 1_000.0);
        // Hung enforcement blocks applying as a hung disk does, and then writes are not answered.
        let judging_ms = core.published.waits_to_enforce_ms().min(awake_ms);
        if judging_ms >= ENFORCEMENT_FATAL_MS && judging_ms > waiting_ms {
            return core.fail(Fatal::Enforcing { index: *core.published.applied().borrow() });
        }
        if waiting_ms >= core.disks.stall_limit_ms.load(Ordering::Relaxed) {
            return core.fail(Fatal::DiskStalled { what, waiting_ms });
        }
        let is_stalled = waiting_ms.max(judging_ms) >= STALL_MS;
        if !core.stalled.swap(is_stalled, Ordering::Relaxed) && is_stalled && judging_ms > waiting_ms {
            tracing::warn!(code = "SE0103", waiting_ms = judging_ms, "re-evaluating sessions is slow");
        }
        disks::check(&core, waiting_ms, awake_ms);
        if core.leads()
            && handed_over.is_none_or(|at| at.elapsed() >= HAND_OVER_INTERVAL)
            && let Some(to) = core.better_leader()
        {
            handed_over = Some(Instant::now());
            // Raft itself may be waiting for the disk; it then sends no heartbeats either.
            match tokio::time::timeout(INTERVAL, membership::transfer(&core, Some(to))).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "cannot transfer leadership"),
                Err(_) => tracing::warn!("cannot transfer leadership: Raft does not respond"),
            }
        }
    }
}

/// Watches how full the disks are.
pub(crate) async fn watch_room(core: Arc<Core>) {
    let Some(room) = core.room.clone() else { return };
    let mut full = false;
    loop {
        let measured = room.clone();
        match core.blocking.run(move || measured.fullest().map_err(std::io::Error::other)).await {
            Ok(usage) => {
                ::metrics::gauge!(DISK_USED_PERCENT).set(usage.percent as f64);
                if usage.is_full() && !full {
                    let path = usage.path.display();
                    tracing::warn!(code = "SE0110", %path, percent = usage.percent, "a disk is nearly full; writes are refused");
                } else if !usage.is_full() && full {
                    tracing::info!(percent = usage.percent, "there is enough disk space again");
                }
                full = usage.is_full();
                core.no_room.store(full, Ordering::Relaxed);
            }
            Err(error) => tracing::warn!(%error, "cannot measure disk usage"),
        }
        if core.pause(MEASURE_INTERVAL).await.is_err() {
            return;
        }
    }
}

impl Core {
    /// Classifies why Raft stopped, for the operator.
    pub(crate) fn why_raft_stopped(&self, error: &impl std::fmt::Display) -> Fatal {
        match &self.room {
            Some(room) if room.ran_out() => Fatal::NoSpace(error.to_string()),
            Some(room) if room.is_read_only() => Fatal::ReadOnly(error.to_string()),
            _ => Fatal::Raft(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_its_full_time_again_after_this_process_was_paused() {
        let begun = Instant::now();
        let mut awake = Awake::at(begun);
        let looks =
            [250, 500, 1_400, 60_000, 60_250, 60_500].map(|at_ms| awake.look(begun + Duration::from_millis(at_ms)));
        assert_eq!(looks, [250, 500, 1_400, 0, 250, 500]);
    }
}
