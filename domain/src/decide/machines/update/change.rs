//! An administrator's changes to update plans.

use std::collections::BTreeSet;

use selvedge_types::Version;

use super::{conflict, save};
use crate::command::{ChangeUpdates, ConfigureUpdates, UpdateChange};
use crate::decide::{Draft, invalid, not_found};
use crate::rows::{Canaries, SoakPhase, UpdateGroup, UpdateMachine, UpdatePlan};
use crate::update::{MINUTE_MS, Window};
use crate::{Permission, Rejected, State};

/// Canaries of a group, and also its skipped machines.
const LISTED_MAX: usize = 100;
const SOAK_DAYS_MAX: u64 = 30;
const SOURCE_BYTES_MAX: usize = 1_024;

pub(crate) fn change(draft: &mut Draft, command: &ChangeUpdates) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let change = command.change.as_ref().ok_or_else(|| invalid("the change is missing"))?;
    let mut groups = BTreeSet::from_iter(UpdateGroup::all(draft.state));
    if let Some(unknown) = command.groups.iter().find(|group| !groups.contains(group)) {
        return Err(not_found("update group", unknown.name(draft.state)));
    }
    if !command.groups.is_empty() {
        groups = command.groups.iter().copied().collect();
    }
    check(draft.state, &groups, change)?;
    for group in UpdateGroup::all(draft.state) {
        let mut plan = draft.state.update_plan(group);
        if groups.contains(&group) {
            apply(draft.state, &mut plan, change)?;
        }
        match change {
            UpdateChange::Start(start) if group == UpdateGroup::BROKERS => {
                plan.source = start.source.clone().unwrap_or(plan.source);
            }
            UpdateChange::Resume(_) => plan.failure = plan.failure.filter(|it| !groups.contains(&it.group)),
            _ => {}
        }
        save(draft, plan);
    }
    Ok(())
}

fn check(state: &State, groups: &BTreeSet<UpdateGroup>, change: &UpdateChange) -> Result<(), Rejected> {
    match change {
        UpdateChange::Start(start) => {
            start.version.parse::<Version>().map_err(|error| invalid(error.to_string()))?;
            start.source.as_deref().filter(|source| !source.is_empty()).map_or(Ok(()), check_source)
        }
        UpdateChange::Configure(settings) => check_settings(state, groups, settings),
        UpdateChange::Resume(_) if groups.iter().all(|group| state.update_plan(*group).target.is_empty()) => {
            Err(conflict("there is no update to resume: run `selvedge update start VERSION`"))
        }
        UpdateChange::Resume(resume) => check_members(state, groups, &resume.skip),
        UpdateChange::Pause(()) | UpdateChange::Off(()) => Ok(()),
    }
}

/// The URL is stored and audited in plain text, so it must have no place for a credential.
fn check_source(url: &str) -> Result<(), Rejected> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    let host = rest.and_then(|rest| rest.split('/').next());
    let is_plain = url.len() <= SOURCE_BYTES_MAX && url.chars().all(|c| c.is_ascii_graphic() && !"?#".contains(c));
    if is_plain && host.is_some_and(|host| !host.is_empty() && !host.contains('@')) {
        return Ok(());
    }
    Err(invalid("the source must be an `https://` or `http://` URL without a user name, password or query"))
}

fn check_settings(state: &State, groups: &BTreeSet<UpdateGroup>, settings: &ConfigureUpdates) -> Result<(), Rejected> {
    if let Some(window) = settings.window.as_deref().filter(|window| !window.is_empty()) {
        window.parse::<Window>().map_err(|error| invalid(error.to_string()))?;
    }
    if settings.soak_ms.is_some_and(|ms| ms > SOAK_DAYS_MAX * 24 * 60 * MINUTE_MS) {
        return Err(invalid(format!("the soak time must be at most {SOAK_DAYS_MAX} days")));
    }
    let Some(canaries) = &settings.canaries else { return Ok(()) };
    if canaries.count > 0 && !canaries.named.is_empty() {
        return Err(invalid("give either the number of canaries or their names"));
    }
    if canaries.named.len().max(canaries.count as usize) > LISTED_MAX {
        return Err(invalid(format!("a group has at most {LISTED_MAX} canaries")));
    }
    check_members(state, groups, &canaries.named)
}

fn check_members(state: &State, groups: &BTreeSet<UpdateGroup>, machines: &[UpdateMachine]) -> Result<(), Rejected> {
    match machines.iter().find(|machine| machine.group(state).is_none_or(|group| !groups.contains(&group))) {
        Some(machine) => Err(invalid(format!("`{}` is not in the selected update groups", machine.name(state)))),
        None => Ok(()),
    }
}

fn apply(state: &State, plan: &mut UpdatePlan, change: &UpdateChange) -> Result<(), Rejected> {
    match change {
        UpdateChange::Start(start) => {
            set_target(plan, &start.version);
            plan.needs_backup = plan.group == UpdateGroup::BROKERS && !start.without_backup;
            plan.backed_up_ms = 0;
        }
        UpdateChange::Configure(settings) => {
            if let Some(window) = &settings.window {
                plan.window.clone_from(window);
            }
            plan.soak_ms = settings.soak_ms.unwrap_or(plan.soak_ms);
            if let Some(given) = &settings.canaries {
                let canaries = Canaries { named: members(state, plan.group, given.named.clone()), count: given.count };
                if canaries != plan.canaries {
                    plan.canaries = canaries;
                    plan.soak = None;
                }
            }
        }
        UpdateChange::Pause(()) => plan.paused = !plan.target.is_empty(),
        UpdateChange::Resume(request) => {
            resume(plan);
            plan.skipped = members(state, plan.group, [plan.skipped.as_slice(), request.skip.as_slice()].concat());
            if plan.skipped.len() > LISTED_MAX {
                return Err(invalid(format!("a group skips at most {LISTED_MAX} machines")));
            }
        }
        UpdateChange::Off(()) => {
            set_target(plan, "");
            plan.needs_backup = false;
        }
    }
    Ok(())
}

fn set_target(plan: &mut UpdatePlan, target: &str) {
    resume(plan);
    if plan.target != target {
        plan.target = target.to_owned();
        plan.skipped.clear();
        plan.soak = None;
    }
}

fn resume(plan: &mut UpdatePlan) {
    // Nobody watched the canaries meanwhile.
    if !plan.is_active() {
        plan.soak.take_if(|soak| soak.phase() != SoakPhase::Passed);
    }
    plan.paused = false;
    plan.failure = None;
    plan.retries.clear();
}

fn members(state: &State, group: UpdateGroup, mut machines: Vec<UpdateMachine>) -> Vec<UpdateMachine> {
    machines.retain(|machine| machine.group(state) == Some(group));
    machines.sort_unstable();
    machines.dedup();
    machines
}
