//! Directories: what they pushed last, what was rejected, and who left.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures::future::join_all;
use selvedge_api::access::{DirectoryList, DirectoryView};
use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::record::AdminChange;
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::words::span;

use super::act::Act;
use super::attention::DAY_MS;
use super::audit::admin_changes;
use super::directory_sync::LastRun;
use super::frame::{Frame, When, count, link, plain, show};
use super::guides::Topic;
use super::visitor::{RefusalPage as _, Visitor};

/// How far back to look.
const DAYS: u64 = 7;
const LEAVERS_SHOWN: usize = 10;
const REJECTED_SHOWN: usize = 5;

#[derive(Template)]
#[template(path = "console/directories.html")]
struct Page {
    frame: Frame,
    directories: Vec<Directory>,
}

struct Directory {
    name: String,
    holds: String,
    /// How its users sign in.
    signs_in: String,
    is_local: bool,
    is_searched: bool,
    last: Option<When>,
    sync: Option<LastRun>,
    rejected: Vec<Rejected>,
    leavers: Vec<Leaver>,
}

impl Directory {
    fn test(&self) -> Act {
        let back = "/console/directories".to_owned();
        Act { action: "test-directory", subject: self.name.clone(), label: "Test", warning: "", back }
    }
}

/// An operation that was not accepted.
struct Rejected {
    what: String,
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
    let rejected: usize = directories.iter().map(|directory| directory.rejected.len()).sum();
    let title = match (&directories[..], rejected) {
        ([], _) => "No directories connected".to_owned(),
        (all, 0) if all.iter().any(|it| !it.is_searched) => "Recent SCIM updates could not be checked".to_owned(),
        (_, 0) => "Directories are up to date".to_owned(),
        _ => "Some SCIM updates were rejected".to_owned(),
    };
    directories.sort_by_key(|it| it.sync.as_ref().and_then(LastRun::problem).is_none());
    let sync_problem = |it: &Directory| Some(format!("The sync of {} {}", it.name, it.sync.as_ref()?.problem()?));
    let title = directories.iter().find_map(sync_problem).unwrap_or(title);
    let frame =
        Frame::new(&visitor, "/console/directories", title, "selvedge audit query --kind admin.change --since 7d")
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
    let rejected = own.iter().filter(|(_, record)| record.outcome != "done");
    let rejected = rejected.take(REJECTED_SHOWN).map(|(line, record)| {
        let outcome = record.outcome.replace('_', " ");
        Rejected { what: format!("{} {}: {outcome}", record.action, plain(&record.target)), when: when(line) }
    });
    let left = own.iter().filter_map(|(line, record)| Some((*line, leaver(record)?)));
    let leavers = left.take(LEAVERS_SHOWN).map(|(line, (id, name))| async move {
        Leaver { sessions: last_session(visitor, &id, line.time_ms).await, name, when: when(line) }
    });
    let holds = [(row.users, "user"), (row.groups, "group")];
    let directory = Directory {
        name: row.name.clone(),
        holds: holds.map(|(number, what)| count(number, what)).join(", "),
        signs_in: row.issuer.clone().unwrap_or_default(),
        is_local: row.local,
        is_searched,
        last: own.first().map(|(line, _)| when(line)),
        sync: LastRun::of(visitor, row, now_ms),
        rejected: rejected.collect(),
        leavers: join_all(leavers).await,
    };
    Ok((directory, done.missing))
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
