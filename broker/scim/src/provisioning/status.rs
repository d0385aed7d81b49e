//! A directory's successes and failures as administrators see them: in the API, as findings and as metrics.

use std::collections::BTreeSet;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_api::provisioning::{FailedRequestView, ProvisioningStatus};
use selvedge_broker_context::names::some_of;
use selvedge_domain::State;
use selvedge_domain::provisioning::FAILURES_MAX;
use selvedge_domain::rows::{Directory, FailedRequest, ScimAction, User};
use selvedge_domain::words::span;

use crate::ScimContext;

const FAILED_REQUESTS: &str = "selvedge_directory_failed_requests";
const LAST_WRITE: &str = "selvedge_directory_last_write_timestamp_seconds";
const LAST_FAILURE: &str = "selvedge_directory_last_failure_timestamp_seconds";
const OVERDUE: &str = "selvedge_directory_overdue_seconds";

/// None if the directory has never had a SCIM token.
pub fn status(context: &ScimContext, state: &State, directory: &Directory) -> Option<ProvisioningStatus> {
    if !directory.has_had_token() {
        return None;
    }
    let row = context.unreported.current(state, directory.id());
    let last_write_ms = row.last_write_ms(state);
    Some(ProvisioningStatus {
        last_write_ms: (last_write_ms != 0).then_some(last_write_ms),
        last_failure: row.last_failure.as_ref().map(|failure| view(state, failure)),
        failures: row.failures.iter().map(|failure| view(state, failure)).collect(),
        overflowed: row.overflowed_ms != 0,
        silence_limit_s: (directory.silence_limit_s != 0).then_some(directory.silence_limit_s),
        silent: row.overdue_ms(state, directory, context.cluster.now_ms()) > 0,
    })
}

fn view(state: &State, failure: &FailedRequest) -> FailedRequestView {
    let (verb, kind) = match failure.action() {
        ScimAction::Authenticate => ("authenticate with", "former token"),
        ScimAction::CreateUser => ("create", "user"),
        ScimAction::ChangeUser => ("change", "user"),
        ScimAction::DisableUser => ("disable", "user"),
        ScimAction::DeleteUser => ("delete", "user"),
        ScimAction::CreateGroup => ("create", "group"),
        ScimAction::ChangeGroup => ("change", "group"),
        ScimAction::DeleteGroup => ("delete", "group"),
    };
    let target = failure.target.map(|id| id.to_string());
    let request = match (failure.name.as_str(), &target) {
        ("", None) => format!("{verb} a {kind}"),
        ("", Some(id)) => format!("{verb} {kind} {id}"),
        (name, _) => format!("{verb} {kind} `{name}`"),
    };
    FailedRequestView {
        at_ms: failure.at_ms,
        request,
        target,
        status: failure.status,
        reason: failure.reason.clone(),
        consequence: consequence(state, failure),
    }
}

fn consequence(state: &State, failure: &FailedRequest) -> Option<String> {
    if matches!(failure.action(), ScimAction::DisableUser | ScimAction::DeleteUser) {
        let user = state.by_id::<User>(failure.target?)?;
        let now = if user.is_enabled() {
            "still has access"
        } else if user.suspended {
            "is suspended"
        } else {
            "is disabled"
        };
        return Some(format!("the user {now}"));
    }
    let (members, others): (Vec<_>, Vec<_>) = failure.unchanged_members(state).partition(|(_, is_member)| *is_member);
    let list = |(label, users): (&str, Vec<(User, bool)>)| {
        let names = Vec::from_iter(users.into_iter().map(|(user, _)| user.user_name));
        (!names.is_empty()).then(|| format!("{label}: {}", some_of(&names, "users")))
    };
    let lists = Vec::from_iter([("not removed", members), ("not added", others)].into_iter().filter_map(list));
    (!lists.is_empty()).then(|| lists.join("; "))
}

/// The findings about all directories.
pub fn findings(context: &ScimContext, state: &State) -> Vec<Finding> {
    let directories = state.rows::<Directory>().filter(Directory::has_had_token);
    directories.flat_map(|directory| of_directory(context, state, &directory)).collect()
}

fn of_directory(context: &ScimContext, state: &State, directory: &Directory) -> Vec<Finding> {
    let name = &directory.name;
    let row = context.unreported.current(state, directory.id());
    let finding = |kind, problem: String, next: String| {
        Finding::new(kind, Subject::Named(name), format!("directory `{name}` {problem}"), next)
    };
    let mut findings = Vec::new();
    let (rejected, writes): (Vec<_>, Vec<_>) =
        row.failures.iter().partition(|failure| failure.action() == ScimAction::Authenticate);
    if !rejected.is_empty() {
        let problem = "uses a SCIM token that was replaced or revoked, so users who leave keep their access".to_owned();
        let next = format!(
            "enter a current token in your identity provider (`selvedge directory create {name}` makes one), or turn off provisioning there"
        );
        findings.push(finding(FindingKind::DirectoryTokenRejected, problem, next));
    }
    if !writes.is_empty() || row.overflowed_ms != 0 {
        let has_access = |failure: &FailedRequest| {
            failure.target.and_then(|id| state.by_id::<User>(id)).is_some_and(|user| user.is_enabled())
        };
        let urgency = |failure: &&&FailedRequest| match failure.action() {
            ScimAction::DisableUser | ScimAction::DeleteUser if has_access(failure) => 2,
            _ => u8::from(!failure.removed.is_empty()),
        };
        let worst = writes.iter().rev().max_by_key(urgency).map(|failure| view(state, failure));
        let count = match writes.len() {
            _ if row.overflowed_ms != 0 => format!("had more than {FAILURES_MAX} changes that failed"),
            1 => "has a change that failed".to_owned(),
            count => format!("has {count} changes that failed"),
        };
        let example = worst
            .map(|worst| format!(": could not {} ({})", worst.request, worst.consequence.unwrap_or(worst.reason)))
            .unwrap_or_default();
        let next = format!(
            "see `selvedge directory show {name}`; repeat them in your identity provider, or run `selvedge directory dismiss {name}`"
        );
        let since_ms = writes.first().map(|failure| failure.at_ms);
        findings.push(finding(FindingKind::DirectoryWritesFailed, count + &example, next).since(since_ms));
    }
    if row.overdue_ms(state, directory, context.cluster.now_ms()) > 0 {
        let limit = span(u64::from(directory.silence_limit_s) * 1_000);
        let problem =
            format!("has sent no successful request for more than {limit}, so users who left may keep their access");
        let next = format!(
            "check provisioning in your identity provider, or change `selvedge directory silence-limit {name}`"
        );
        findings.push(finding(FindingKind::DirectorySilent, problem, next).since(Some(row.last_contact_ms(state))));
    }
    findings
}

/// The names of the directories that have metrics.
pub(super) struct Gauges(BTreeSet<String>);

impl Gauges {
    pub(super) fn new() -> Self {
        metrics::describe_gauge!(FAILED_REQUESTS, "SCIM requests that failed, and were neither repeated nor dismissed");
        metrics::describe_gauge!(LAST_WRITE, "time of a directory's last successful SCIM write");
        metrics::describe_gauge!(LAST_FAILURE, "time of a directory's last failed SCIM request");
        metrics::describe_gauge!(OVERDUE, "how long a directory's silence has exceeded its limit");
        Self(BTreeSet::new())
    }

    pub(super) fn update(&mut self, context: &ScimContext, state: &State) {
        let mut deleted = std::mem::take(&mut self.0);
        for directory in state.rows::<Directory>() {
            if let Some(status) = status(context, state, &directory) {
                let row = context.unreported.current(state, directory.id());
                set(&directory.name, &status, row.overdue_ms(state, &directory, context.cluster.now_ms()));
                deleted.remove(&directory.name);
                self.0.insert(directory.name);
            }
        }
        deleted.iter().for_each(|name| set(name, &ProvisioningStatus::default(), 0));
    }
}

fn set(directory: &str, status: &ProvisioningStatus, overdue_ms: u64) {
    let seconds = |ms: Option<u64>| ms.unwrap_or(0) / 1_000;
    for (name, value) in [
        (FAILED_REQUESTS, status.failures.len() as u64 + u64::from(status.overflowed)),
        (LAST_WRITE, seconds(status.last_write_ms)),
        (LAST_FAILURE, seconds(status.last_failure.as_ref().map(|failure| failure.at_ms))),
        (OVERDUE, overdue_ms.div_ceil(1_000)),
    ] {
        metrics::gauge!(name, "directory" => directory.to_owned()).set(value as f64);
    }
}
