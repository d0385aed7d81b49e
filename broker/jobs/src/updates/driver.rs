//! The leader's loop.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_core::background;
use selvedge_broker_edge::FleetScope;
use selvedge_domain::State;
use selvedge_domain::command::UpdateStep;
use selvedge_domain::rows::{UpdateGroup, UpdatePlan};
use selvedge_domain::update::{Assessment, Status, Wait, assess};
use selvedge_proto::jobs;
use tokio::time::Instant;

use super::observe::observe_scope;
use super::{POLL_INTERVAL, propose};
use crate::JobsContext;

const UPDATE_ATTEMPTS_TOTAL: &str = "selvedge_update_attempts_total";

/// The pause between rounds grows with the fleet: at 100,000 machines it is 10 s during a rollout, and else 5 minutes.
const BUSY_PAUSE_PER_MACHINE: Duration = Duration::from_micros(100);
const IDLE_PAUSE_PER_MACHINE: Duration = Duration::from_millis(3);
const IDLE_PAUSE_MIN: Duration = Duration::from_secs(4);

/// Continues rollouts. Only for the leader, with a lease. Never returns.
pub async fn drive(context: Arc<JobsContext>) {
    metrics::describe_counter!(UPDATE_ATTEMPTS_TOTAL, "updates of machines that this broker recorded as the leader");
    let mut due = Instant::now();
    let mut last_revision = None;
    loop {
        jobs::pause(POLL_INTERVAL).await;
        let state = context.cluster.state();
        if state.rolled_back_ms().is_some() {
            continue;
        }
        let is_live = |plan: &UpdatePlan| plan.is_active() || !plan.attempts.is_empty();
        let revision = state.rows::<UpdatePlan>().filter(is_live).map(|plan| plan.revision).max();
        if revision.is_none() || (revision == last_revision && Instant::now() < due) {
            continue;
        }
        last_revision = revision;
        let pause = background::run(round(context.clone(), state)).await.flatten();
        due = Instant::now() + pause.expect("a round of the rollout has panicked");
    }
}

/// Takes each group's next step. Returns the pause before the next round; none if the planner panicked.
async fn round(context: Arc<JobsContext>, state: Arc<State>) -> Option<Duration> {
    let clients = state.update_plan(UpdateGroup::CLIENTS);
    let needs_clients = !clients.target.is_empty() || !clients.attempts.is_empty();
    // Read first, so that a stall cannot make an old report look like a timeout.
    let now_ms = context.cluster.now_ms();
    let fleet = observe_scope(&context, if needs_clients { FleetScope::All } else { FleetScope::Servers }).await;
    let machines = u32::try_from(fleet.machines.len()).unwrap_or(u32::MAX);
    let mut groups = background::scan(move || assess(&state, &fleet, now_ms)).await.ok()?;
    // A failure must stop the other groups before they begin anything.
    groups.sort_by_key(|group| !matches!(group.step, Some(UpdateStep::Fail(_))));
    let is_busy = groups.iter().any(needs_watching);
    for Assessment { plan, step, .. } in groups {
        let Some(step) = step else { continue };
        match propose(&context, &plan, step.clone()).await {
            Ok(()) => record(&plan, &step),
            Err(error) => tracing::debug!(%error, group = %plan.name, "cannot continue the update; retrying"),
        }
    }
    Some(if is_busy {
        BUSY_PAUSE_PER_MACHINE * machines
    } else {
        IDLE_PAUSE_MIN.max(IDLE_PAUSE_PER_MACHINE * machines)
    })
}

fn needs_watching(group: &Assessment) -> bool {
    group.step.is_some() || !group.plan.attempts.is_empty() || matches!(group.status, Status::Waiting(Wait::Soak(_)))
}

fn record(plan: &UpdatePlan, step: &UpdateStep) {
    let (outcome, count) = match step {
        UpdateStep::Begin(begin) => ("started", begin.machines.len()),
        UpdateStep::Settle(settle) => ("postponed", settle.postponed.len()),
        UpdateStep::Fail(failure) => {
            tracing::warn!(code = "SE0170", version = %plan.target, reason = ?failure.reason, "an update has stopped");
            ("failed", 1)
        }
        UpdateStep::Soak(_) | UpdateStep::Stall(_) | UpdateStep::RequestBackup(()) | UpdateStep::BackedUp(()) => return,
    };
    metrics::counter!(UPDATE_ATTEMPTS_TOTAL, "outcome" => outcome).increment(count as u64);
}
