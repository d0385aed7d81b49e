//! Dials a session whose hop is a spare. The client's first bytes follow the `Dial` without waiting for its answer.
//!
//! **Invariant:** they leave only once the record is durable, and only if policy permits whatever the name may resolve to.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use selvedge_broker_audit::Appended;
use selvedge_domain::rows::Segment;
use selvedge_proto::control::{Dial, Leg, Open, SessionState};
use selvedge_proto::frame::SessionCode;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::dial::{self, CONFIRM_TIMEOUT, READY_TIMEOUT};
use super::keep;
use crate::registry::sessions::{Entered, Session};
use crate::registry::spares::Spare;
use crate::{Edge, metrics};

/// More than this waits for the connector's answer.
const EARLY_BYTES_MAX: usize = 20 << 10;
/// How far the start that a caller proposes may be behind this broker's time. A correct one is behind by a round trip.
const START_BEHIND_MS_MAX: u64 = 2_000;
/// How far it may be ahead, because clocks drift.
const START_AHEAD_MS_MAX: u64 = 100;

/// When a new session starts; `None` if its caller proposes an implausible time, and must use a new hop.
pub(crate) fn started_ms(open: &Open, now_ms: u64) -> Option<u64> {
    if !open.on_spare || open.started_ms == 0 {
        return Some(now_ms);
    }
    let plausible = now_ms.saturating_sub(START_BEHIND_MS_MAX)..=now_ms + START_AHEAD_MS_MAX;
    plausible.contains(&open.started_ms).then_some(open.started_ms)
}

/// Returns true if a session that has failed to open may have started at its connector, and its caller can resume it.
pub(crate) fn may_resume(open: &Open, session: &Session) -> bool {
    open.on_spare && open.started_ms != 0 && session.carried.load(Ordering::Acquire) && !session.cut.is_cancelled()
}

/// Returns once the application is connected and the record is durable. After an error, `carried` says whether the application
/// may have received anything.
pub(crate) async fn dial(
    edge: &Arc<Edge>,
    session: &Session,
    segment: &Segment,
    (spare, leg): (&Spare, Leg),
    record: Appended,
    is_patient: bool,
) -> Result<(), SessionCode> {
    let is_any_address = edge.admit_any_address(session);
    let state = edge.ground.state();
    if edge.judge_before_dial(session, &state) {
        return Err(SessionCode::Refused);
    }
    let end = session.connector().and_then(|id| edge.ends.connector(id)).ok_or(SessionCode::Unavailable)?;
    session.leg.hold_ms.store(leg.hold_ms, Ordering::Relaxed);
    let message = dial::message(edge, &state, session, segment, end.subject, &spare.ticket, true);
    let message = Dial { leg: Some(leg), hop: spare.id, on_spare: true, ..message };
    let within = if is_patient { READY_TIMEOUT } else { CONFIRM_TIMEOUT };
    let durable = async { record.durable().await.is_ok() }.shared();
    let early = pin!(async {
        if is_any_address && durable.clone().await {
            forward(edge, session, &spare.hops).await;
        }
        pending().await
    });
    let answer = tokio::select! {
        biased;
        () = session.cut.cancelled() => Err(SessionCode::Refused),
        answer = timeout(within, dial::ask_here(edge, &end, message)) => answer.unwrap_or(Err(SessionCode::DialTimeout)),
        never = early => never,
    };
    let outcome = answer.and_then(|answer| {
        if answer.code == 0 {
            return edge.judge_resolved(session, answer);
        }
        // A connector that refuses has read nothing.
        session.carried.store(false, Ordering::Release);
        Err(dial::failure(answer.code))
    });
    metrics::dial(outcome.err().map_or("ready", SessionCode::as_str));
    if outcome == Err(SessionCode::DialTimeout) {
        // A ping tells whether it hangs.
        end.wake.notify_one();
    }
    outcome?;
    if durable.clone().await && edge.ground.lease_open() { Ok(()) } else { Err(SessionCode::Stale) }
}

/// Cuts a session that has failed after its first bytes were forwarded. Returns true if another broker records its end.
pub(crate) async fn recall(
    edge: &Arc<Edge>,
    session: &Arc<Session>,
    entered: Option<Entered>,
    code: SessionCode,
) -> bool {
    let Some(confirmed) = keep::end_for_good(edge, session, code) else { return false };
    let is_confirmed = confirmed.map(Result::unwrap_or_default).shared();
    let fence = Duration::from_millis(edge.ground.lease_told_over_ms());
    session.cut.run_until_cancelled(timeout(fence, is_confirmed.clone())).await;
    // Until here, a revocation had to find it.
    drop(entered);
    keep::ask_after_cut(edge, session, is_confirmed).await == Some(SessionState::Left)
}

/// Leaves every difficulty to the relay. **Cancel safety**: takes from the client only what it has passed on.
async fn forward(edge: &Edge, session: &Session, [client, connector]: &[TcpStream; 2]) -> Option<()> {
    let mut buffer = vec![0; 2 << 10];
    let mut total = 0;
    while total < EARLY_BYTES_MAX {
        let count = client.peek(&mut buffer).await.ok().filter(|count| *count > 0)?;
        session.carried.store(true, Ordering::SeqCst);
        (!session.let_go.is_cancelled() && edge.ground.lease_open()).then_some(())?;
        let count = connector.try_write(&buffer[..count]).ok()?;
        session.counters.add_up(count as u64);
        total += client.try_read(&mut buffer[..count]).ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_can_propose_only_a_start_close_to_the_brokers_time() {
        let start = |on_spare, at_ms| started_ms(&Open { on_spare, started_ms: at_ms, ..Open::default() }, 10_000);
        assert_eq!([0, 7_999, 9_900, 10_101].map(|at_ms| start(true, at_ms)), [Some(10_000), None, Some(9_900), None]);
        assert_eq!(start(false, 9_900), Some(10_000));
    }
}
