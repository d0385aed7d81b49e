//! Health findings about synchronised directories.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_api::sync::{SyncOutcome, SyncStatus};
use selvedge_domain::State;
use selvedge_domain::rows::Directory;
use selvedge_domain::words::{some_of, span};

use crate::ScimContext;

/// The findings as of the last [`gather`](super::gather).
pub fn findings(context: &ScimContext, state: &State) -> Vec<Finding> {
    state.rows::<Directory>().filter_map(|row| super::status(context, &row)).flat_map(of_directory).collect()
}

fn of_directory(status: SyncStatus) -> Vec<Finding> {
    let name = &status.directory;
    let host = status.host.as_ref().map_or_else(|| "its machine".to_owned(), |host| format!("`{host}`"));
    let finding = |kind: FindingKind, problem: String, next: String| {
        Finding::new(kind, Subject::Named(name), format!("the sync of directory `{name}` {problem}"), next)
    };
    let mut findings = Vec::new();
    if status.late && status.running {
        let problem = format!("is late: it is running on {host}, but has not finished a run in time");
        let next = "a large change can take several minutes; otherwise check its log".to_owned();
        findings.push(finding(FindingKind::SyncLate, problem, next).since(status.last_run_ms));
    } else if status.late {
        let interval = span(u64::from(status.interval_s) * 1_000);
        let problem = format!("is late (expected every {interval}), so users who have left may keep their access");
        let next = format!(
            "check `selvedge directory sync` on {host}; if it was stopped for good, run `selvedge directory forget-sync {name}`"
        );
        findings.push(finding(FindingKind::SyncLate, problem, next).since(status.last_run_ms));
    }
    if !status.standby.is_empty() {
        let problem = format!("runs on {host}, and another instance waits on {}", some_of(&status.standby));
        findings.push(finding(FindingKind::SyncDuplicate, problem, "stop all instances but one".to_owned()));
    }
    let Some(run) = &status.last_run else { return findings };
    match run.outcome {
        SyncOutcome::Failed => {
            let next = format!("fix the cause, and check with `selvedge directory sync --dry-run` on {host}");
            findings.push(finding(FindingKind::SyncFailing, format!("failed: {}", run.message), next));
        }
        SyncOutcome::Held if status.confirmed.is_empty() => {
            let next = format!(
                "review them with `selvedge directory show {name}`; if they are intended, run \
                 `selvedge directory confirm {name}`"
            );
            findings.push(finding(
                FindingKind::SyncHeld,
                format!("has changes that need confirmation: {}", run.message),
                next,
            ));
        }
        SyncOutcome::Held | SyncOutcome::Applied => {}
    }
    if let Some(first) = run.warnings.first() {
        let next = format!("see all warnings with `selvedge directory show {name}`");
        findings.push(finding(FindingKind::SyncWarnings, format!("warns: {first}"), next));
    }
    findings
}
