//! Findings about connectors and instances that are online, but failing.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_core::routing::Failing;
use selvedge_domain::rows::{Connector, Segment};
use selvedge_domain::{Id, State};
use selvedge_proto::feature::EXIT;

use crate::JobsContext;

/// One finding for each ejected connector, and for each application with other failures.
pub(super) fn findings(context: &JobsContext, state: &State) -> Vec<Finding> {
    let indexes = context.decider.indexes(state);
    let finding = |it: &Failing| {
        let finding = if it.is_ejected && it.instance.is_none() {
            let subject = Subject::Machine { name: &it.name, id: it.connector };
            let next = match it.endpoint {
                Some(_) => "test the application from the connector's machine (SE0428)",
                None => "run `selvedge doctor` on the connector (SE0428)",
            };
            Finding::new(FindingKind::ConnectorEjected, subject, it.to_string(), next)
        } else {
            let name = indexes.segments.matched(it.endpoint.as_ref()?).into_iter().next()?.name;
            let message = format!("application `{name}` is degraded; {it}");
            let next = "check the application's servers and its `check` (SE0428)";
            Finding::new(FindingKind::ApplicationDegraded, Subject::Named(&name), message, next)
        };
        Some(finding.since(Some(it.since_ms)))
    };
    let mut failures = Vec::from_iter(context.routing.iter().flat_map(|routing| routing.lasting_failures()));
    failures.sort_unstable_by_key(|it| it.since_ms);
    let mut oldest = BTreeMap::new();
    for finding in failures.iter().filter_map(finding) {
        oldest.entry(finding.key()).and_modify(|(_, more)| *more += 1).or_insert((finding, 0));
    }
    let counted = oldest.into_values().map(|(finding, more)| match more {
        0 => finding,
        more => Finding { message: format!("{} (and {more} more like it)", finding.message), ..finding },
    });
    let no_exits = refusing_exits(context, state).into_iter().map(|(id, name)| {
        let message = format!("connector `{name}` is in the group of an exit, but refuses its traffic");
        let next = "add `exit = true` to its configuration file and restart it";
        Finding::new(FindingKind::ExitNotEnabled, Subject::Machine { name: &name, id }, message, next)
    });
    counted.chain(no_exits).collect()
}

/// The connectors that are in the group of an exit without `exit = true` in their own file, with their names.
fn refusing_exits(context: &JobsContext, state: &State) -> Vec<(Id, String)> {
    let exits = state.rows::<Segment>().filter(|segment| segment.exit && !segment.disabled);
    let groups = BTreeSet::from_iter(exits.flat_map(|exit| exit.connector_groups));
    let machines = context.edge.iter().flat_map(|edge| edge.machines());
    let refusing = machines.filter(|(_, machine)| !machine.features.iter().any(|feature| feature == EXIT));
    refusing
        .filter_map(|(id, _)| {
            let Connector { name, group, .. } = state.by_id(id)?;
            groups.contains(&group?).then_some((id, name))
        })
        .collect()
}
