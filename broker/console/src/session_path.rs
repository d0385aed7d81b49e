//! One session, open or ended: the path that it took, and its moves from broker to broker.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::audit::FoundList;
use selvedge_api::record::{About, Record};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::words::{size, span};
use serde::Deserialize;

use crate::frame::{Frame, count, link, moment, quoted, show, stopped};
use crate::input::Query;
use crate::sessions::phases;
use crate::visitor::{RefusalPage as _, Visitor};

/// The latest brokers, which fit side by side on a phone.
const BROKERS_DRAWN: usize = 3;
const MOVES_READ: &str = "200";

#[derive(Deserialize)]
pub(super) struct Which {
    id: String,
}

#[derive(Template)]
#[template(path = "console/session.html")]
struct Page {
    frame: Frame,
    id: String,
    about: About,
    /// Place in per cent of the width, and name. The last one carries the session, or did at its end.
    brokers: Vec<(usize, String)>,
    /// Time, what happened, and details.
    events: Vec<(String, String, String)>,
}

pub(super) async fn page(visitor: Visitor, Query(Which { id }): Query<Which>) -> Result<Response, Response> {
    // Apart, because a long session has many records of its traffic.
    let searches = [("session.open", "1"), ("session.move", MOVES_READ), ("session.*", "1")]
        .map(|(kind, limit)| link("/api/v1/audit/search", &[("id", id.trim()), ("kind", kind), ("limit", limit)]));
    let asked = futures::future::try_join_all(searches.iter().map(|path| visitor.ask.all::<FoundList>(path)));
    let found = asked.await.map_err(Refused::page)?;
    let mut lines: Vec<_> = found.iter().flat_map(|answers| answers.rows()).collect();
    lines.sort_by_key(|(_, line)| (line.time_ms, &line.stream, line.seq));
    lines.dedup_by_key(|(_, line)| (&line.stream, line.seq));
    let mut latest = None;
    let mut carriers = Vec::new();
    let mut events = Vec::new();
    let mut moves = 0;
    for (broker, line) in lines {
        let (about, what, detail) = match line.typed() {
            Some(Record::SessionOpen(open)) => {
                carriers.push(broker.to_owned());
                let detail = format!("from {}, allowed by {}", open.about.party.source, open.about.policies.join(", "));
                (Some(open.about), format!("Opened through {broker}"), detail)
            }
            Some(Record::SessionMove(moved)) if moved.reason == selvedge_api::record::SessionMove::CONNECTOR_FAILED => {
                let what = format!("Retried through connector {}", moved.decision.about.connector_name);
                (Some(moved.decision.about), what, "the first connector failed before any data was sent".to_owned())
            }
            Some(Record::SessionMove(moved)) => {
                moves += 1;
                let what = format!("Moved from {} to {}", moved.from_broker_name, moved.to_broker_name);
                let detail =
                    format!("{}, after {}", moved.reason.replace('_', " "), size(moved.up_bytes + moved.down_bytes));
                carriers.extend([moved.from_broker_name, moved.to_broker_name]);
                (Some(moved.decision.about), what, detail)
            }
            Some(Record::SessionClose(close)) => {
                let amounts = format!("{} sent, {} received", size(close.up_bytes), size(close.down_bytes));
                let parts = [close.why.replace('_', " "), amounts, phases(close.setup)];
                let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty() && part != "ended").collect();
                (close.about, format!("Closed after {}", span(close.duration_ms)), parts.join("; "))
            }
            Some(Record::SessionLost(lost)) => {
                (lost.about, format!("{broker} restarted"), "the broker stopped while relaying this session".to_owned())
            }
            _ => continue,
        };
        if carriers.is_empty() {
            carriers.push(broker.to_owned());
        }
        latest = about.or(latest);
        events.push((moment(line.time_ms), what, detail));
    }
    let why = "Its records may have been deleted, or its broker may be unreachable.";
    let about = latest.ok_or_else(|| stopped(StatusCode::NOT_FOUND, "Session not found", why))?;
    let moved = if moves == 0 { String::new() } else { format!(", with {}", count(moves, "path change")) };
    let title = format!("{} to {}:{}{moved}", about.party.name, about.host, about.port);
    let frame = Frame::new(&visitor, "/console/sessions", title, format!("selvedge audit query --id {}", quoted(&id)));
    let frame = frame.without(found.into_iter().flat_map(|answers| answers.missing).collect());
    Ok(show(StatusCode::OK, &Page { frame, id, about, brokers: placed(carriers), events }))
}

/// Each broker once, in the order in which they last carried the session.
fn placed(carriers: Vec<String>) -> Vec<(usize, String)> {
    let mut names = Vec::new();
    for name in carriers.into_iter().rev() {
        if names.len() < BROKERS_DRAWN && !names.contains(&name) {
            names.insert(0, name);
        }
    }
    let all = names.len();
    names.into_iter().enumerate().map(|(place, name)| ((100 * place + 50) / all, name)).collect()
}
