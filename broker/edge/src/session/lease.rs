//! What happens to live sessions when this broker's lease expires: the relay holds them at once, and they are cut after
//! the hold time. A session enters and leaves offline access by losing its hop, so that it gets a new decision and record.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_domain::limits::{HOLD_MS_DEFAULT, LEASE_MS_DEFAULT};
use selvedge_domain::offline;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::jobs;
use tokio::time::Instant;

use crate::Edge;
use crate::registry::sessions::Session;

/// Sessions whose hold time is over are cut over this period, so that their clients do not all come back at once.
pub const CUT_SPREAD: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Connectors come back within this time, once a broker can be reached again.
const STEADY_AFTER: Duration = Duration::from_secs(4);

/// The share of the lease that is left, in per cent. It is renewed at 75.
fn left_percent(edge: &Edge) -> u64 {
    let lease_ms = edge.ground.state().cluster().map_or(LEASE_MS_DEFAULT, |cluster| cluster.lease_ms);
    edge.ground.lease_left_ms().saturating_mul(100) / lease_ms.max(1)
}

/// Returns true if renewals have failed for longer than an election takes.
pub(crate) fn is_ending(edge: &Edge) -> bool {
    left_percent(edge) < 35
}

/// Returns true if this broker had been in touch with the cluster for a while at a time. If it then misses a machine, the
/// trouble is with that machine.
pub(crate) fn is_steady(edge: &Edge, at: std::time::Instant) -> bool {
    at.saturating_duration_since(*edge.unsteady_at.lock()) >= STEADY_AFTER
        && !is_ending(edge)
        && !selvedge_cluster::planted::is("dead-paths-hang")
}

/// Watches the lease.
pub(crate) async fn watch(edge: Arc<Edge>) {
    let mut renewed = edge.ground.lease_renewed();
    let mut closed_since: Option<Instant> = None;
    let mut was_ending = false;
    loop {
        tokio::select! {
            () = jobs::pause(LOOK_INTERVAL) => {}
            Ok(()) = renewed.changed() => {}
        }
        if left_percent(&edge) < 55 {
            *edge.unsteady_at.lock() = std::time::Instant::now();
        }
        let ends_soon = is_ending(&edge);
        if ends_soon && !was_ending {
            edge.sessions.all().iter().for_each(|session| super::silence::wake_for(&edge, session));
        }
        was_ending = ends_soon;
        let hold_ms = edge.ground.state().cluster().map_or(HOLD_MS_DEFAULT, |cluster| cluster.hold_ms);
        let hold = Duration::from_millis(hold_ms);
        if edge.ground.lease_open() {
            // The lease may have expired unnoticed, for a moment or for as long as this machine slept.
            let beginning = edge.ground.lease_beginnings();
            let is_new = beginning != edge.gate.judged();
            let unseen = Duration::from_millis(if is_new { edge.ground.lease_over_ms() } else { 0 });
            let held = closed_since.take().map(|since| since.elapsed().max(unseen)).or(is_new.then_some(unseen));
            if let Some(held) = held {
                cut_late(&edge, held.saturating_sub(hold));
                let (held_ms, sessions) = (held.as_millis() as u64, edge.sessions.len());
                tracing::info!(held_ms, sessions, "freshness lease regained; re-evaluating and resuming sessions");
                judge_all(&edge).await;
                edge.sessions.all().iter().filter(|it| it.offline.is_some()).for_each(|it| it.let_go.cancel());
                edge.gate.set_judged(beginning);
            }
            continue;
        }
        let since = *closed_since.get_or_insert_with(|| {
            tracing::warn!(sessions = edge.sessions.len(), "freshness lease expired; pausing sessions");
            Instant::now()
        });
        review_offline(&edge);
        let closed = since.elapsed().max(Duration::from_millis(edge.ground.lease_over_ms()));
        cut_late(&edge, closed.saturating_sub(hold));
    }
}

/// Has held sessions resume offline where they can, and cuts those that offline access no longer covers.
fn review_offline(edge: &Edge) {
    let state = edge.ground.state();
    let applications = offline::applications(&state);
    if applications.is_empty() {
        return;
    }
    let carriers = Vec::from_iter(applications.iter().map(|it| (it, edge.offline_connectors(&state, it))));
    for session in edge.sessions.all() {
        let Some((segment, connectors)) = carriers.iter().find(|(it, _)| it.id == session.segment()) else { continue };
        let is_covered = edge.offline_left_ms(segment, session.caller.principal).is_ok();
        let can_resume = session.leg.is_resumable() && session.carried.load(Ordering::Acquire);
        match session.offline {
            Some(_) if !is_covered && !session.cut.is_cancelled() => _ = edge.judge_again(&session, &state, true),
            None if is_covered && can_resume && session.connector().is_some_and(|id| connectors.contains(&id)) => {
                session.let_go.cancel();
            }
            _ => {}
        }
    }
}

/// Cuts held sessions; `over` is the time since their hold time ended.
fn cut_late(edge: &Edge, over: Duration) {
    if over.is_zero() {
        return;
    }
    for session in edge.sessions.all() {
        // Each session is cut at its own moment within the spread, derived from its random ID.
        let part = (session.id as u64) as f64 / u64::MAX as f64;
        if over < CUT_SPREAD.mul_f64(part)
            || session.leg.is_paused()
            || session.offline.is_some()
            || session.let_go.is_cancelled()
        {
            continue;
        }
        // If this broker is cut off from the connector too, the session may be doing well elsewhere.
        match session.leg.is_resumable() && super::checks::connector_of(edge, &session).is_none() {
            true => session.let_go.cancel(),
            false => session.cut_for(SessionCode::LeaseOver),
        }
    }
}

/// Re-evaluates all sessions. Changes were enforced before the lease returned; this finds what has expired meanwhile.
async fn judge_all(edge: &Arc<Edge>) {
    let judging = edge.clone();
    let judged = tokio::task::spawn_blocking(move || {
        let state = judging.ground.state();
        judging.sessions.all().into_iter().filter(|session| judging.judge_again(session, &state, true)).collect()
    });
    let cut: Vec<Arc<Session>> = judged.await.unwrap_or_else(|_| {
        tracing::error!("re-evaluating the paused sessions panicked; terminating them");
        let all = edge.sessions.all();
        all.iter().for_each(|session| session.cut_for(SessionCode::Internal));
        all
    });
    // A session that passed the gate before it was cut could forward once more when the others resume.
    let carried = cut.iter().filter(|session| session.carried.load(Ordering::Acquire));
    futures::future::join_all(carried.map(|session| session.over.cancelled())).await;
}
