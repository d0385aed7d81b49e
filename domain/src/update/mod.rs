//! Rolling updates: which machine installs a new version, and when.
//!
//! Administrators set a plan for each group. The leader observes the fleet, and proposes the steps that [`assess`]
//! returns. Plans only choose the time: each machine verifies the release itself.
//!
//! **Invariant:** at most one server of a group has an update in progress, until it is back or has failed.
//! **Invariant:** no other machine is offered a version before every broker runs it.
//! **Invariant:** a paused or failed plan offers nothing, and a withdrawn offer never returns.

mod attempt;
mod canary;
mod fleet;
mod group;
mod planner;
mod stall;
mod status;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, BTreeSet};

use selvedge_types::Version;

use crate::State;
use crate::command::Subject;
use crate::rows::{UpdateAttempt, UpdateGroup, UpdateMachine, UpdatePlan};

pub use fleet::{Fleet, Observed, Report, Stage};
pub use planner::assess;
pub use status::{Assessment, Status, Wait};
pub use window::{InvalidWindow, Window};

pub(crate) const MINUTE_MS: u64 = 60_000;
const SOAK_MS_DEFAULT: u64 = 10 * MINUTE_MS;

impl State {
    /// A group's plan. Updates are off in a group that never had one.
    pub fn update_plan(&self, group: UpdateGroup) -> UpdatePlan {
        self.row(&group.key()).unwrap_or_else(|| UpdatePlan { group, soak_ms: SOAK_MS_DEFAULT, ..Default::default() })
    }

    /// The update that a machine should install now.
    pub fn update_offer(&self, subject: Subject) -> Option<UpdateAttempt> {
        let plan = self.update_plan(UpdateGroup::of(self, subject)?);
        plan.attempt_of(subject.into()).filter(|it| it.is_offered() && self.rolled_back_ms().is_none()).cloned()
    }

    /// Every machine that should install an update now.
    pub fn update_offers(&self) -> BTreeMap<Subject, UpdateAttempt> {
        let subjects = self.rows::<UpdatePlan>().flat_map(|plan| plan.attempts).filter_map(|it| it.machine.subject);
        subjects.filter_map(|subject| Some((subject, self.update_offer(subject)?))).collect()
    }

    /// The URL that brokers fetch releases from.
    pub fn update_source(&self) -> Option<String> {
        Some(self.update_plan(UpdateGroup::BROKERS).source).filter(|source| !source.is_empty())
    }

    /// The targets of all groups.
    pub fn update_targets(&self) -> BTreeSet<Version> {
        self.rows::<UpdatePlan>().filter_map(|plan| plan.target_version()).collect()
    }
}

impl UpdatePlan {
    /// The version to install; none while updates are off.
    pub fn target_version(&self) -> Option<Version> {
        self.target.parse().ok()
    }

    /// Returns true if the plan has a target, and is neither paused nor stopped by a failure.
    pub fn is_active(&self) -> bool {
        !self.target.is_empty() && !self.paused && self.failure.is_none()
    }

    /// A machine's update in progress.
    pub fn attempt_of(&self, machine: UpdateMachine) -> Option<&UpdateAttempt> {
        self.attempts.iter().find(|attempt| attempt.machine == machine)
    }

    fn leaves_out(&self, machine: UpdateMachine) -> bool {
        self.target.is_empty() || self.skipped.contains(&machine)
    }

    fn is_in_window(&self, now_ms: u64) -> bool {
        self.window.is_empty() || self.window.parse::<Window>().is_ok_and(|window| window.contains(now_ms))
    }

    /// A window is the administrator's consent to interrupt a client's sessions.
    fn spares_sessions_of(&self, observed: &Observed) -> bool {
        self.group == UpdateGroup::CLIENTS && self.window.is_empty() && observed.has_sessions
    }
}

impl UpdateAttempt {
    fn is_offered(&self) -> bool {
        self.withdrawn_ms == 0 && self.restarts_with.is_none()
    }
}
