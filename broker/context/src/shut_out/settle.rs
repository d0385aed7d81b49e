//! Proposes the shut-outs that this broker holds once it has a lease again, and drops those that are settled.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_audit::AdminChange;
use selvedge_domain::rows::{BrokerRole, SuspensionOutcome};
use selvedge_domain::shut_out::{Order, ShutOut};
use selvedge_domain::{Asker, Body};
use selvedge_proto::jobs;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::BrokerContext;

/// Shut-outs that this broker holds, and that the leader has yet to answer.
pub const HELD: &str = "selvedge_shut_outs_held";

const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// After a proposal has failed, or the file could not be saved.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const PROPOSALS_MAX: usize = 64;

/// Runs on every broker; only those with the role `web` propose.
pub async fn settle(context: Arc<BrokerContext>) {
    metrics::describe_gauge!(HELD, "shut-outs that this broker holds, and that the leader has yet to answer");
    let Some(edge) = context.edge.clone() else { return std::future::pending().await };
    let mut reviewed = None;
    let mut due = Instant::now();
    loop {
        let mut held = Vec::new();
        let count = edge.shut_outs().all().len();
        metrics::gauge!(HELD).set(count as f64);
        let state = context.cluster.state();
        let is_web = || state.broker(context.cluster.node()).is_some_and(|own| own.has(BrokerRole::Web));
        if count > 0 && context.cluster.lease().open() && Instant::now() >= due && is_web() {
            held.extend(edge.shut_outs().all().cloned());
        }
        let mut answered = Vec::new();
        // An administrator's orders count only until their own shut-out, so they keep their place among the others.
        held.sort_by_key(|shut_out| shut_out.at_ms);
        let are_independent =
            |one: &ShutOut, next: &ShutOut| [one, next].iter().all(|shut_out| shut_out.order() == Order::Deactivate);
        for some in held.chunk_by(are_independent).flat_map(|run| run.chunks(PROPOSALS_MAX)) {
            let proposals = JoinSet::from_iter(some.iter().map(|shut_out| propose(context.clone(), shut_out.clone())));
            let before = answered.len();
            answered.extend(proposals.join_all().await.into_iter().flatten());
            if answered.len() - before < some.len() {
                due = Instant::now() + RETRY_INTERVAL;
            }
            jobs::pause(Duration::ZERO).await;
            if !context.cluster.lease().open() {
                break;
            }
        }
        let seen = Some((state.time_ms(), edge.shut_outs().revision()));
        if count > 0 && (seen != reviewed || !answered.is_empty()) {
            match edge.review_shut_outs(answered).await {
                Ok(()) => reviewed = seen,
                Err(error) => {
                    tracing::warn!(%error, "cannot save the shut-outs that this broker holds; retrying");
                    jobs::pause(RETRY_INTERVAL).await;
                }
            }
        }
        jobs::pause(LOOK_INTERVAL).await;
    }
}

/// Returns the shut-out once the leader has answered it, and this broker has applied the answer.
async fn propose(context: Arc<BrokerContext>, shut_out: ShutOut) -> Option<ShutOut> {
    let before = context.cluster.state();
    if shut_out.is_settled(&before) {
        return Some(shut_out);
    }
    let done = match context.cluster.propose(Asker::BROKER, Body::Suspend(shut_out.clone()), None).await {
        Ok(done) => done,
        Err(error) => {
            tracing::info!(%error, subject = %shut_out.subject, "cannot propose a shut-out; retrying");
            return None;
        }
    };
    let state = context.cluster.state();
    let is_applied = state.position() >= done.position;
    let record = |outcome| AdminChange::of_shut_out(&shut_out, &state, outcome);
    match shut_out.outcome(&state) {
        _ if !done.unchanged => {
            context.write_record(record("done"), &before, &Ok(done.clone())).await;
            context.record_receipts_later(done);
        }
        Some(SuspensionOutcome::CredentialRevoked) => context.audit.note_change(record("unauthenticated")).await,
        Some(SuspensionOutcome::LastOwner) => context.audit.note_change(record("conflict")).await,
        Some(SuspensionOutcome::Suspended) | None => {}
    }
    is_applied.then_some(shut_out)
}
