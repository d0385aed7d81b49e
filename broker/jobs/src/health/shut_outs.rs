//! Shut-outs that have not become part of the replicated state.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::State;
use selvedge_domain::rows::{Suspension, SuspensionOutcome};
use selvedge_domain::shut_out::ShutOut;

use crate::JobsContext;

/// The subjects that a finding names.
const NAMED_MAX: usize = 5;

/// The shut-outs that this broker holds.
pub(super) fn held(context: &JobsContext, state: &State, broker: &str) -> Option<Finding> {
    let held = context.edge.as_ref()?.shut_outs();
    let open = Vec::from_iter(held.all().filter(|shut_out| !shut_out.is_in_force(state)));
    let since_ms = open.iter().map(|shut_out| shut_out.at_ms).min()?;
    let message = format!("broker `{broker}` shuts out {} without the cluster's confirmation", named(&open));
    let next = "restore the quorum; if it is back and this remains, disable them again";
    Some(Finding::new(FindingKind::ShutOutHeld, Subject::Broker(broker), message, next).since(Some(since_ms)))
}

/// One finding for each credential whose shut-outs the leader has refused.
pub(super) fn refused(state: &State) -> Vec<Finding> {
    let mut answers = Vec::new();
    for row in state.rows::<Suspension>() {
        answers.extend(row.open_refusals(state).cloned());
    }
    answers.sort_by_key(|answer| (answer.shut_out.by.label.clone(), answer.shut_out.at_ms));
    let mut findings = Vec::new();
    for same in answers.chunk_by(|one, other| one.shut_out.by.label == other.shut_out.by.label) {
        let first = &same[0].shut_out;
        let why = match same[0].outcome() {
            SuspensionOutcome::LastOwner => "no owner would be left",
            _ => "its credential has been revoked since",
        };
        let subjects = named(&Vec::from_iter(same.iter().map(|answer| &answer.shut_out)));
        let message =
            format!("`{}` shut out {subjects} during an outage, but that was refused, because {why}", first.by.name);
        let next = "they have access again: disable them, or confirm their access with `selvedge user enable` or `selvedge device enable`";
        let finding = Finding::new(FindingKind::ShutOutRefused, Subject::Named(&first.by.label), message, next);
        findings.push(finding.since(Some(first.at_ms)));
    }
    findings
}

fn named(shut_outs: &[&ShutOut]) -> String {
    let names = Vec::from_iter(shut_outs.iter().take(NAMED_MAX).map(|shut_out| shut_out.described())).join(", ");
    match shut_outs.len().saturating_sub(NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
