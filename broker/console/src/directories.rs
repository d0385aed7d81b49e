//! Directories: what they pushed last, what was rejected, and who left.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures::future::join_all;
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::Refused;
use serde_json::Value;

use super::attention::DAY_MS;
use super::frame::{Frame, When, count, link, list, number, plain, show, span, text};
use super::visitor::{RefusalPage as _, Visitor};

/// How far back to look.
const DAYS: u64 = 7;
const LEAVERS_SHOWN: usize = 10;
const REJECTED_SHOWN: usize = 5;

#[derive(Template)]
#[template(path = "console/directories.html")]
struct Page {
    frame: Frame,
    /// There is a directory besides the local one.
    has_pushing: bool,
    directories: Vec<Directory>,
}

struct Directory {
    name: String,
    holds: String,
    /// How its users sign in.
    signs_in: String,
    is_local: bool,
    last: Option<When>,
    rejected: Vec<Rejected>,
    leavers: Vec<Leaver>,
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
    let directories = match visitor.ask.own("/api/v1/directories").await {
        Ok(answer) => answer,
        Err(refused) => return refused.page(),
    };
    let views = list(&directories, "directories").map(|one| directory(&visitor, one, now_ms));
    let (mut directories, mut missing) = (Vec::new(), Vec::new());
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
        ([], _) => "No directory is connected".to_owned(),
        (_, 0) => "Directories are up to date".to_owned(),
        _ => "Some of what directories pushed was rejected".to_owned(),
    };
    let frame =
        Frame::new(&visitor, "/console/directories", title, "selvedge audit query --kind admin.change --since 7d")
            .without(missing)
            .live();
    show(
        StatusCode::OK,
        &Page { frame, has_pushing: directories.iter().any(|directory| !directory.is_local), directories },
    )
}

/// A directory, and the brokers that did not answer.
async fn directory(visitor: &Visitor, row: &Value, now_ms: u64) -> Result<(Directory, Vec<String>), Refused> {
    let since = now_ms.saturating_sub(DAYS * DAY_MS).to_string();
    let actor = format!("directory/{}", text(row, "id"));
    let query = [("user", actor.as_str()), ("kind", "admin.change"), ("since_ms", &since), ("limit", "1000")];
    let done = visitor.ask.all(&link("/api/v1/audit/search", &query)).await?;
    let mut lines: Vec<&Value> = done.rows("records").map(|(_, line)| line).collect();
    lines.sort_by_key(|line| std::cmp::Reverse(number(line, "time_ms")));
    let own = || lines.iter().copied().filter(|line| line["record"]["actor"] == *actor);
    let when = |line: &Value| When::new(number(line, "time_ms"), now_ms);
    let rejected = own().filter(|line| line["record"]["outcome"] != "done");
    let rejected = rejected.take(REJECTED_SHOWN).map(|line| {
        let record = &line["record"];
        let outcome = text(record, "outcome").replace('_', " ");
        Rejected {
            what: format!("{} {}: {outcome}", text(record, "action"), plain(&text(record, "target"))),
            when: when(line),
        }
    });
    let left = own().filter_map(|line| Some((line, leaver(&line["record"])?)));
    let leavers = left.take(LEAVERS_SHOWN).map(|(line, (id, name))| async move {
        Leaver { sessions: last_session(visitor, &id, number(line, "time_ms")).await, name, when: when(line) }
    });
    let holds = [(number(row, "users"), "user"), (number(row, "groups"), "group")];
    let directory = Directory {
        name: text(row, "name"),
        holds: holds.map(|(number, what)| count(number as usize, what)).join(", "),
        signs_in: text(row, "issuer"),
        is_local: row["local"] == true,
        last: own().next().map(when),
        rejected: rejected.collect(),
        leavers: join_all(leavers).await,
    };
    Ok((directory, done.missing))
}

/// ID and name of a user whom a record says was disabled or deleted.
fn leaver(record: &Value) -> Option<(String, String)> {
    let change = list(record, "changes").find(|change| {
        change["kind"].as_str().is_some_and(|kind| kind.eq_ignore_ascii_case("user"))
            && (change["change"] == "deleted" || change["new"]["active"] == false)
    })?;
    (record["outcome"] == "done").then(|| (text(record, "target"), text(change, "name")))
}

async fn last_session(visitor: &Visitor, id: &str, left_ms: u64) -> String {
    let path = link("/api/v1/audit/search", &[("user", id), ("kind", "session.close"), ("limit", "1")]);
    let Ok(found) = visitor.ask.all(&path).await else { return String::new() };
    let last_ms = found.rows("records").map(|(_, line)| number(line, "time_ms")).max();
    match last_ms {
        None => "had no session".to_owned(),
        Some(last_ms) if last_ms < left_ms => "had no open session".to_owned(),
        Some(last_ms) if last_ms < left_ms + 1_000 => "sessions ended within a second".to_owned(),
        Some(last_ms) => format!("last session ended {} later", span(last_ms - left_ms)),
    }
}
