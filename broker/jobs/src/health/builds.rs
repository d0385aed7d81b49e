//! Machines that run an older or newer build than the brokers.

use std::collections::BTreeMap;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_context::names::some_of;
use selvedge_cluster::Status;
use selvedge_domain::State;
use selvedge_domain::rows::{EnrolKind, UpdateGroup, UpdateMachine, UpdatePlan};

use crate::JobsContext;
use crate::releases::VersionOrder;

pub(crate) struct Report {
    /// One for each kind of machine and build.
    pub findings: Vec<Finding>,
    /// Names the machines of active rollouts, which may wait days for their window and must not raise an alert.
    pub note: Option<String>,
}

pub(crate) fn examine(context: &JobsContext, state: &State, status: &Status) -> Report {
    let brokers: Vec<_> = status.members.iter().filter_map(|member| member.build.as_deref()).collect();
    let attached = context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
    let mut by_build: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    let mut planned = Vec::new();
    for (id, machine) in attached.iter().filter(|(_, it)| !brokers.contains(&it.build.as_str())) {
        for kind in EnrolKind::WITH_ID {
            let Some(subject) = kind.subject(*id) else { continue };
            let Some(row) = state.enrolled(subject) else { continue };
            let plan = UpdateGroup::of(state, subject).map(|group| state.update_plan(group));
            if plan.is_some_and(|plan| is_planned(&plan, UpdateMachine::from(subject), &machine.build)) {
                planned.push(row.name);
            } else {
                by_build.entry((kind.as_str(), &machine.build)).or_default().push(row.name);
            }
        }
    }
    let findings = by_build.into_iter().filter_map(|((kind, build), names)| finding(&brokers, kind, build, &names));
    let note = format!("not updated yet: {}; `selvedge update` shows why", some_of(&planned, "machines"));
    Report { findings: findings.collect(), note: (!planned.is_empty()).then_some(note) }
}

fn is_planned(plan: &UpdatePlan, machine: UpdateMachine, build: &str) -> bool {
    let is_behind =
        plan.target_version().is_some_and(|target| VersionOrder::of(build) < VersionOrder::of(&target.to_string()));
    is_behind && plan.is_active() && !plan.skipped.contains(&machine)
}

/// While brokers differ, any build from their oldest to their newest is fine.
fn finding(brokers: &[&str], kind: &str, build: &str, names: &[String]) -> Option<Finding> {
    let oldest = brokers.iter().min_by_key(|build| VersionOrder::of(build))?;
    let newest = brokers.iter().max_by_key(|build| VersionOrder::of(build))?;
    let order = VersionOrder::of(build);
    let build = if build.is_empty() { "an unknown build" } else { build };
    let subject = Subject::Build { kind, build };
    let differing = format!("but these {kind}s run {build}: {}", some_of(names, "machines"));
    if order < VersionOrder::of(oldest) {
        let next = format!("upgrade them to the brokers' build; `selvedge {kind} list` shows each machine's build");
        Some(Finding::new(FindingKind::BuildOlder, subject, format!("brokers run {oldest}, {differing}"), next))
    } else if order > VersionOrder::of(newest) {
        let next = "upgrade the brokers: `selvedge update start VERSION --group brokers`";
        Some(Finding::new(FindingKind::BuildNewer, subject, format!("brokers run {newest}, {differing}"), next))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_planned_while_an_active_rollout_has_a_newer_version_for_it() {
        let machine = UpdateMachine::default();
        let plan = UpdatePlan { target: "1.1.0".to_owned(), ..UpdatePlan::default() };
        assert!(is_planned(&plan, machine, "1.0.0"));
        assert!(!is_planned(&plan, machine, "1.1.0"));
        assert!(!is_planned(&UpdatePlan { paused: true, ..plan.clone() }, machine, "1.0.0"));
        assert!(!is_planned(&UpdatePlan { skipped: vec![machine], ..plan }, machine, "1.0.0"));
    }

    #[test]
    fn only_builds_outside_the_range_of_the_brokers_are_reported() {
        for (build, expected) in [
            ("", Some("build_older")),
            ("0.9.0-rc.1", Some("build_older")),
            ("0.9.0", None),
            ("0.10.0-rc.1", None),
            ("0.10.0", None),
            ("0.10.1", Some("build_newer")),
        ] {
            let found = finding(&["0.10.0", "0.9.0"], "connector", build, &["dc-1".to_owned()]);
            assert_eq!(found.map(|finding| finding.kind.to_string()).as_deref(), expected, "{build}");
        }
    }
}
