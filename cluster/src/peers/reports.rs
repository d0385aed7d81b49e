//! The reports that every broker sends to every other one: what it enforces, its hashes, and its condition.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_domain::Id;
use selvedge_proto::peer as wire;
use tokio::time::Instant;
use tonic::Request;

use crate::core::Core;
use crate::error::Fatal;
use crate::health::trouble::{self, Cause};
use crate::metrics::STATE_DIFFERS_TOTAL;
use crate::peers::dial::Purpose;
use crate::published::HashesAt;
use crate::raft::convert;
use crate::writes::version::Build;

/// Shortest interval between reports to one broker; the first after a pause is sent at once.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The interval during a bulk load, which would otherwise keep every pair of brokers reporting at the highest rate.
const REPORT_INTERVAL_BULK: Duration = Duration::from_millis(250);
/// More events than this within the shortest interval are a bulk load.
const BULK_EVENTS: u64 = 50;
/// Longest interval, so that a lost report does no harm.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How soon a new member receives reports.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs one task for each other member, which reports to it what this broker enforces.
pub(crate) async fn report(core: Arc<Core>) {
    let mut told = HashSet::new();
    let mut tasks: BTreeMap<u64, tokio_util::sync::CancellationToken> = BTreeMap::new();
    loop {
        let members = core.members();
        tasks.retain(|node, task| {
            let stays = members.contains(node);
            if !stays {
                task.cancel();
                told.remove(node);
            }
            stays
        });
        for node in members.into_iter().filter(|node| *node != core.node) {
            if told.insert(node) {
                let stop = core.stop.child_token();
                core.tasks.spawn(report_to(core.clone(), node, stop.clone()));
                tasks.insert(node, stop);
            }
        }
        if core.pause(MEMBERS_INTERVAL).await.is_err() {
            return;
        }
    }
}

async fn report_to(core: Arc<Core>, node: u64, stop: tokio_util::sync::CancellationToken) {
    let mut confirmed = core.confirmed.subscribe();
    let mut disks = core.disks.news.subscribe();
    loop {
        let position = *confirmed.borrow_and_update();
        let mut client = core.peer_client(node, Purpose::Control);
        let (hashes, own) = (core.published.last_hashes(), Build::own());
        let mut request = Request::new(wire::ReportRequest {
            enforced_index: *core.enforced.borrow(),
            enforced: Some(convert::position(position)),
            applied_index: hashes.as_ref().map_or(0, |hashes| hashes.index),
            state_hash: hashes.as_ref().map(|hashes| hashes.state.to_vec()).unwrap_or_default(),
            journal_hash: hashes.map(|hashes| hashes.journal).unwrap_or_default(),
            no_room: core.no_room.load(Ordering::Relaxed),
            version: own.version,
            build: own.name,
            troubles: trouble::own(&core).into_iter().map(|cause| wire::Trouble { cause: Some(cause) }).collect(),
            synced_ms_ago: core.disks.synced_ms_ago(),
            no_lease: !core.lease.open(),
        });
        request.set_timeout(REPORT_TIMEOUT);
        tokio::select! {
            () = stop.cancelled() => return,
            sent = client.report(request) => match sent {
                Ok(reply) => core.dialer.links().to(node).note_delivered(reply.into_inner().received_bytes),
                Err(status) => tracing::debug!(node, %status, "report not delivered"),
            },
        }
        let seq = confirmed.borrow().seq;
        tokio::time::sleep(REPORT_INTERVAL_MIN).await;
        if confirmed.borrow().seq > seq + BULK_EVENTS {
            stop.run_until_cancelled(tokio::time::sleep(REPORT_INTERVAL_BULK - REPORT_INTERVAL_MIN)).await;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            _ = confirmed.changed() => {}
            _ = disks.changed() => {}
            () = tokio::time::sleep(REPORT_INTERVAL_MAX) => {}
        }
    }
}

/// Hashes kept from one broker's reports.
const REPORTED_HASHES_MAX: usize = 64;

/// What the other brokers have reported.
#[derive(Default)]
pub(crate) struct Reports {
    nodes: BTreeMap<u64, Reported>,
}

#[derive(Default)]
pub(crate) struct Reported {
    enforced: Id,
    hashes: VecDeque<HashesAt>,
    /// The last comparable hashes differed from ours.
    differs: bool,
    pub(crate) no_room: bool,
    pub(crate) no_lease: bool,
    pub(crate) build: Build,
    pub(crate) troubles: Vec<Cause>,
    pub(crate) synced_ms_ago: u64,
    /// When the last report arrived, boot clock in milliseconds.
    pub(crate) heard_ms: u64,
}

impl Reported {
    /// The duration of a sync, if its disk is slow.
    pub(crate) fn sync_ms(&self) -> Option<u64> {
        self.troubles.iter().find_map(|cause| if let Cause::SlowDiskMs(ms) = cause { Some(*ms) } else { None })
    }
}

impl Core {
    /// Reads another broker's last report, if it is recent.
    pub(crate) fn reported_by<T>(&self, node: u64, read: impl FnOnce(&Reported) -> T) -> Option<T> {
        let now_ms = self.clock.boottime_ms();
        self.reports.lock().nodes.get(&node).filter(|reported| now_ms < reported.heard_ms + HEARD_MS_MAX).map(read)
    }
}

/// Older reports say nothing about a broker's condition.
const HEARD_MS_MAX: u64 = 5_000;

impl Reports {
    /// Records a report; returns true if its hashes differ from ours for the first time in a row.
    pub(crate) fn take(
        &mut self,
        node: u64,
        report: wire::ReportRequest,
        now_ms: u64,
        ours: impl Fn(u64) -> Option<HashesAt>,
    ) -> bool {
        let reported = self.nodes.entry(node).or_default();
        reported.build = Build { version: report.version, name: report.build };
        reported.heard_ms = now_ms;
        reported.no_room = report.no_room;
        reported.no_lease = report.no_lease;
        reported.synced_ms_ago = report.synced_ms_ago;
        reported.troubles = report.troubles.iter().filter_map(|it| it.cause).take(trouble::REPORTED_MAX).collect();
        reported.enforced = reported.enforced.max(convert::position_back(report.enforced));
        if let Ok(state) = report.state_hash.try_into()
            && reported.hashes.back().is_none_or(|last| last.index != report.applied_index)
        {
            if reported.hashes.len() == REPORTED_HASHES_MAX {
                reported.hashes.pop_front();
            }
            let theirs = HashesAt { index: report.applied_index, state, journal: report.journal_hash };
            let differs = ours(theirs.index).map_or(reported.differs, |ours| ours != theirs);
            reported.hashes.push_back(theirs);
            let before = std::mem::replace(&mut reported.differs, differs);
            return differs && !before;
        }
        false
    }

    pub(crate) fn enforced(&self, node: u64) -> Option<Id> {
        self.nodes.get(&node).map(|reported| reported.enforced)
    }

    /// Returns true if a majority of `voters` has our journal as of `at`. The hash is chained, so a later match counts.
    fn confirms(&self, own: u64, voters: &[u64], at: &HashesAt, ours: impl Fn(u64) -> Option<HashesAt>) -> bool {
        let is_same = |theirs: &HashesAt| {
            theirs.journal == at.journal
                || (theirs.index > at.index && ours(theirs.index).is_some_and(|ours| ours.journal == theirs.journal))
        };
        let agrees =
            |voter: u64| voter == own || self.nodes.get(&voter).is_some_and(|it| it.hashes.iter().any(is_same));
        voters.iter().filter(|voter| agrees(**voter)).count() > voters.len() / 2
    }

    /// Returns `at` if a majority of `voters` agrees on hashes there that differ from ours.
    pub(crate) fn differs(
        &self,
        own: u64,
        voters: &[u64],
        at: u64,
        ours: impl Fn(u64) -> Option<HashesAt>,
    ) -> Option<u64> {
        let ours = ours(at)?;
        let theirs = voters
            .iter()
            .filter(|voter| **voter != own)
            .filter_map(|voter| self.nodes.get(voter)?.hashes.iter().find(|hashes| hashes.index == at));
        let mut counts: HashMap<(&[u8; 32], &[u8]), usize> = HashMap::new();
        let mut differing = 0;
        for hashes in theirs {
            if hashes.state != ours.state || hashes.journal != ours.journal {
                let count = counts.entry((&hashes.state, &hashes.journal)).or_default();
                *count += 1;
                differing = differing.max(*count);
            }
        }
        (differing > voters.len() / 2).then_some(at)
    }
}

/// Records another broker's report, and stops this broker if a majority holds a different state.
pub(crate) fn take_report(core: &Arc<Core>, node: u64, report: wire::ReportRequest) {
    let index = report.applied_index;
    let differs = {
        let mut reports = core.reports.lock();
        if reports.take(node, report, core.clock.boottime_ms(), |index| core.published.hashes_at(index)) {
            // Only a majority can tell which broker is wrong; until then an operator should look into it.
            ::metrics::counter!(STATE_DIFFERS_TOTAL).increment(1);
            tracing::error!(code = "SE0119", node, index, "state differs from another broker's");
        }
        reports.differs(core.node, &core.voters(), index, |index| core.published.hashes_at(index))
    };
    core.reported.send_modify(|count| *count += 1);
    if let Some(index) = differs {
        core.fail_after_transfer(Fatal::StateDiffers { index });
    }
}

/// Waits until a majority of the voters has reported the journal that this broker has now; false after `wait`.
pub(crate) async fn confirm_history(core: &Core, wait: Duration) -> bool {
    let Some(at) = core.published.last_hashes() else { return false };
    let deadline = Instant::now() + wait;
    let mut reported = core.reported.subscribe();
    loop {
        let voters = core.voters();
        if core.reports.lock().confirms(core.node, &voters, &at, |index| core.published.hashes_at(index)) {
            return true;
        }
        if !matches!(tokio::time::timeout_at(deadline, reported.changed()).await, Ok(Ok(()))) {
            return false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(index: u64, hash: u8) -> wire::ReportRequest {
        wire::ReportRequest { applied_index: index, state_hash: vec![hash; 32], ..Default::default() }
    }

    fn ours(index: u64) -> Option<HashesAt> {
        Some(HashesAt { index, state: [1; 32], journal: Vec::new() })
    }

    #[test]
    fn a_state_is_wrong_only_if_a_majority_agrees_on_another_one() {
        let mut reports = Reports::default();
        reports.take(2, report(7, 9), 0, ours);
        assert_eq!(reports.differs(1, &[1, 2, 3], 7, ours), None, "one of three is not a majority");
        reports.take(3, report(7, 8), 0, ours);
        assert_eq!(reports.differs(1, &[1, 2, 3], 7, ours), None, "all three differ from each other");
        reports.take(3, report(8, 9), 0, ours);
        assert_eq!(reports.differs(1, &[1, 2, 3], 8, ours), None, "the other broker did not report this index");
        reports.take(2, report(8, 9), 0, ours);
        assert_eq!(reports.differs(1, &[1, 2, 3], 8, ours), Some(8));
        assert_eq!(reports.differs(1, &[1, 2, 3], 7, |_| None), None, "an index without hashes here is not judged");
        for node in [2, 3] {
            reports.take(node, wire::ReportRequest { journal_hash: vec![node as u8], ..report(9, 1) }, 0, ours);
        }
        assert_eq!(reports.differs(1, &[1, 2, 3], 9, ours), None, "their journals also differ from each other");
    }

    #[test]
    fn a_history_is_confirmed_only_by_a_majority_of_voters() {
        let ours = |index: u64| Some(HashesAt { index, state: [1; 32], journal: vec![index as u8] });
        let at = ours(7).unwrap();
        assert!(Reports::default().confirms(1, &[1], &at, ours));
        for (node, index, hash, confirms) in
            [(2, 7, 7, true), (2, 8, 8, true), (2, 6, 6, false), (2, 7, 0, false), (2, 8, 0, false), (4, 7, 7, false)]
        {
            let mut reports = Reports::default();
            reports.take(node, wire::ReportRequest { journal_hash: vec![hash], ..report(index, 1) }, 0, ours);
            assert_eq!(reports.confirms(1, &[1, 2, 3], &at, ours), confirms, "node {node}, index {index}, hash {hash}");
        }
    }
}
