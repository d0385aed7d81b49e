//! Enforces published changes, reports progress to the other brokers, and determines when all have enforced a change.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use selvedge_domain::limits::LEASE_MS_MAX;
use selvedge_domain::{Envelope, Id, State};
use selvedge_proto::peer as wire;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Request;

use crate::convert;
use crate::core::Core;
use crate::dial::Purpose;
use crate::error::Fatal;
use crate::lease::surely_over_ms;
use crate::metrics::{ENFORCE_SECONDS, ENFORCED_INDEX, STATE_DIFFERS_TOTAL};
use crate::published::{HashesAt, ToEnforce};
use crate::version::Build;

/// Re-evaluates sessions, pending opens and tickets after the state has changed.
///
/// Called in order, on a thread that may block, after the state is published. When a call returns, everything that the
/// change affects has been re-evaluated, and whatever is now refused is closed. The freshness lease waits for that; the
/// returned [`Confirmation`] only has to complete before the change counts as enforced everywhere.
pub trait Enforcer: Send + Sync + 'static {
    /// Enforces the changes that led to this state.
    fn enforce(&self, state: &Arc<State>, events: &mut dyn Iterator<Item = &Envelope>) -> Confirmation;

    /// The whole state was replaced (at startup, or by a snapshot): re-evaluate everything.
    fn replaced(&self, state: &Arc<State>) -> Confirmation;

    /// Returns true if there is nothing that a change could affect; the enforcer is then not called. Checked after the
    /// state is published, so that anything that comes later is judged by that state.
    fn is_idle(&self) -> bool {
        false
    }
}

/// Completes once the far ends of whatever was closed have confirmed it or can no longer forward anything; `None` if
/// nothing was closed.
///
/// Progresses without being polled, and must complete by itself; if it does not, the leases run out first.
pub type Confirmation = Option<BoxFuture<'static, ()>>;

/// For brokers that hold no sessions.
#[derive(Clone, Copy, Debug, Default)]
pub struct NothingToEnforce;

impl Enforcer for NothingToEnforce {
    fn enforce(&self, _state: &Arc<State>, _events: &mut dyn Iterator<Item = &Envelope>) -> Confirmation {
        None
    }

    fn replaced(&self, _state: &Arc<State>) -> Confirmation {
        None
    }

    fn is_idle(&self) -> bool {
        true
    }
}

/// Maximum number of changes enforced in one call.
const COALESCED_MAX: usize = 256;

/// Changes enforced here that await confirmation, in order.
///
/// No longer than the number of changes that closed something: one that closed nothing joins the one before it.
#[derive(Default)]
struct Confirming(VecDeque<(Id, BoxFuture<'static, ()>)>);

impl Confirming {
    /// Returns the position if it is confirmed at once.
    fn push(&mut self, position: Id, confirmation: Confirmation) -> Option<Id> {
        match (confirmation, self.0.back_mut()) {
            (Some(confirmation), _) => self.0.push_back((position, confirmation)),
            (None, Some((last, _))) => *last = position,
            (None, None) => return Some(position),
        }
        None
    }

    /// Returns the next confirmed position; never completes while nothing waits.
    ///
    /// **Cancel safety**: nothing is lost.
    async fn next(&mut self) -> Id {
        let Some((position, confirmation)) = self.0.front_mut() else { return std::future::pending().await };
        confirmation.await;
        let position = *position;
        self.0.pop_front();
        position
    }
}

/// Enforces the state found at startup, then whatever is published until the queue closes.
pub(crate) async fn run(
    core: Arc<Core>,
    enforcer: Arc<dyn Enforcer>,
    applied: Option<ToEnforce>,
    mut queue: mpsc::Receiver<ToEnforce>,
) {
    let mut changes = Vec::from_iter(applied);
    let mut confirming = Confirming::default();
    loop {
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            () = std::future::ready(()), if !changes.is_empty() => {}
            position = confirming.next() => {
                core.confirmed.send_replace(position);
                continue;
            }
            received = queue.recv_many(&mut changes, COALESCED_MAX) => if received == 0 { return },
        }
        let begun = Instant::now();
        let Some(last) = changes.last() else { continue };
        let (index, position) = (last.index, last.state.position());
        let batch = std::mem::take(&mut changes);
        let judged = if enforcer.is_idle() {
            Ok(None)
        } else {
            let enforcer = enforcer.clone();
            core.blocking.call(move || judge(&*enforcer, &batch)).await
        };
        let Ok(confirmation) = judged else {
            // A change that was not judged must never count as enforced: the lease is not renewed again, and only a
            // restart, after which there are no sessions to judge, obtains a new one.
            core.fail(Fatal::Enforcing { index });
            return;
        };
        core.enforced.send_replace(index + 1);
        if let Some(position) = confirming.push(position, confirmation) {
            core.confirmed.send_replace(position);
        }
        ::metrics::histogram!(ENFORCE_SECONDS).record(begun.elapsed());
        ::metrics::gauge!(ENFORCED_INDEX).set(index as f64);
    }
}

fn judge(enforcer: &dyn Enforcer, batch: &[ToEnforce]) -> Confirmation {
    let state = &batch.last()?.state;
    let mut events = batch.iter().flat_map(|change| &*change.events).peekable();
    if batch.iter().any(|change| change.replaced) {
        enforcer.replaced(state)
    } else if events.peek().is_none() {
        None
    } else {
        enforcer.enforce(state, &mut events)
    }
}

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
        });
        request.set_timeout(REPORT_TIMEOUT);
        tokio::select! {
            () = stop.cancelled() => return,
            sent = client.report(request) => if let Err(status) = sent {
                tracing::debug!(node, %status, "report not delivered");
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
struct Reported {
    enforced: Id,
    hashes: VecDeque<HashesAt>,
    /// The last comparable hashes differed from ours.
    differs: bool,
    no_room: bool,
    build: Build,
    /// When the last report arrived, boot clock in milliseconds.
    heard_ms: u64,
}

/// Disk room and build from older reports do not count.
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
        reported.build = Build::reported(report.version, report.build);
        reported.heard_ms = now_ms;
        reported.no_room = report.no_room;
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

    /// A broker's last report, if it is recent.
    fn heard(&self, node: u64, now_ms: u64) -> Option<&Reported> {
        self.nodes.get(&node).filter(|reported| now_ms < reported.heard_ms + HEARD_MS_MAX)
    }

    /// Returns one of these voters that has room on its disks.
    pub(crate) fn roomy(&self, voters: &[u64], now_ms: u64) -> Option<u64> {
        voters.iter().copied().find(|voter| self.heard(*voter, now_ms).is_some_and(|reported| !reported.no_room))
    }

    /// The build that a broker runs, if it reported recently.
    pub(crate) fn build(&self, node: u64, now_ms: u64) -> Option<Build> {
        self.heard(node, now_ms).map(|reported| reported.build.clone())
    }

    fn enforced(&self, node: u64) -> Option<Id> {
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

/// How it is known that a broker no longer acts on the old state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum How {
    /// It reported so.
    Reported,
    /// Every lease that it could have held has expired.
    LeaseOver,
}

/// Which broker enforced a change, how that is known, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Receipt {
    /// Node ID.
    pub node: u64,
    /// How it is known.
    pub how: How,
    /// Cluster time, milliseconds.
    pub at_ms: u64,
}

/// Result of waiting until a change is enforced everywhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Enforced {
    /// No broker acts on the old state any longer.
    pub complete: bool,
    /// Brokers that no longer do.
    pub receipts: Vec<Receipt>,
    /// Brokers that still may, each with the latest time at which it stops (cluster time, milliseconds).
    pub open: Vec<(u64, u64)>,
}

/// Waits until every broker enforces `position` or can no longer hold a lease without it, or until `wait` is over.
pub(crate) async fn everywhere(core: &Core, position: Id, wait: Duration) -> Enforced {
    let deadline = Instant::now() + wait;
    let applied = tokio::time::timeout_at(deadline, core.wait_applied(position)).await;
    let mut open = core.counted();
    if !matches!(applied, Ok(Ok(_))) {
        // It is committed, but this broker does not know yet which members there are and how long a lease is at that
        // position.
        open.insert(core.node);
        let until_ms = core.published.now_ms() + surely_over_ms(LEASE_MS_MAX);
        let open = open.into_iter().map(|node| (node, until_ms)).collect();
        return Enforced { complete: false, receipts: Vec::new(), open };
    }
    let seen_ms = core.clock.boottime_ms();
    let over_ms = seen_ms + surely_over_ms(core.longest_lease_ms());
    let mut receipts = Vec::new();
    let receipt = |node, how| Receipt { node, how, at_ms: core.published.now_ms() };

    let mut reported = core.reported.subscribe();
    let mut own = core.confirmed.subscribe();
    let holders = core.holders(deadline);
    tokio::pin!(holders);
    let mut asked = false;
    loop {
        reported.mark_unchanged();
        let own_position = *own.borrow_and_update();
        {
            let reports = core.reports.lock();
            open.retain(|node| {
                let at = if *node == core.node { Some(own_position) } else { reports.enforced(*node) };
                let done = at.is_some_and(|at| at >= position);
                receipts.extend(done.then(|| receipt(*node, How::Reported)));
                !done
            });
        }
        let now_ms = core.clock.boottime_ms();
        if now_ms >= over_ms || crate::planted::is("enforced-without-receipts") {
            receipts.extend(open.iter().map(|node| receipt(*node, How::LeaseOver)));
            open.clear();
        }
        if open.is_empty() || Instant::now() >= deadline {
            break;
        }
        let left = Duration::from_millis(over_ms - now_ms);
        tokio::select! {
            _ = reported.changed() => {}
            _ = own.changed() => {}
            () = tokio::time::sleep(left) => {}
            () = tokio::time::sleep_until(deadline) => {}
            holders = &mut holders, if !asked => {
                asked = true;
                // Without an answer, all of them are waited for.
                if let Ok(holders) = holders {
                    for (node, may_hold) in holders {
                        let done = receipts.iter().any(|receipt: &Receipt| receipt.node == node);
                        if may_hold && !done {
                            // The leader also knows about brokers that were removed.
                            open.insert(node);
                        } else if open.remove(&node) {
                            receipts.push(receipt(node, How::LeaseOver));
                        }
                    }
                }
            }
        }
    }
    let until_ms = core.published.now_ms() + over_ms.saturating_sub(core.clock.boottime_ms());
    Enforced { complete: open.is_empty(), receipts, open: open.into_iter().map(|node| (node, until_ms)).collect() }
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
