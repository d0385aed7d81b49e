//! Background tasks: writing the state, snapshots and purging the log, recovery from a lost log end, gauges.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use selvedge_domain::command::{Expire, Forget, RemoveEnded};
use selvedge_domain::end_date::Schedule;
use selvedge_domain::{Asker, Body};

use crate::blocking::Abandoned;
use crate::core::Core;
use crate::health::status::Gauges;
use crate::health::trouble::Followers;
use crate::metrics::LOG_SINCE_SNAPSHOT_BYTES;
use crate::peers::dial::CONNECT_TIMEOUT;

const INTERVAL: Duration = Duration::from_millis(250);

/// Updates the gauges and what is known about the links, and stops this broker if Raft has stopped.
pub(crate) async fn watch(core: Arc<Core>) {
    let mut gauges = Gauges::new(&core);
    let mut followers = Followers::default();
    while core.pause(INTERVAL).await.is_ok() {
        let metrics = core.metrics();
        gauges.set(&core);
        crate::peers::reach::check_majority(&core);
        followers.check(&core);
        if let Err(fatal) = metrics.running_state {
            core.fail(core.why_raft_stopped(&fatal));
            return;
        }
    }
}

/// Interval between writes of the state: a row that changes often is written once. A running broker's directory lags
/// behind accordingly.
pub(crate) const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// If more rows than this are pending, many of them keep changing: writing them is put off, for up to this many
/// intervals.
const BUSY_ROWS: usize = 1_000;
const BUSY_INTERVALS: usize = 5;

/// Writes the state as it changes.
pub(crate) async fn write_state(core: Arc<Core>) {
    let mut applied = core.published.applied();
    // Includes what was reapplied at startup.
    applied.mark_changed();
    let mut waited = 0;
    while let Some(Ok(())) = core.stop.run_until_cancelled(applied.changed()).await {
        let (store, may_wait) = (core.store.clone(), waited + 1 < BUSY_INTERVALS);
        let write = move || {
            let waits = may_wait && store.waiting_rows() > BUSY_ROWS;
            // The events already written are synced every time; all of them at once would hold up the log.
            if waits { store.sync_written() } else { store.flush() }.map(|()| waits).map_err(std::io::Error::other)
        };
        match core.blocking.run(write).await {
            Ok(true) => {
                waited += 1;
                applied.mark_changed();
            }
            Ok(false) => waited = 0,
            Err(error) => {
                core.fail(core.why_raft_stopped(&error));
                return;
            }
        }
        if core.pause(WRITE_INTERVAL).await.is_err() {
            return;
        }
    }
}

/// A broker that may lack the end of its log counts again once a leader has brought it past that end, or once it leads
/// itself, which proves that it had the longest log of all voters.
pub(crate) async fn become_whole(core: Arc<Core>) {
    if core.acquaintances.is_copy() {
        let code = "SE0121";
        tracing::warn!(
            code,
            "the data directory is a copy: until it has caught up, this broker votes only when all voters are present"
        );
    }
    while core.acquaintances.may_lack() && core.pause(INTERVAL).await.is_ok() {
        let metrics = core.metrics();
        let leads = metrics.current_leader == Some(core.node);
        let whole = metrics.local_committed.is_some_and(|committed| {
            leads && committed.leader_id.term == metrics.current_term || core.acquaintances.makes_whole(&committed)
        });
        // A lone voter acknowledged the lost end to no other broker.
        let alone = core.voters() == [core.node];
        if let Some(suspect) = core.log.log().suspect().filter(|_| whole || alone) {
            tracing::info!(suspect, "the lost end of the log is recovered, or this broker is the only voter");
            core.log.log().clear_suspect(Box::new(|_| ()));
        }
        if whole && core.acquaintances.is_copy() {
            match mark_original(&core).await {
                Ok(()) => {
                    core.acquaintances.set_original();
                    tracing::info!("the data directory has caught up: it now counts as the original");
                }
                Err(error) => {
                    tracing::warn!(%error, "the data directory still counts as a copy");
                    // The disk is probably full.
                    let _ = core.pause(Duration::from_secs(10)).await;
                }
            }
        }
    }
}

/// Marks the data directory, so that copies of it are recognised as such.
pub(crate) async fn mark_original(core: &Core) -> std::io::Result<()> {
    let dir = core.dir.clone();
    core.blocking.run(move || dir.mark_original().map_err(std::io::Error::other)).await
}

/// Interval between checks for expired rows, cluster time in milliseconds.
const FORGET_INTERVAL_MS: u64 = 3_600_000;
/// Rows removed by one command.
const FORGET_ROWS: usize = 1_000;

/// While this broker leads, proposes to remove rows that nobody can ask for any longer.
pub(crate) async fn forget(core: Arc<Core>) -> Result<(), Abandoned> {
    let mut looked_ms = core.retention_ms();
    while core.next_round(Duration::from_secs(1)).await {
        let now_ms = core.retention_ms();
        if !core.leads() || now_ms.abs_diff(looked_ms) < FORGET_INTERVAL_MS {
            continue;
        }
        looked_ms = now_ms;
        let state = core.published.state();
        let over = core.blocking.call(move || state.over(now_ms)).await?;
        for rows in over.chunks(FORGET_ROWS) {
            if let Err(error) = core.propose(Asker::BROKER, Body::Forget(Forget { rows: rows.to_vec() }), None).await {
                tracing::warn!(%error, "expired rows were not removed");
                break;
            }
        }
    }
    Ok(())
}

/// Interval between checks for ephemeral identities that have ended.
const ENDED_INTERVAL: Duration = Duration::from_secs(10);
/// How many of those checks a leader leaves connectors to come back in: all brokers may have been down.
const RETURN_CHECKS: u32 = 12;

/// While this broker leads, proposes to remove ephemeral identities that have ended.
pub(crate) async fn remove_ended(core: Arc<Core>) -> Result<(), Abandoned> {
    let mut checks = 0;
    while core.next_round(ENDED_INTERVAL).await {
        checks = if core.lease.open() { checks + 1 } else { 0 };
        if checks == 0 {
            continue;
        }
        let (state, now_ms) = (core.published.state(), core.published.now_ms());
        let retention_ms = core.retention_ms();
        let find = move || {
            let abandoned = if checks > RETURN_CHECKS { state.abandoned_connectors(retention_ms) } else { Vec::new() };
            [state.ended_identities(now_ms), abandoned].concat()
        };
        let ended = core.blocking.call(find).await?;
        for ids in ended.chunks(FORGET_ROWS) {
            let body = Body::RemoveEnded(RemoveEnded { ids: ids.to_vec() });
            if let Err(error) = core.propose(Asker::BROKER, body, None).await {
                tracing::warn!(%error, "expired ephemeral identities were not removed");
                break;
            }
        }
    }
    Ok(())
}

/// While this broker leads, proposes to apply the end dates that have passed: one command, and so one record, for each.
pub(crate) async fn expire(core: Arc<Core>) -> Result<(), Abandoned> {
    let mut schedule = Schedule::default();
    while core.next_round(Duration::from_secs(1)).await {
        let mut taken = std::mem::take(&mut schedule);
        let (state, now_ms) = (core.published.state(), core.published.now_ms());
        let (due, kept) = core.blocking.call(move || (taken.due(&state, now_ms), taken)).await?;
        schedule = kept;
        for id in due {
            if let Err(error) = core.propose(Asker::BROKER, Body::Expire(Expire { id }), None).await {
                tracing::warn!(%error, "an expiry is enforced but not recorded yet; retrying");
                let _ = core.pause(ENDED_INTERVAL).await;
                break;
            }
        }
    }
    Ok(())
}

/// Interval between searches for brokers that have moved.
const FIND_INTERVAL: Duration = Duration::from_secs(2);

/// While this broker has no lease, looks for brokers that have moved: after a restart of all at new addresses, none
/// knows where the others are.
pub(crate) async fn find_moved(core: Arc<Core>, look_at: Vec<String>) {
    if look_at.is_empty() {
        return;
    }
    while core.pause(FIND_INTERVAL).await.is_ok() {
        if core.lease.open() {
            continue;
        }
        let core = &core;
        let searches = look_at.iter().map(|place| async move {
            let addresses = tokio::net::lookup_host(place).await.inspect_err(|error| {
                tracing::warn!(place, %error, "cannot look up a seed address");
            });
            let each = addresses.into_iter().flatten().map(|address| async move {
                let found = tokio::time::timeout(CONNECT_TIMEOUT, core.dialer.find(&address.to_string())).await;
                tracing::debug!(%address, ?found, "looked for a broker");
            });
            futures::future::join_all(each).await;
        });
        futures::future::join_all(searches).await;
    }
}

/// Entries after which a snapshot is made, however small they are: each one's position is kept in memory.
const SNAPSHOT_ENTRIES: u64 = 500_000;

/// All logs grow alike, so brokers take turns making snapshots, by cluster time, and only one at a time is busy.
const SNAPSHOT_TURN_MS: u64 = 3_000;

/// Makes snapshots as the log grows, and purges the entries before them.
pub(crate) async fn keep_log_short(core: Arc<Core>) {
    let log = core.log.log();
    // Snapshots do not survive a restart: what the log holds beyond `keep_bytes` counts towards the next one.
    let mut snapshot_at_bytes = log.written_bytes().min(core.limits.keep_bytes);
    let mut snapshot_at_index = log.bounds().last_purged.map_or(0, |purged| purged.index);
    while core.next_round(Duration::from_secs(1)).await {
        let written = log.written_bytes();
        ::metrics::gauge!(LOG_SINCE_SNAPSHOT_BYTES).set((written - snapshot_at_bytes) as f64);
        let last = log.bounds().last.map_or(0, |last| last.index);
        let (bytes, entries) = (written - snapshot_at_bytes, last.saturating_sub(snapshot_at_index));
        let is_due = |times| bytes >= times * core.limits.snapshot_bytes || entries >= times * SNAPSHOT_ENTRIES;
        // A broker that missed its turn does not wait forever.
        if !(is_due(2) || is_due(1) && has_turn(core.node, core.members(), core.published.now_ms())) {
            continue;
        }
        (snapshot_at_bytes, snapshot_at_index) = (written, last);
        // Read first: the snapshot may lack whatever is applied once it has been requested.
        let next = *core.published.applied().borrow();
        if core.raft.trigger().snapshot().await.is_err() {
            return;
        }
        let mut snapshots = core.raft.metrics();
        let made = async {
            while snapshots.borrow_watched().snapshot.as_ref().is_none_or(|id| id.index + 1 < next) {
                if snapshots.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = core.stop.cancelled() => return,
            _ = tokio::time::timeout(Duration::from_secs(60), made) => {}
        }
        purge(&core).await;
    }
}

fn has_turn(node: u64, mut members: Vec<u64>, now_ms: u64) -> bool {
    members.sort_unstable();
    let place = members.iter().position(|member| *member == node).unwrap_or(0);
    now_ms / SNAPSHOT_TURN_MS % members.len().max(1) as u64 == place as u64
}

/// Purges entries that are in both the snapshot and the durable state, except those that followers may still need.
async fn purge(core: &Core) {
    let durable = (*core.published.applied().borrow()).saturating_sub(1);
    let store = core.store.clone();
    if let Err(error) = core.blocking.run(move || store.sync().map_err(std::io::Error::other)).await {
        tracing::warn!(%error, "cannot sync the state; the log is not purged");
        return;
    }
    let Some(snapshot) = core.metrics().snapshot.map(|id| id.index) else { return };
    let behind = core.log.log().index_behind(core.limits.keep_bytes);
    if let Some(upto) = cut_upto(snapshot, durable, behind, core.limits.keep_entries) {
        tracing::info!(upto, "purging the log");
        if let Err(error) = core.raft.trigger().purge_log(upto).await {
            tracing::warn!(%error, "cannot purge the log");
        }
    }
}

/// Returns the index up to which the log may be purged: never beyond the snapshot or the durable state, and leaving
/// either enough entries or enough bytes (those after `behind`).
fn cut_upto(snapshot: u64, durable: u64, behind: Option<u64>, keep_entries: u64) -> Option<u64> {
    let bound = snapshot.min(durable);
    bound.checked_sub(keep_entries).max(behind.map(|behind| behind.min(bound)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_broker_at_a_time_makes_a_snapshot() {
        for turn in 0..30 {
            let now_ms = turn * SNAPSHOT_TURN_MS + 17;
            let have = [7, 2, 5].into_iter().filter(|node| has_turn(*node, vec![7, 2, 5], now_ms));
            assert_eq!(have.collect::<Vec<_>>(), [[2, 5, 7][turn as usize % 3]]);
        }
        assert!(has_turn(9, Vec::new(), 17), "not a member yet");
    }

    #[test]
    fn purging_stops_at_snapshot_and_durable_state_and_keeps_entries_or_bytes() {
        assert_eq!(cut_upto(500, 400, None, 100), Some(300), "entries missing from the durable state are needed again");
        assert_eq!(cut_upto(400, 500, None, 100), Some(300), "others need entries that are in no snapshot");
        assert_eq!(cut_upto(50, 50, None, 100), None, "too few to purge");
        assert_eq!(cut_upto(50, 50, Some(20), 100), Some(20), "large entries are purged sooner");
        assert_eq!(cut_upto(500, 500, Some(20), 100), Some(400), "small ones by their number");
        assert_eq!(cut_upto(500, 400, Some(450), 1_000), Some(400), "never beyond what is safe");
    }
}
