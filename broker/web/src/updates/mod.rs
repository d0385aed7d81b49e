//! Runs rollouts: observes the fleet, and proposes the steps that [`selvedge_domain::update`] plans.
//!
//! **Invariant:** all progress is in the log, so a new leader continues where the last one stopped.

mod backup;
mod driver;
mod observe;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use selvedge_api::health::Finding;
use selvedge_cluster::ProposeError;
use selvedge_domain::command::{AdvanceUpdate, UpdateStep};
use selvedge_domain::rows::UpdatePlan;
use selvedge_domain::{Asker, Body, State};

use crate::Context;

pub(crate) use backup::check_backup;
pub(crate) use observe::observe;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Continues rollouts while this broker leads, and writes the backups that they request. Never returns.
pub async fn drive(context: Arc<Context>) {
    tokio::join!(driver::run(&context), backup::run(&context));
}

/// One finding for each failure, however many groups it has stopped.
pub(crate) fn findings(state: &State) -> Vec<Finding> {
    let mut findings = BTreeMap::new();
    for plan in state.rows::<UpdatePlan>() {
        let Some(failure) = plan.failure else { continue };
        let message = format!("the update to {} has stopped, because {failure}", plan.target);
        let next = "correct the cause (runbook SE0170), then run `selvedge update resume`";
        let finding = Finding::new("update_failed", failure.group.name(state), message, next);
        findings.insert(failure.group, finding.since(Some(failure.at_ms)));
    }
    findings.into_values().collect()
}

async fn propose(context: &Context, plan: &UpdatePlan, step: UpdateStep) -> Result<(), ProposeError> {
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
    fn a_failure_that_stops_several_groups_is_one_finding_on_one_line() {
        let mut replica = Replica::new();
        let change = |change| Body::ChangeUpdates(ChangeUpdates { groups: Vec::new(), change: Some(change) });
        let start = StartUpdate { version: "2.0.0".into(), ..StartUpdate::default() };
        replica.done(replica.owner(), change(UpdateChange::Start(start)));
        let UpdatePlan { group, revision, .. } = replica.state.update_plan(UpdateGroup::BROKERS);
        let failure = FailUpdate { machine: Some(Subject::Broker(NODE).into()), reason: "disk\nfull".into() };
        let step = Some(UpdateStep::Fail(failure));
        replica.done(Actor::BROKER, Body::AdvanceUpdate(AdvanceUpdate { group, revision, step }));

        let messages: Vec<_> = findings(&replica.state).into_iter().map(|finding| finding.message).collect();
        assert_eq!(messages, [r"the update to 2.0.0 has stopped, because broker `b7` failed to update: disk\nfull"]);
        replica.done(replica.owner(), change(UpdateChange::Off(())));
        assert!(findings(&replica.state).is_empty());
    }
}
