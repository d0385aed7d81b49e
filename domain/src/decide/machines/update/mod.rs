//! Changes update plans. See [`crate::update`] for the invariants.

mod advance;
mod change;

use crate::decide::Draft;
use crate::rows::{EnrolKind, UpdateGroup, UpdatePlan};
use crate::state::Table;
use crate::{Event, Id, Rejected, RejectedCode, State};
pub(crate) use advance::advance;
pub(crate) use change::change;

/// Pauses every plan: the lost history may have stopped it, or the update may be the reason for the restore.
pub(crate) fn pause_after_restore(draft: &mut Draft) {
    let plans: Vec<UpdatePlan> = draft.state.rows().collect();
    for plan in plans {
        let paused = !plan.target.is_empty();
        save(draft, UpdatePlan { paused, attempts: Vec::new(), retries: Vec::new(), soak: None, ..plan });
    }
}

/// Deletes the plans of a deleted connector group, portal group or site.
pub(crate) fn forget_home(draft: &mut Draft, home: Id) {
    for key in EnrolKind::MACHINES.map(|kind| UpdateGroup::new(kind, home).key()) {
        if draft.state.stored(Table::UpdatePlan, &key).is_some() {
            draft.delete_quiet(Table::UpdatePlan, key);
        }
    }
}

/// Rejects what relies on the brokers' version while one of them can still switch back.
pub(crate) fn check_no_broker_updating(state: &State) -> Result<(), Rejected> {
    let Some(attempt) = state.update_plan(UpdateGroup::BROKERS).attempts.pop() else { return Ok(()) };
    let name = attempt.machine.name(state);
    Err(conflict(format!("broker `{name}` is being updated: wait until `selvedge update` shows that it has finished")))
}

/// Writes a plan if it has changed, and withdraws the offers that the change has ended.
fn save(draft: &mut Draft, mut plan: UpdatePlan) {
    let stored = draft.state.update_plan(plan.group);
    let is_stopped = plan.paused || plan.failure.is_some() || plan.target != stored.target;
    for attempt in &mut plan.attempts {
        let is_skipped = plan.skipped.contains(&attempt.machine) && !stored.skipped.contains(&attempt.machine);
        if attempt.withdrawn_ms == 0 && (is_stopped || is_skipped) {
            attempt.withdrawn_ms = draft.now_ms();
        }
    }
    if is_stopped || !plan.needs_backup {
        plan.backup_requested_ms = 0;
    }
    if plan != stored {
        plan.stall_reason.clear();
        plan.name = plan.group.name(draft.state);
        plan.revision = draft.next_id();
        draft.emit(Event::UpdatePlanPut(plan));
    }
}

fn conflict(message: impl Into<String>) -> Rejected {
    Rejected::new(RejectedCode::Conflict, message)
}
