//! Audit records of all brokers: searched, followed, and opened.

pub(super) mod export;
mod filter;

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::record::{AdminChange, Change, Record};
use selvedge_api::{Open, Verbatim};
use selvedge_broker_web::Context;
use selvedge_broker_web::ask::{Answers, Refused};
use selvedge_domain::words;
use serde::Deserialize;
use serde_json::Value;

use self::filter::{Filter, KINDS, PERIODS};
use super::act::is_id;
use super::frame::{Frame, When, count, link, moment, sentence, show, stopped};
use super::input::Query;
use super::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/audit";
const SHOWN_MAX: usize = 200;
/// Records that each broker looks up. Repeated refusals are shown as one.
const READ_MAX: &str = "1000";

#[derive(Template)]
#[template(path = "console/audit.html")]
struct Page {
    frame: Frame,
    asked: Filter,
    problem: &'static str,
    records: Vec<Line>,
    /// Link to the next page.
    older: Option<String>,
}

/// A record in one line.
pub(super) struct Line {
    pub sentence: String,
    pub when: When,
    pub link: String,
    /// Explains its decision, if it is about one.
    pub why: Option<String>,
    pub is_refusal: bool,
    /// Show the exact time instead of the age.
    pub shows_date: bool,
    /// What records have in common that are shown as one: repeated refusals, or the parts of a change.
    gist: Option<String>,
    /// How often the same happened before, as far as it was looked up.
    pub earlier: usize,
    at_ms: u64,
}

/// Records that match a search, newest first.
#[derive(Default)]
pub(super) struct Lines {
    pub lines: Vec<Line>,
    /// If more records may match: the latest time that any of them can have.
    pub older_ms: Option<u64>,
    /// Brokers that did not answer.
    pub missing: Vec<String>,
    is_damaged: bool,
}

/// Searches the records of all brokers.
pub(super) async fn lines(
    visitor: &Visitor,
    query: &[(&str, &str)],
    now_ms: u64,
    shown_max: usize,
) -> Result<Lines, Refused> {
    let query = [query, &[("limit", READ_MAX)]].concat();
    let found = visitor.ask.all::<FoundList>(&link("/api/v1/audit/search", &query)).await?;
    let mut all: Vec<Line> = found.rows().map(|(_, line)| Line::new(line, now_ms)).collect();
    all.sort_by_key(|line| std::cmp::Reverse(line.at_ms));
    let mut lines: Vec<Line> = Vec::new();
    let mut places = BTreeMap::<String, usize>::new();
    for line in all {
        match line.gist.as_ref().and_then(|gist| places.get(gist)) {
            Some(place) => lines[*place].earlier += 1,
            None => {
                places.extend(line.gist.clone().map(|gist| (gist, lines.len())));
                lines.push(line);
            }
        }
    }
    let unfinished = found.given.iter().filter(|(_, answer)| answer.more);
    let unread = unfinished.map(|(_, answer)| answer.records.last().map_or(0, |line| line.time_ms));
    let older_ms = unread.chain(lines.get(shown_max).map(|line| line.at_ms)).max();
    lines.truncate(shown_max);
    let is_damaged = found.given.iter().any(|(_, answer)| !answer.damaged.is_empty());
    Ok(Lines { lines, older_ms, missing: found.missing, is_damaged })
}

/// The changes among the records that a search found.
pub(super) fn admin_changes(found: &Answers<FoundList>) -> Vec<(&AuditLine, AdminChange)> {
    let changes = found.rows().filter_map(|(_, line)| match line.typed()? {
        Record::AdminChange(change) => Some((line, change)),
        _ => None,
    });
    changes.collect()
}

impl Line {
    fn new(line: &AuditLine, now_ms: u64) -> Self {
        let mut record = line.record.clone();
        for field in ["reason", "why"] {
            if let Some(code) = record[field].as_str() {
                record[field] = code.replace('_', " ").into();
            }
        }
        let typed = line.typed();
        let gist = match &typed {
            Some(Record::SessionDenied(it)) => {
                Some(format!("{} {:?}:{} {}", it.party.presenter, it.host, it.port, it.reason))
            }
            Some(Record::AdminChange(it)) => it.parts.and(it.position).map(|position| position.to_string()),
            _ => None,
        };
        let is_refusal = matches!(typed, Some(Record::SessionDenied(_)));
        let (stream, seq) = (line.stream.clone(), line.seq.to_string());
        Self {
            gist,
            sentence: words::sentence(&record, &line.names),
            when: When::new(line.time_ms, now_ms),
            link: link("/console/audit/record", &[("stream", &stream), ("seq", &seq)]),
            why: typed.as_ref().and_then(why),
            is_refusal,
            shows_date: false,
            earlier: 0,
            at_ms: line.time_ms,
        }
    }
}

/// The page that explains the decision of a record.
fn why(record: &Record) -> Option<String> {
    let id = record.decision_id()?;
    Some(link("/console/why", &[("id", id)]))
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(asked): Query<Filter>,
) -> Response {
    let now_ms = context.cluster.now_ms();
    let search = match asked.search(now_ms) {
        Ok(search) => search,
        Err(error) => {
            let frame = Frame::new(&visitor, PATH, "Invalid date range", "selvedge audit query");
            let page = Page { frame, asked, problem: error.advice(), records: Vec::new(), older: None };
            return show(StatusCode::BAD_REQUEST, &page);
        }
    };
    let mut found = match lines(&visitor, &search.query(), now_ms, SHOWN_MAX).await {
        Ok(found) => found,
        Err(refused) => return refused.page(),
    };
    let refusals: usize = found.lines.iter().filter(|line| line.is_refusal).map(|line| 1 + line.earlier).sum();
    let records: usize = found.lines.iter().map(|line| 1 + line.earlier).sum();
    let more = if found.older_ms.is_some() { "More than " } else { "" };
    let range = asked.range_in_words();
    let title = match (records, refusals) {
        (0, _) if found.older_ms.is_some() => "The search timed out".to_owned(),
        (0, _) => format!("No matching audit records {range}"),
        _ if asked.until_ms.is_some() => format!("Older records {range}"),
        (records, refusals) if records == refusals => format!("{more}{} {range}", count(refusals, "denial")),
        (_, 0) => format!("{more}{} {range}", count(records, "record")),
        _ => format!("{more}{} {range}, with {}", count(records, "record"), count(refusals, "denial")),
    };
    // Moves on even if a whole page of records has the same time.
    let latest_ms = asked.until_ms.map_or(u64::MAX, |ms| ms.saturating_sub(1));
    let older =
        found.older_ms.filter(|ms| *ms > 0).map(|ms| format!("{}&until_ms={}", asked.link(PATH), ms.min(latest_ms)));
    let problem = if found.older_ms == Some(0) {
        "Not all records were searched. Choose fewer days, or export them."
    } else if found.is_damaged {
        "Some records are damaged on disk (SE0202), and are not shown. An export says where."
    } else {
        ""
    };
    for line in &mut found.lines {
        line.shows_date = asked.has_dates();
    }
    let frame = Frame::new(&visitor, PATH, title, search.command)
        .without(found.missing)
        .action(asked.link("/console/audit/export"), "Export CSV");
    let frame = if asked.to.is_empty() && asked.until_ms.is_none() { frame.live() } else { frame };
    show(StatusCode::OK, &Page { frame, asked, problem, records: found.lines, older })
}

#[derive(Deserialize)]
pub(super) struct Which {
    stream: String,
    seq: u64,
}

#[derive(Template)]
#[template(path = "console/record.html")]
struct RecordPage {
    frame: Frame,
    at: String,
    /// Names and values.
    fields: Vec<(String, String)>,
    /// Each changed object, with the names and values of its fields.
    changes: Vec<(String, Vec<(String, String)>)>,
    json: String,
    /// Explains the decision, if the record is about one.
    why: Option<String>,
    /// ID of the session that it is about.
    session: Option<String>,
}

/// One record with all its fields.
pub(super) async fn record(visitor: Visitor, Query(Which { stream, seq }): Query<Which>) -> Response {
    if !is_id(&stream) {
        return stopped(StatusCode::BAD_REQUEST, "Invalid link", "Search the audit log for the record instead.");
    }
    let path = format!("/api/v1/audit?stream={stream}&from={seq}&limit=1");
    // Without the record, the answer is a later one, empty, or an error in the stream.
    let found = match visitor.ask.own::<Open<Verbatim<AuditLine>>>(&path).await {
        Ok(Open::Known(line)) if line.seq == seq => Some(line),
        Err(refused) if refused.status != StatusCode::NOT_FOUND => return refused.page(),
        _ => {
            let others = visitor.ask.others::<Open<Verbatim<AuditLine>>>(&path).await;
            others.iter().filter_map(Open::known).find(|line| line.seq == seq).cloned()
        }
    };
    let Some(line) = found else {
        return stopped(
            StatusCode::NOT_FOUND,
            "Audit record not found",
            "It may have been deleted, or its broker may be unreachable.",
        );
    };
    let record = &line.record;
    let changes = match line.typed() {
        Some(Record::AdminChange(it)) => it.changes.iter().map(|change| differences(change, &line.names)).collect(),
        _ => Vec::new(),
    };
    let named = words::with_names(record, &line.names);
    let fields = named
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| !matches!(name.as_str(), "schema_version" | "changes"));
    let fields = fields.map(|(name, value)| (sentence(&words::label(name)), words::field(name, value)));
    let frame = Frame::new(
        &visitor,
        PATH,
        words::sentence(record, &line.names),
        format!("selvedge audit show --stream {stream} --from {seq} | head -n 1"),
    );
    let page = RecordPage {
        at: moment(line.time_ms),
        fields: fields.collect(),
        changes,
        session: line
            .typed()
            .filter(|it| !matches!(it, Record::SessionDenied(_) | Record::SessionDenials(_)))
            .and_then(|it| it.decision_id().map(str::to_owned)),
        why: line.typed().as_ref().and_then(why),
        json: serde_json::to_string_pretty(&line).unwrap_or_default(),
        frame,
    };
    show(StatusCode::OK, &page)
}

/// A heading for a changed object, and each field's old and new value.
fn differences(change: &Change, names: &Value) -> (String, Vec<(String, String)>) {
    let removed = change.old.keys().filter(|name| !change.new.contains_key(*name));
    let fields = change.new.keys().chain(removed).filter(|name| name.as_str() != "id").map(|name| {
        let cleared = (change.change == "changed").then_some(&Value::Null);
        let sides = [change.old.get(name), change.new.get(name).or(cleared)];
        let values: Vec<String> =
            sides.into_iter().flatten().map(|value| words::field(name, &words::with_names(value, names))).collect();
        (sentence(&words::label(name)), values.join(" → "))
    });
    let mut fields = Vec::from_iter(fields);
    for (side, listed) in [("added", &change.added), ("removed", &change.removed)] {
        for (name, elements) in listed {
            let elements = words::with_names(&elements.clone().into(), names);
            fields.push((format!("{} {side}", sentence(&words::label(name))), words::field(name, &elements)));
        }
    }
    fields.extend(change.omitted.map(|count| ("Not recorded".to_owned(), format!("{count} more elements"))));
    let verb = if change.continued { "(continued)" } else { &change.change };
    (format!("{} {} {verb}", sentence(&words::label(&change.kind)), change.name), fields)
}
