//! The backup before the first broker updates. It is requested through the log, because the leader may write none.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_context::Problem;
use selvedge_domain::command::{FailUpdate, UpdateStep};
use selvedge_domain::rows::UpdateGroup;
use selvedge_proto::jobs;

use super::{POLL_INTERVAL, propose};
use crate::JobsContext;

/// A failure is quicker than a backup, so its report waits this long for another broker to succeed.
const FAILURE_DELAY: Duration = Duration::from_secs(60);

/// Checks that this broker can write the backup.
pub fn check_backup(context: &JobsContext) -> Result<(), Problem> {
    let cause = match context.backups.get().map(|backups| backups.load_key(&context.cluster.state())) {
        Some(Ok(_)) => return Ok(()),
        Some(Err(error)) => error.to_string(),
        None => "this broker writes none: send the request to an issuer that has backups enabled".to_owned(),
    };
    Err(Problem::conflict(format!("brokers are updated after a backup, but {cause}, or add `--without-backup`")))
}

/// Every broker that can write a backup answers a request, and the first result counts.
pub async fn back_up_on_request(context: Arc<JobsContext>) {
    let context = &context;
    loop {
        jobs::pause(POLL_INTERVAL).await;
        let Some(backups) = context.backups.get() else { continue };
        let requested_ms = context.cluster.state().update_plan(UpdateGroup::BROKERS).backup_requested_ms;
        if requested_ms == 0 || !backups.has_key(&context.cluster.state()) {
            continue;
        }
        let step = match backups.clone().create(context.clone()).await {
            Ok(file) => {
                backups.audit(context, &file.location, "done").await;
                UpdateStep::BackedUp(())
            }
            Err(error) => {
                backups.audit(context, &backups.location(), "failed").await;
                if context.cluster.status().members.len() > 1 {
                    tokio::time::sleep(FAILURE_DELAY).await;
                }
                UpdateStep::Fail(FailUpdate { machine: None, reason: format!("{error} (SE0140)") })
            }
        };
        report(context, requested_ms, step).await;
    }
}

/// Returns once this broker's own state shows the request as closed, so that it writes no second backup.
async fn report(context: &JobsContext, requested_ms: u64, step: UpdateStep) {
    loop {
        let plan = context.cluster.state().update_plan(UpdateGroup::BROKERS);
        if plan.backup_requested_ms != requested_ms {
            return;
        }
        if let Err(error) = propose(context, &plan, step.clone()).await {
            tracing::debug!(%error, "cannot record the result of the backup; retrying");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
