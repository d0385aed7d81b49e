//! Runs rollouts: observes the fleet, and proposes the steps that [`selvedge_domain::update`] plans.
//!
//! **Invariant:** all progress is in the log, so a new leader continues where the last one stopped.

mod backup;
mod driver;
pub mod observe;

use std::collections::BTreeMap;
use std::time::Duration;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_cluster::ProposeError;
use selvedge_domain::command::{AdvanceUpdate, UpdateStep};
use selvedge_domain::rows::UpdatePlan;
use selvedge_domain::{Asker, Body, State};

use crate::JobsContext;
pub use backup::{back_up_on_request, check_backup};
pub use driver::drive;
pub use observe::observe;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A stall becomes a finding after this long.
const STALL_MS_MAX: u64 = 30 * 60_000;

/// One finding for each failure, however many groups it has stopped.
pub(crate) fn findings(state: &State) -> Vec<Finding> {
    let mut findings = BTreeMap::new();
    for plan in state.rows::<UpdatePlan>() {
        let Some(failure) = plan.failure else { continue };
        let message = format!("the update to {} has stopped, because {failure}", plan.target);
        let next = "correct the cause (runbook SE0170), then run `selvedge update resume`";
        let finding =
            Finding::new(FindingKind::UpdateFailed, Subject::Named(&failure.group.name(state)), message, next);
        findings.insert(failure.group, finding.since(Some(failure.at_ms)));
    }
    findings.into_values().collect()
}

/// One finding for each cause that has stalled rollouts for long.
pub(crate) fn stalls(state: &State, now_ms: u64) -> Vec<Finding> {
    let mut findings = BTreeMap::new();
    for plan in state.rows::<UpdatePlan>() {
        if plan.stall_reason.is_empty() || now_ms.saturating_sub(plan.stalled_ms) < STALL_MS_MAX {
            continue;
        }
        let message = format!("the update to {} has stalled: {}", plan.target, plan.stall_reason);
        let next = "run `selvedge update` to see the groups that wait; correct the cause, or pause them";
        let finding = Finding::new(FindingKind::UpdateStalled, Subject::Named(&plan.group.name(state)), message, next);
        findings.entry(plan.stall_reason).or_insert(finding.since(Some(plan.stalled_ms)));
    }
    findings.into_values().collect()
}

async fn propose(context: &JobsContext, plan: &UpdatePlan, step: UpdateStep) -> Result<(), ProposeError> {
    let advance = AdvanceUpdate { group: plan.group, revision: plan.revision, step: Some(step) };
    context.cluster.propose(Asker::BROKER, Body::AdvanceUpdate(advance), None).await.map(drop)
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Actor;
    use selvedge_domain::command::{ChangeUpdates, FailUpdate, StartUpdate, Subject, UpdateChange};
    use selvedge_domain::rows::UpdateGroup;
    use selvedge_domain::testing::{NODE, Replica};

    use super::*;

    #[test]
    fn a_lasting_stall_is_one_finding_until_the_rollout_is_paused() {
        let mut replica = started();
        for group in [UpdateGroup::BROKERS, UpdateGroup::CLIENTS] {
            advance(&mut replica, group, UpdateStep::Stall("a broker is down".into()));
        }
        let due_ms = replica.now_ms + STALL_MS_MAX;
        assert!(stalls(&replica.state, due_ms - 1).is_empty());
        assert_eq!(stalls(&replica.state, due_ms).len(), 1);
        replica.done(replica.owner(), change(UpdateChange::Pause(())));
        assert!(stalls(&replica.state, due_ms).is_empty());
    }

    #[test]
    fn a_failure_that_stops_several_groups_is_one_finding_on_one_line() {
        let mut replica = started();
        let failure = FailUpdate { machine: Some(Subject::Broker(NODE).into()), reason: "disk\nfull".into() };
        advance(&mut replica, UpdateGroup::BROKERS, UpdateStep::Fail(failure));

        let messages: Vec<_> = findings(&replica.state).into_iter().map(|finding| finding.message).collect();
        assert_eq!(messages, [r"the update to 2.0.0 has stopped, because broker `b7` failed to update: disk\nfull"]);
        replica.done(replica.owner(), change(UpdateChange::Off(())));
        assert!(findings(&replica.state).is_empty());
    }

    fn started() -> Replica {
        let mut replica = Replica::new();
        let start = StartUpdate { version: "2.0.0".into(), ..StartUpdate::default() };
        replica.done(replica.owner(), change(UpdateChange::Start(start)));
        replica
    }

    fn change(change: UpdateChange) -> Body {
        Body::ChangeUpdates(ChangeUpdates { groups: Vec::new(), change: Some(change) })
    }

    fn advance(replica: &mut Replica, group: UpdateGroup, step: UpdateStep) {
        let revision = replica.state.update_plan(group).revision;
        replica.done(Actor::BROKER, Body::AdvanceUpdate(AdvanceUpdate { group, revision, step: Some(step) }));
    }
}
