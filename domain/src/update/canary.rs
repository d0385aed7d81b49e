//! Canaries update first, and must stay healthy for the soak time before the rest of their group follows.

use selvedge_types::Version;

use super::planner::Planner;
use super::{MINUTE_MS, Wait};
use crate::command::{FailUpdate, UpdateStep};
use crate::rows::{Soak, SoakPhase, UpdateMachine, UpdatePlan};

/// A canary that stays unhealthy for this long has failed.
const UNHEALTHY_MS_MAX: u64 = 5 * MINUTE_MS;

/// Which members the canaries let update.
pub(super) enum Gate {
    /// All members.
    Open,
    /// Only these canaries, of which at least one is connected.
    Named(Vec<UpdateMachine>),
    /// This many more members, which become canaries.
    Any(usize),
    /// None before this step.
    Step(UpdateStep),
}

impl Planner<'_> {
    pub fn canary_gate(&self, plan: &UpdatePlan, target: &Version) -> Result<Gate, Wait> {
        let has_passed = plan.soak.as_ref().is_some_and(|soak| soak.phase() == SoakPhase::Passed);
        if has_passed || (plan.canaries.named.is_empty() && plan.canaries.count == 0) {
            return Ok(Gate::Open);
        }
        if let Some(soak) = plan.soak.as_ref().filter(|soak| soak.machines.iter().all(|it| self.takes_part(plan, *it)))
        {
            return self.watch(plan, target, soak).map(Gate::Step);
        }
        let is_updated = |machine: UpdateMachine| {
            plan.attempt_of(machine).is_none() && self.fleet.get(machine).is_some_and(|it| it.has_reached(target))
        };
        let mut canaries = plan.canaries.named.clone();
        canaries.retain(|machine| self.takes_part(plan, *machine));
        if canaries.is_empty() {
            // If the named canaries are all gone, one other machine takes their place.
            let count = plan.canaries.count.max(1) as usize;
            let members = self.participants(plan).into_iter().map(|member| member.machine);
            canaries.extend(members.filter(|machine| is_updated(*machine)).take(count));
            if canaries.len() < count {
                return Ok(Gate::Any(count - canaries.len()));
            }
        }
        let remaining: Vec<_> = canaries.iter().copied().filter(|machine| !is_updated(*machine)).collect();
        if remaining.iter().any(|machine| self.fleet.get(*machine).is_some()) {
            return Ok(Gate::Named(remaining));
        }
        match remaining.first() {
            Some(offline) => Err(Wait::Canary(offline.name(self.state))),
            None => Ok(Gate::Step(soak_step(canaries, SoakPhase::Healthy))),
        }
    }

    /// Returns true if the canaries let a machine update.
    pub fn is_due(&self, plan: &UpdatePlan, machine: UpdateMachine) -> bool {
        let Some(target) = plan.target_version() else { return false };
        match self.canary_gate(plan, &target) {
            Ok(Gate::Open) => true,
            Ok(Gate::Named(canaries)) => canaries.contains(&machine),
            Ok(Gate::Any(count)) => count > plan.attempts.len(),
            Ok(Gate::Step(_)) | Err(_) => false,
        }
    }

    fn takes_part(&self, plan: &UpdatePlan, machine: UpdateMachine) -> bool {
        machine.group(self.state) == Some(plan.group)
            && !plan.skipped.contains(&machine)
            && self.fleet.get(machine).is_none_or(|it| it.unsupported.is_none())
    }

    fn watch(&self, plan: &UpdatePlan, target: &Version, soak: &Soak) -> Result<UpdateStep, Wait> {
        let lost = |canary| self.lost_target(plan, target, canary);
        let unhealthy = soak.machines.iter().copied().find(|machine| match self.fleet.get(*machine) {
            Some(observed) => !observed.is_healthy || !observed.has_reached(target) || lost(*machine).is_some(),
            None => !machine.may_be_offline(self.state),
        });
        let is_interrupted = soak.phase() == SoakPhase::Interrupted;
        let left_ms = soak.since_ms.saturating_add(plan.soak_ms).saturating_sub(self.now_ms);
        let phase = match unhealthy {
            None if is_interrupted => SoakPhase::Healthy,
            None if left_ms == 0 => match soak.machines.first() {
                // Laptops may be offline, but a version that cuts all of them off must not pass.
                Some(first) if soak.machines.iter().all(|machine| self.fleet.get(*machine).is_none()) => {
                    return Err(Wait::Canary(first.name(self.state)));
                }
                _ => SoakPhase::Passed,
            },
            None => return Err(Wait::Soak(left_ms)),
            Some(_) if !is_interrupted => SoakPhase::Interrupted,
            Some(_) if self.has_timed_out(soak.since_ms, UNHEALTHY_MS_MAX) => {
                let reason = match unhealthy.and_then(lost) {
                    Some(lost) => {
                        format!("this canary cannot reach `{lost}`, unlike connectors on the previous version")
                    }
                    None => "this canary did not stay connected and healthy on the new version".to_owned(),
                };
                return Ok(UpdateStep::Fail(FailUpdate { machine: unhealthy, reason }));
            }
            Some(machine) => return Err(Wait::Canary(machine.name(self.state))),
        };
        Ok(soak_step(soak.machines.clone(), phase))
    }

    /// A destination that a canary cannot reach, although all that have checked it on the previous version can.
    fn lost_target(&self, plan: &UpdatePlan, target: &Version, canary: UpdateMachine) -> Option<String> {
        let mut older = self.participants(plan);
        older.retain(|member| !member.observed.has_reached(target));
        let is_reachable = |destination: &String| {
            let mut results = older.iter().filter_map(|member| member.observed.reaches.get(destination)).peekable();
            results.peek().is_some() && results.all(|is_up| *is_up)
        };
        let mut results = self.fleet.get(canary)?.reaches.iter();
        results.find(|(destination, is_up)| !**is_up && is_reachable(destination)).map(|(lost, _)| lost.clone())
    }
}

/// The log entry supplies the time.
fn soak_step(machines: Vec<UpdateMachine>, phase: SoakPhase) -> UpdateStep {
    UpdateStep::Soak(Soak { machines, phase: phase as i32, since_ms: 0 })
}
