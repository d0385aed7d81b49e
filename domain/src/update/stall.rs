//! Notes the waits that may need an administrator, so that every broker can report those that last.

use super::planner::Planner;
use super::{Assessment, Status, Wait};
use crate::command::UpdateStep;
use crate::rows::UpdateGroup;

impl Planner<'_> {
    /// The step that records or clears a group's stall, if its plan is out of date.
    pub fn stall_step(&self, group: &Assessment, all: &[Assessment]) -> Option<UpdateStep> {
        let reason = match &group.status {
            Status::Waiting(wait) if self.is_stall(group, wait, all) => wait.to_string(),
            _ => String::new(),
        };
        (reason != group.plan.stall_reason).then_some(UpdateStep::Stall(reason))
    }

    fn is_stall(&self, group: &Assessment, wait: &Wait, all: &[Assessment]) -> bool {
        let plan = &group.plan;
        let is_idle = |other: &Assessment| matches!(other.status, Status::Off | Status::Paused | Status::Done);
        let is_unplanned = match wait {
            // These are expected, or end in a failure of their own.
            Wait::Window(_) | Wait::Soak(_) | Wait::Sessions(_) | Wait::Retry(_) | Wait::Backup => false,
            Wait::UnhealthyBroker(_) | Wait::Reconnecting | Wait::WindowsApart { .. } => true,
            Wait::Canary(_) => plan.group != UpdateGroup::CLIENTS,
            Wait::Busy(_) => plan.group != UpdateGroup::CLIENTS && all.iter().all(|it| it.plan.attempts.is_empty()),
            Wait::OlderBroker(_) => all.iter().any(|it| it.plan.group == UpdateGroup::BROKERS && is_idle(it)),
            Wait::SharedHost { group: name, .. } => {
                all.iter().find(|other| other.plan.group.name(self.state) == *name).is_some_and(|other| {
                    let disagrees = plan.group != UpdateGroup::BROKERS && other.plan.target != plan.target;
                    disagrees || (is_idle(other) && other.plan.is_in_window(self.now_ms))
                })
            }
        };
        let Some(target) = plan.target_version().filter(|_| is_unplanned) else { return false };
        self.participants(plan).iter().any(|member| !member.observed.has_reached(&target))
    }
}
