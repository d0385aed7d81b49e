//! The steps of a rollout. The limits are checked again here, because a leader may have planned on an older state.

use super::{check_no_broker_updating, conflict, save};
use crate::command::{AdvanceUpdate, BeginAttempts, FailUpdate, SettleAttempts, UpdateStep};
use crate::decide::{Draft, invalid};
use crate::rows::{BrokerRole, Soak, UpdateAttempt, UpdateFailure, UpdateGroup, UpdatePlan, UpdateRetry};
use crate::update::MINUTE_MS;
use crate::{Rejected, printable};

/// Beyond this, a plan forgets its oldest retry.
const RETRIES_MAX: usize = 100;
const RETRY_DELAY_MINUTES_MAX: u64 = 60;
const REASON_CHARS_MAX: usize = 600;

pub(crate) fn advance(draft: &mut Draft, command: &AdvanceUpdate) -> Result<(), Rejected> {
    draft.need_broker()?;
    let step = command.step.as_ref().ok_or_else(|| invalid("the step is missing"))?;
    let ends_backup = matches!(step, UpdateStep::BackedUp(()) | UpdateStep::Fail(FailUpdate { machine: None, .. }));
    if !ends_backup || draft.need_broker_role(BrokerRole::Issuer).is_err() {
        draft.need_broker_role(BrokerRole::Voter)?;
    }
    let plan = draft.state.row::<UpdatePlan>(&command.group.key()).filter(|plan| plan.revision == command.revision);
    let mut plan = plan.ok_or_else(|| conflict("the update plan has changed"))?;
    if ends_backup && plan.backup_requested_ms == 0 {
        return Err(conflict("no backup was requested"));
    }
    match step {
        UpdateStep::Begin(attempts) => return begin(draft, plan, attempts),
        UpdateStep::Fail(failure) => return fail(draft, plan, failure),
        UpdateStep::Settle(attempts) => settle(draft, &mut plan, attempts),
        UpdateStep::Soak(soak) => plan.soak = Some(Soak { since_ms: draft.now_ms(), ..soak.clone() }),
        UpdateStep::RequestBackup(()) => {
            plan.needs_backup = true;
            plan.backup_requested_ms = draft.now_ms();
        }
        UpdateStep::BackedUp(()) => {
            plan.needs_backup = false;
            plan.backed_up_ms = draft.now_ms();
        }
        UpdateStep::Stall(reason) => {
            plan.stall_reason.clone_from(reason);
            plan.stalled_ms = draft.now_ms();
            draft.put_quiet(&plan);
        }
    }
    save(draft, plan);
    Ok(())
}

fn begin(draft: &mut Draft, mut plan: UpdatePlan, begin: &BeginAttempts) -> Result<(), Rejected> {
    if !plan.is_active() || plan.needs_backup {
        return Err(conflict("the update is off, paused, stopped or waiting for a backup"));
    }
    check_no_broker_updating(draft.state)?;
    let last = *begin.machines.last().ok_or_else(|| invalid("the machines are missing"))?;
    let attempt = UpdateAttempt {
        // Sequence numbers repeat after a restore, and cluster time can stand still. Their sum does neither.
        number: draft.now_ms().saturating_add(draft.next_id().seq),
        version: plan.target.clone(),
        started_ms: draft.now_ms(),
        extended_ms: draft.now_ms(),
        ..UpdateAttempt::default()
    };
    for &machine in &begin.machines {
        if machine.group(draft.state) != Some(plan.group) || plan.skipped.contains(&machine) {
            return Err(conflict(format!("`{machine}` is skipped or has left the group")));
        }
        add(&mut plan, UpdateAttempt { machine, ..attempt.clone() })?;
    }
    save(draft, plan);
    for &machine in &begin.cohosted {
        let group = machine.group(draft.state).ok_or_else(|| conflict(format!("`{machine}` has left its group")))?;
        let mut other = draft.state.update_plan(group);
        add(&mut other, UpdateAttempt { machine, restarts_with: Some(last), ..attempt.clone() })?;
        save(draft, other);
    }
    Ok(())
}

fn add(plan: &mut UpdatePlan, attempt: UpdateAttempt) -> Result<(), Rejected> {
    let is_busy = plan.attempts.len() >= plan.group.attempts_max() || plan.attempt_of(attempt.machine).is_some();
    if is_busy || plan.paused || plan.failure.is_some() {
        return Err(conflict(format!("the group of `{}` is busy, paused or stopped", attempt.machine)));
    }
    plan.attempts.push(attempt);
    Ok(())
}

fn fail(draft: &mut Draft, mut plan: UpdatePlan, failed: &FailUpdate) -> Result<(), Rejected> {
    if plan.target.is_empty() {
        return Err(conflict("updates are off in this group"));
    }
    let failure = UpdateFailure {
        group: plan.group,
        machine: failed.machine,
        name: failed.machine.map_or_else(String::new, |machine| machine.name(draft.state)),
        reason: printable::line(&failed.reason).chars().take(REASON_CHARS_MAX).collect(),
        at_ms: draft.now_ms(),
    };
    plan.attempts.retain(|attempt| Some(attempt.machine) != failed.machine);
    plan.retries.retain(|retry| Some(retry.machine) != failed.machine);
    // Users control their laptops, and must not be able to stop the updates of servers.
    // The brokers have finished before any other machine can fail.
    let is_stopped_too = |other: &UpdatePlan| {
        plan.group != UpdateGroup::CLIENTS
            && ![plan.group, UpdateGroup::BROKERS].contains(&other.group)
            && other.target == plan.target
            && other.failure.is_none()
    };
    let others: Vec<_> = draft.state.rows::<UpdatePlan>().filter(is_stopped_too).collect();
    for stopped in std::iter::once(plan).chain(others) {
        save(draft, UpdatePlan { failure: Some(failure.clone()), ..stopped });
    }
    Ok(())
}

fn settle(draft: &mut Draft, plan: &mut UpdatePlan, settle: &SettleAttempts) {
    let now_ms = draft.now_ms();
    if !settle.extended.is_empty() {
        for attempt in plan.attempts.iter_mut().filter(|attempt| settle.extended.contains(&attempt.machine)) {
            attempt.extended_ms = now_ms;
        }
        // A slow download needs no audit record.
        draft.put_quiet(&*plan);
    }
    plan.retries.retain(|retry| !settle.ended.contains(&retry.machine));
    if !settle.updated.is_empty() {
        plan.updated.clear();
    }
    for mut attempt in std::mem::take(&mut plan.attempts) {
        if settle.updated.contains(&attempt.machine) {
            let name = attempt.machine.name(draft.state);
            plan.updated.push(format!("{} {name} to {}", plan.group.noun(), attempt.version));
        }
        if attempt.withdrawn_ms == 0 && settle.withdrawn.contains(&attempt.machine) {
            attempt.withdrawn_ms = now_ms;
        }
        if settle.postponed.contains(&attempt.machine) {
            schedule_retry(&mut plan.retries, &attempt, now_ms);
        } else if !settle.ended.contains(&attempt.machine) {
            plan.attempts.push(attempt);
        }
    }
}

fn schedule_retry(retries: &mut Vec<UpdateRetry>, attempt: &UpdateAttempt, now_ms: u64) {
    let machine = attempt.machine;
    let earlier = retries.iter().find(|retry| retry.machine == machine).map_or(0, |retry| retry.count);
    retries.retain(|retry| retry.machine != machine);
    if retries.len() >= RETRIES_MAX {
        retries.remove(0);
    }
    let at_ms = now_ms.saturating_add(2_u64.saturating_pow(earlier).min(RETRY_DELAY_MINUTES_MAX) * MINUTE_MS);
    retries.push(UpdateRetry { machine, count: earlier.saturating_add(1), at_ms, number: attempt.number });
}
