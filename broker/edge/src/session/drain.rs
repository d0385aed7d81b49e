//! Draining: no new sessions, all ends are sent to other brokers, and the sessions left at the deadline are cut.
//!
//! A drain begins in the log (`cluster drain`), where its deadline survives a restart, or when this process is told to
//! stop. A broker that cannot write audit records, or whose disk is slow, sends its ends away too, but cuts nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_domain::State;
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_proto::control::GoAway;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use selvedge_proto::jobs;

use crate::Edge;
use crate::registry::ends::End;

/// How long sessions that are cut at the end of a drain have to record their end.
const CUT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the others to notice: they hear from this broker every second, and forward no dials through one that
/// drains.
const NOTICE: Duration = Duration::from_millis(1_500);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// For a shorter failure of the journal, only single sessions are sent elsewhere.
const UNRECORDED_MS: u64 = 2_000;
/// The reason sent to ends.
const DRAINING: &str = "draining";
/// Sent after a drain: ends that were told to leave come back on a new control stream.
const DRAIN_OVER: &str = "drain_over";
const STOPPING: &str = "stopping";

impl Edge {
    /// Accepts no new sessions, and sends all ends to other brokers: those attached now, and those that attach later.
    pub fn begin_drain(&self) {
        if self.draining.swap(true, Ordering::AcqRel) {
            return;
        }
        self.cut_by_drain.store(0, Ordering::Relaxed);
        let ends = self.ends.all();
        tracing::info!(
            sessions = self.sessions.len(),
            ends = ends.len(),
            "draining: new sessions are sent to other brokers"
        );
        ends.iter().for_each(|end| tell(end));
    }

    /// Waits until every session has ended and the other brokers know that this one is leaving.
    pub async fn is_left(&self) {
        tokio::join!(self.emptied(), tokio::time::sleep(NOTICE));
    }

    /// Returns true if no other broker has an edge that ends could go to.
    pub fn is_lone(&self) -> bool {
        let is_other =
            |broker: Broker| broker.node != self.ground.node() && !broker.removed && broker.has(BrokerRole::Edge);
        !self.ground.state().rows::<Broker>().any(is_other)
    }

    /// Waits until only sessions are left that outlive a restart.
    pub async fn only_resumable(&self) {
        while self.sessions.all().iter().any(|session| !session.leg.is_resumable()) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Waits until every session has ended.
    pub async fn emptied(&self) {
        // A session that was still being decided may have been added meanwhile.
        while let Some(session) = self.sessions.all().first() {
            session.over.cancelled().await;
        }
    }

    /// Cuts the remaining sessions, lets resumable ones go, and waits until that is recorded. Returns how many were cut.
    pub async fn cut_rest(&self) -> usize {
        let left = self.sessions.all();
        // Counted before they end: whoever sees that none are left asks how many were cut.
        let cut = left.iter().filter(|session| !session.leg.is_resumable() && session.leg.resumes.is_none()).count();
        self.cut_by_drain.fetch_add(cut as u64, Ordering::Relaxed);
        left.iter().for_each(|session| session.cut_for(SessionCode::Drained));
        if tokio::time::timeout(CUT_TIMEOUT, self.emptied()).await.is_err() {
            tracing::warn!(sessions = self.sessions.len(), "some terminated sessions did not close");
        }
        cut
    }

    /// Closes every control stream, because this broker is stopping.
    pub fn dismiss(&self) {
        self.ends.all().iter().for_each(|end| end.close(STOPPING));
    }

    /// Time left until the drain deadline in the log; `None` if the log has no drain for this broker. A removed broker
    /// has no time left.
    pub fn drain_left(&self) -> Option<Duration> {
        let own = self.ground.state().row::<Broker>(&self.ground.node().to_be_bytes())?;
        if own.removed {
            return Some(Duration::ZERO);
        }
        own.draining.then(|| Duration::from_millis(own.drain_until_ms.saturating_sub(self.ground.now_ms())))
    }

    /// Tells an end that has just attached, if this broker is draining.
    pub(crate) fn tell_of_drain(&self, end: &End) {
        if self.is_draining() || self.sends_away() && can_leave(end) {
            tell(end);
        }
    }

    /// Returns true if ends are to use other brokers.
    pub(crate) fn sends_away(&self) -> bool {
        self.is_draining() || self.unrecorded.load(Ordering::Acquire)
    }

    /// Sends ends away while the journal is unwritable or slow and there is a better broker, and lets them back afterwards.
    fn follow_journal(&self) {
        let is_lasting = self.audit.failure().is_some_and(|gap| gap.since_ms + UNRECORDED_MS < self.ground.now_ms());
        let is_open = |broker: &Broker| {
            // If no broker can record, all but one send their ends away, and none goes back and forth.
            let stays = self.unrecorded.load(Ordering::Acquire) && broker.node < self.ground.node();
            let is_other = broker.node != self.ground.node() && !broker.removed && broker.has(BrokerRole::Edge);
            is_other && self.routing.load(broker.node).is_some_and(|load| !load.draining || stays && !broker.draining)
        };
        let is_better = |broker: Broker| (is_lasting || self.ground.has_faster_disk(broker.node)) && is_open(&broker);
        let sends_away = self.ground.state().rows::<Broker>().any(is_better);
        if self.unrecorded.swap(sends_away, Ordering::AcqRel) != sends_away && !self.is_draining() {
            self.ends
                .all()
                .iter()
                .filter(|end| can_leave(end))
                .for_each(|end| if sends_away { tell(end) } else { end.close(DRAIN_OVER) });
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire) || self.drain_left().is_some()
    }

    /// Returns true if this broker has been removed from the cluster.
    pub(crate) fn is_removed(&self, state: &State) -> bool {
        state.row::<Broker>(&self.ground.node().to_be_bytes()).is_some_and(|own| own.removed)
    }

    fn end_drain(&self) {
        tracing::info!("drain ended: accepting new sessions again");
        self.draining.store(false, Ordering::Release);
        self.ends.all().iter().for_each(|end| end.close(DRAIN_OVER));
    }
}

/// A gateway's sessions with the internet would end with its control stream. It tries another broker for each session.
fn can_leave(end: &End) -> bool {
    end.kind() != Kind::Gateway
}

fn tell(end: &End) {
    end.send(Out::GoAway(GoAway { reason: DRAINING.into() }));
}

/// Follows this broker's drain in the log.
pub(crate) async fn follow(edge: Arc<Edge>) {
    let mut drains = false;
    loop {
        edge.follow_journal();
        match edge.drain_left() {
            Some(left) => {
                drains = true;
                edge.begin_drain();
                edge.ground.hand_over().await;
                if left.is_zero() && edge.session_count() > 0 {
                    let cut = edge.cut_rest().await;
                    tracing::info!(sessions_cut = cut, "drain deadline reached");
                }
            }
            None if drains => {
                drains = false;
                edge.end_drain();
            }
            None => {}
        }
        jobs::pause(LOOK_INTERVAL).await;
    }
}
