//! Directories: what they pushed last, what failed, and who left.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures::future::join_all;
use selvedge_api::access::{DirectoryList, DirectoryView};
use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::provisioning::{DismissFailures, ProvisioningStatus, SilenceLimit};
use selvedge_api::record::AdminChange;
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::words::span;

use super::act::{Act, Acts, change, is_id};
use super::attention::DAY_MS;
use super::audit::admin_changes;
use super::directory_sync::LastRun;
use super::frame::{Frame, When, count, link, plain, sentence, show};
use super::guides::Topic;
use super::visitor::{RefusalPage as _, Visitor};

/// How far back to look.
const DAYS: u64 = 7;
const LEAVERS_SHOWN: usize = 10;
/// Further failures are folded away.
const FAILURES_UNFOLDED: usize = 20;
pub(super) const PATH: &str = "/console/directories";

#[derive(Template)]
#[template(path = "console/directories.html")]
struct Page {
    frame: Frame,
    directories: Vec<Directory>,
}

struct Directory {
    id: String,
    name: String,
    holds: String,
    /// How its users sign in.
    signs_in: String,
    is_local: bool,
    /// The audit log was searched for leavers.
    is_searched: bool,
    has_token: bool,
    /// Its last successful write.
    last: Option<When>,
    sync: Option<LastRun>,
    status: ProvisioningStatus,
    /// Newest first.
    failures: Vec<Failure>,
    leavers: Vec<Leaver>,
}

impl Directory {
    fn act(&self, action: &'static str, subject: String, label: &'static str, warning: &'static str) -> Act {
        Act { action, subject, label, warning, back: PATH.to_owned() }
    }

    fn acts(&self) -> Acts {
        let mut acts = Vec::new();
        if !self.signs_in.is_empty() {
            acts.push(self.act("test-directory", self.name.clone(), "Test", ""));
        }
        if self.has_token {
            let limits = [
                (
                    86_400,
                    "Alert after a day of silence",
                    "Reports this directory if it sends no successful request for a day.",
                ),
                (
                    604_800,
                    "Alert after a week of silence",
                    "Reports this directory if it sends no successful request for a week.",
                ),
                (0, "Stop alerting on silence", "You are no longer told when this directory stops sending requests."),
            ];
            for (limit_s, label, warning) in limits {
                if limit_s != self.status.silence_limit_s.unwrap_or(0) {
                    acts.push(self.act("limit-silence", format!("{} {limit_s}", self.id), label, warning));
                }
            }
            let warning = "Revokes its SCIM token. Its users keep their access, and nothing reports leavers any more.";
            acts.push(self.act("disconnect-directory", self.id.clone(), "Disconnect", warning));
        }
        Acts::new(acts)
    }

    /// Dismisses only the failures that the visitor has seen.
    fn dismiss(&self) -> Option<Act> {
        let upto_ms = self.status.last_failure.as_ref().filter(|_| self.has_failures())?.at_ms;
        let warning = "These changes are not repeated. Check that every leaver among them is disabled.";
        Some(self.act("dismiss-failures", format!("{} {upto_ms}", self.id), "Dismiss failures", warning))
    }

    fn has_failures(&self) -> bool {
        !self.failures.is_empty() || self.status.overflowed
    }

    fn failures(&self) -> (&[Failure], &[Failure]) {
        self.failures.split_at(self.failures.len().min(FAILURES_UNFOLDED))
    }

    fn silence_limit(&self) -> Option<String> {
        self.status.silence_limit_s.map(|limit_s| span(u64::from(limit_s) * 1_000))
    }

    /// What is wrong, as the page's title.
    fn problem(&self) -> Option<String> {
        let name = &self.name;
        if let Some(problem) = self.sync.as_ref().and_then(LastRun::problem) {
            Some(format!("The sync of {name} {problem}"))
        } else if self.has_failures() {
            Some(format!("Some SCIM requests from {name} failed"))
        } else {
            self.status.silent.then(|| format!("No SCIM requests are arriving from {name}"))
        }
    }
}

/// A request that has neither been repeated successfully nor dismissed.
struct Failure {
    request: String,
    reason: String,
    consequence: Option<String>,
    when: When,
}

/// Somebody whom the directory disabled or deleted.
struct Leaver {
    name: String,
    when: When,
    /// When their last session ended.
    sessions: String,
}

pub(super) async fn page(State(context): State<Arc<Context>>, visitor: Visitor) -> Response {
    let now_ms = context.cluster.now_ms();
    let directories = match visitor.ask.own::<DirectoryList>("/api/v1/directories").await {
        Ok(answer) => answer,
        Err(refused) => return refused.page(),
    };
    let views = directories.directories.iter().map(|one| directory(&visitor, one, now_ms));
    let mut directories: Vec<Directory> = Vec::new();
    let mut missing = Vec::new();
    for view in join_all(views).await {
        match view {
            Ok((view, silent)) => {
                directories.push(view);
                missing.extend(silent);
            }
            Err(refused) => return refused.page(),
        }
    }
    directories.sort_by_key(|directory| directory.problem().is_none());
    let title = match directories.first() {
        Some(first) => first.problem().unwrap_or_else(|| "No directory problems".to_owned()),
        None => "No directories connected".to_owned(),
    };
    let frame = Frame::new(&visitor, PATH, title, "selvedge directory list")
        .managing_action("/console/edit?kind=Directory&guide=OpenID+Connect", "Add an identity provider")
        .without(missing)
        .live();
    show(StatusCode::OK, &Page { frame, directories })
}

/// A directory, and the brokers that did not answer.
async fn directory(visitor: &Visitor, row: &DirectoryView, now_ms: u64) -> Result<(Directory, Vec<String>), Refused> {
    let since = now_ms.saturating_sub(DAYS * DAY_MS).to_string();
    let actor = format!("directory/{}", row.id);
    let query = [("user", actor.as_str()), ("kind", "admin.change"), ("since_ms", &since), ("limit", "1000")];
    let path = link("/api/v1/audit/search", &query);
    let found = tokio::time::timeout(crate::overview::SEARCH_WAIT, visitor.ask.all::<FoundList>(&path)).await;
    let is_searched = found.is_ok();
    let done = found.ok().transpose()?.unwrap_or_default();
    let mut own = admin_changes(&done);
    own.retain(|(_, record)| record.actor == actor);
    own.sort_by_key(|(line, _)| std::cmp::Reverse(line.time_ms));
    let when = |line: &AuditLine| When::new(line.time_ms, now_ms);
    let status = row.provisioning.clone().unwrap_or_default();
    let failures = status.failures.iter().rev().map(|failure| Failure {
        request: plain(&failure.request),
        consequence: failure.consequence.as_deref().map(sentence),
        reason: format!("{}: {}", failure.status, plain(&failure.reason)),
        when: When::new(failure.at_ms, now_ms),
    });
    let left = own.iter().filter_map(|(line, record)| Some((*line, leaver(record)?)));
    let leavers = left.take(LEAVERS_SHOWN).map(|(line, (id, name))| async move {
        Leaver { sessions: last_session(visitor, &id, line.time_ms).await, name, when: when(line) }
    });
    let holds = [(row.users, "user"), (row.groups, "group")];
    let directory = Directory {
        id: row.id.clone(),
        name: row.name.clone(),
        holds: holds.map(|(number, what)| count(number, what)).join(", "),
        signs_in: row.issuer.clone().unwrap_or_default(),
        is_local: row.local,
        is_searched,
        has_token: row.has_token,
        last: status.last_write_ms.map(|at_ms| When::new(at_ms, now_ms)),
        sync: LastRun::of(visitor, row, now_ms),
        failures: failures.collect(),
        status,
        leavers: join_all(leavers).await,
    };
    Ok((directory, done.missing))
}

/// Does what one of the page's buttons says. `subject` is the directory's ID and, after a space, the button's number.
pub(super) async fn act(visitor: &Visitor, action: &str, subject: &str) -> Result<(), Refused> {
    let invalid = || Refused { status: StatusCode::BAD_REQUEST, why: "Go back and try again.".to_owned() };
    let (id, number) = subject.split_once(' ').unwrap_or((subject, ""));
    let path = |part: &str| is_id(id).then(|| format!("/api/v1/directories/{id}/{part}")).ok_or_else(invalid);
    match action {
        "dismiss-failures" => {
            let upto_ms = Some(number.parse().map_err(|_| invalid())?);
            change(visitor, "POST", &path("dismiss")?, &DismissFailures { upto_ms }).await
        }
        "limit-silence" => {
            let limit_s = number.parse().map_err(|_| invalid())?;
            change(visitor, "PUT", &path("silence-limit")?, &SilenceLimit { limit_s }).await
        }
        _ => change(visitor, "DELETE", &path("token")?, &()).await,
    }
}

/// ID and name of a user whom a record says was disabled or deleted.
fn leaver(record: &AdminChange) -> Option<(String, String)> {
    let change = record.changes.iter().find(|change| {
        change.kind.eq_ignore_ascii_case("user") && (change.change == "deleted" || change.active() == Some(false))
    })?;
    (record.outcome == "done").then(|| (record.target.clone(), change.name.clone()))
}

async fn last_session(visitor: &Visitor, id: &str, left_ms: u64) -> String {
    let path = link("/api/v1/audit/search", &[("user", id), ("kind", "session.close"), ("limit", "1")]);
    let Ok(found) = visitor.ask.all::<FoundList>(&path).await else { return String::new() };
    let last_ms = found.rows().map(|(_, line)| line.time_ms).max();
    match last_ms {
        None => "no recorded sessions".to_owned(),
        Some(last_ms) if last_ms < left_ms => "no open sessions at the time".to_owned(),
        Some(last_ms) if last_ms < left_ms + 1_000 => "sessions closed within a second".to_owned(),
        Some(last_ms) => format!("last session closed {} later", span(last_ms - left_ms)),
    }
}
