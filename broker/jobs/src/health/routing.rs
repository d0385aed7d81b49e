//! Findings about connectors and instances that are online, but failing.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_core::routing::Failing;
use selvedge_domain::rows::{Connector, Segment};
use selvedge_domain::{Id, State};
use selvedge_proto::feature::{EXIT, INSTANCES, OFFLINE};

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
    let ignoring = too_old(context, state, INSTANCES, "`check` and `balance`", |it| it.check.is_some() || it.balance);
    let offline = too_old(context, state, OFFLINE, "`offline_for`", |it| it.offline_ms > 0);
    let no_exits = lacking(context, state, EXIT, |it| it.exit && !it.disabled).into_iter().map(|(id, name)| {
        let message = format!("connector `{name}` is in the group of an exit, but refuses its traffic");
        let next =
            "add `exit = true` to its configuration file and restart it; an earlier release must be upgraded first";
        Finding::new(FindingKind::ExitNotEnabled, Subject::Machine { name: &name, id }, message, next)
    });
    counted.chain(ignoring).chain(offline).chain(no_exits).collect()
}

fn too_old(
    context: &JobsContext,
    state: &State,
    needed: &str,
    fields: &str,
    uses: fn(&Segment) -> bool,
) -> Vec<Finding> {
    let finding = |(id, name): (Id, String)| {
        let message = format!("connector `{name}` ignores the {fields} of its applications");
        Finding::new(
            FindingKind::ConnectorTooOld,
            Subject::Machine { name: &name, id },
            message,
            "upgrade the connector",
        )
    };
    lacking(context, state, needed, uses).into_iter().map(finding).collect()
}

/// The connectors without a feature that one of their applications needs, with their names.
fn lacking(context: &JobsContext, state: &State, needed: &str, uses: fn(&Segment) -> bool) -> Vec<(Id, String)> {
    let demanding = state.rows::<Segment>().filter(uses);
    let groups = BTreeSet::from_iter(demanding.flat_map(|it| it.connector_groups));
    let machines = context.edge.iter().flat_map(|edge| edge.machines());
    let old = machines.filter(|(_, it)| !it.features.iter().any(|feature| feature == needed));
    old.filter_map(|(id, _)| {
        let Connector { name, group, .. } = state.by_id(id)?;
        groups.contains(&group?).then_some((id, name))
    })
    .collect()
}
