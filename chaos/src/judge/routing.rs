//! Judges of how brokers treat a connector that is online, but failing.

use std::collections::BTreeSet;

use super::audit::{of_kind, writer};
use crate::observed::{Injected, Observed, Received, seconds};
use crate::plan::{Deployment, Kind};

/// A short session that ends within this time has not suffered.
const PROMPT_MS: u64 = 3_000;

/// Each broker may send this many sessions to a connector during its fault, not counting those that it completes promptly.
/// `health` must report the ejection.
pub(super) fn misrouted(deployment: &Deployment, observed: &Observed, count_max: usize) -> Vec<String> {
    let mut found = Vec::new();
    for (fault, connector) in faulty(deployment, observed) {
        let (name, during) = (deployment.name(connector), fault.begin_ms..fault.end_ms);
        let closes = of_kind(observed, "session.close").filter(|it| it.connector_name.as_deref() == Some(name));
        let prompt = BTreeSet::from_iter(
            closes.filter(|it| it.why == "ended" && it.duration_ms < PROMPT_MS).map(|it| &it.session),
        );
        let suffered = observed.received.iter().filter(|Received { record, .. }| {
            record.kind == "session.open"
                && record.connector_name.as_deref() == Some(name)
                && during.contains(&record.started_ms.saturating_sub(observed.origin_unix_ms))
                && !prompt.contains(&record.session)
        });
        for broker in deployment.of_kind(Kind::Broker) {
            let count = suffered.clone().filter(|line| writer(observed, &line.stream) == Some(broker)).count();
            if count > count_max {
                found.push(format!(
                    "{} sent {count} sessions to {name}, more than {count_max}",
                    deployment.name(broker)
                ));
            }
        }
        let reports = observed.health.iter().filter(|it| during.contains(&it.begin_ms));
        if !reports.flat_map(|it| &it.findings).flatten().any(|it| it.kind == "connector_ejected" && it.names(name)) {
            found.push(format!("`health` did not report that {name} was ejected"));
        }
    }
    found
}

/// A connector must carry a new session within this time after its fault.
pub(crate) fn not_reused(deployment: &Deployment, observed: &Observed, within_ms: u64) -> Vec<String> {
    let unused = faulty(deployment, observed).filter(|(fault, connector)| {
        let due = fault.end_ms..fault.end_ms.saturating_add(within_ms);
        !observed.served.iter().any(|(at_ms, by)| by == connector && due.contains(at_ms))
    });
    unused.map(|(_, it)| format!("{} was not used again within {}", deployment.name(it), seconds(within_ms))).collect()
}

fn faulty<'a>(deployment: &Deployment, observed: &'a Observed) -> impl Iterator<Item = (&'a Injected, usize)> {
    let all = observed.faults.iter().flat_map(|fault| fault.hit.iter().map(move |machine| (fault, *machine)));
    all.filter(|(_, machine)| deployment.machines[*machine].kind == Kind::Connector)
}
