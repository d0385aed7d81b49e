//! Machines that run an older or newer build than the brokers.

use std::collections::BTreeMap;

use selvedge_api::health::Finding;
use selvedge_cluster::Status;
use selvedge_domain::State;
use selvedge_domain::rows::EnrolKind;

use super::some_of;
use crate::Context;
use crate::download::VersionOrder;

/// One finding for each kind of machine and build. While brokers differ, any build from their oldest to their newest is fine.
pub(super) fn findings(context: &Context, state: &State, status: &Status) -> Vec<Finding> {
    let brokers = status.members.iter().filter_map(|member| member.build.as_deref());
    let Some(oldest) = brokers.clone().min_by_key(|build| VersionOrder::of(build)) else { return Vec::new() };
    let newest = brokers.max_by_key(|build| VersionOrder::of(build)).unwrap_or(oldest);
    let expected = VersionOrder::of(oldest)..=VersionOrder::of(newest);
    let attached = context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
    let mut differing: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for (id, machine) in attached.iter().filter(|(_, it)| !expected.contains(&VersionOrder::of(&it.build))) {
        let rows = EnrolKind::WITH_ID.into_iter().filter_map(|kind| Some((kind, state.enrolled(kind.subject(*id)?)?)));
        for (kind, row) in rows {
            differing.entry((kind.as_str(), &machine.build)).or_default().push(row.name);
        }
    }
    let finding = |((kind, build), names): ((&str, &str), Vec<String>)| {
        let is_newer = VersionOrder::of(build) > *expected.end();
        let current = if is_newer { newest } else { oldest };
        let build = if build.is_empty() { "an unknown build" } else { build };
        let message = format!("brokers run {current}, but these {kind}s run {build}: {}", some_of(&names, "machines"));
        if is_newer {
            let next = format!("upgrade the brokers: `selvedge update start {build} --group brokers`");
            return Finding::new("build_newer", format!("{kind} {build}"), message, next);
        }
        let next = format!("upgrade them to the brokers' build; `selvedge {kind} list` shows each machine's build");
        Finding::new("build_older", format!("{kind} {build}"), message, next)
    };
    differing.into_iter().map(finding).collect()
}
