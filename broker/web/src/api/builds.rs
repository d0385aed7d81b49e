//! Machines that run an older or newer build than the brokers.

use std::collections::BTreeMap;

use selvedge_api::health::Finding;
use selvedge_cluster::Status;
use selvedge_domain::State;
use selvedge_domain::rows::EnrolKind;

use super::some_of;
use crate::Context;
use crate::download::VersionOrder;

/// One finding for each kind of machine and build.
pub(super) fn findings(context: &Context, state: &State, status: &Status) -> Vec<Finding> {
    let brokers: Vec<_> = status.members.iter().filter_map(|member| member.build.as_deref()).collect();
    let attached = context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
    let mut by_build: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for (id, machine) in attached.iter().filter(|(_, it)| !brokers.contains(&it.build.as_str())) {
        let rows = EnrolKind::WITH_ID.into_iter().filter_map(|kind| Some((kind, state.enrolled(kind.subject(*id)?)?)));
        for (kind, row) in rows {
            by_build.entry((kind.as_str(), &machine.build)).or_default().push(row.name);
        }
    }
    by_build.into_iter().filter_map(|((kind, build), names)| finding(&brokers, kind, build, &names)).collect()
}

/// While brokers differ, any build from their oldest to their newest is fine.
fn finding(brokers: &[&str], kind: &str, build: &str, names: &[String]) -> Option<Finding> {
    let oldest = brokers.iter().min_by_key(|build| VersionOrder::of(build))?;
    let newest = brokers.iter().max_by_key(|build| VersionOrder::of(build))?;
    let order = VersionOrder::of(build);
    let build = if build.is_empty() { "an unknown build" } else { build };
    let subject = format!("{kind} {build}");
    let differing = format!("but these {kind}s run {build}: {}", some_of(names, "machines"));
    if order < VersionOrder::of(oldest) {
        let next = format!("upgrade them to the brokers' build; `selvedge {kind} list` shows each machine's build");
        Some(Finding::new("build_older", subject, format!("brokers run {oldest}, {differing}"), next))
    } else if order > VersionOrder::of(newest) {
        let next = "upgrade the brokers: `selvedge update start VERSION --group brokers`";
        Some(Finding::new("build_newer", subject, format!("brokers run {newest}, {differing}"), next))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(found.map(|finding| finding.kind).as_deref(), expected, "{build}");
        }
    }
}
