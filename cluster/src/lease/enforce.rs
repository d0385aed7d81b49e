//! Enforces published changes, and determines when all have enforced a change.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use selvedge_domain::limits::LEASE_MS_MAX;
use selvedge_domain::{Envelope, Id, State};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::core::Core;
use crate::error::Fatal;
use crate::lease::surely_over_ms;
use crate::metrics::{ENFORCE_SECONDS, ENFORCED_INDEX};
use crate::published::ToEnforce;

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
