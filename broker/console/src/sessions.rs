//! Live sessions of all brokers, and the details of one.

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::audit::FoundList;
use selvedge_api::record::{Candidate, Record, Setup};
use selvedge_api::sessions::{SessionList, SessionView};
use selvedge_broker_web::Context;
use selvedge_domain::spec::{Key, Kind};
use selvedge_domain::words::size;
use serde::Deserialize;

use super::act::Act;
use super::bulk::BulkAction;
use super::frame::{Frame, When, count, link, show};
use super::input::Query;
use super::listing::{self, Cell, Filter, Lists, Table, View, cells};
use super::target::Target;
use super::visitor::{RefusalPage as _, Visitor};

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Part of a user's name, a host or a device.
    #[serde(default)]
    find: String,
    /// A session to show in detail.
    #[serde(default)]
    id: String,
}

#[derive(Template)]
#[template(path = "console/sessions.html")]
struct Page {
    frame: Frame,
    /// How many sessions each broker carries.
    places: String,
    /// ID of the session whose details are shown.
    chosen: String,
    lists: Lists,
    detail: Option<Detail>,
}

struct Row {
    id: String,
    is_paused: bool,
    is_offline: bool,
    who: String,
    device: String,
    application: String,
    broker: String,
    since: When,
    bytes: u64,
    started_ms: u64,
    phases: String,
}

/// A session with how it was decided.
struct Detail {
    who: String,
    device: String,
    application: String,
    since: When,
    policies: String,
    paths: Vec<Path>,
    /// How long each phase took until data could flow.
    phases: String,
    /// Ends it.
    act: Option<Act>,
    why: String,
}

struct Path {
    name: String,
    cost: String,
    /// Empty for the chosen one.
    lost: String,
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(asked): Query<Asked>,
) -> Response {
    let answers = match visitor.ask.all::<SessionList>("/api/v1/sessions").await {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    let now_ms = context.cluster.now_ms();
    let mut by_broker = BTreeMap::<&str, usize>::new();
    answers.rows().for_each(|(broker, _)| *by_broker.entry(broker).or_default() += 1);
    let all: usize = by_broker.values().sum();
    let places: Vec<String> = by_broker.iter().map(|(broker, count)| format!("{count} through {broker}")).collect();
    let mut rows: Vec<Row> = answers.rows().map(|(broker, row)| Row::new(broker, row, now_ms)).collect();
    let wanted = Target::in_search(&asked.find).map_or_else(|| asked.find.trim().to_lowercase(), |it| it.to_string());
    let has_it = |row: &Row| {
        [&row.who, &row.device, &row.application, &row.id].iter().any(|text| text.to_lowercase().contains(&wanted))
    };
    rows.retain(has_it);
    rows.sort_by_key(|row| std::cmp::Reverse(row.started_ms));
    let detail = match rows.iter().find(|row| row.id == asked.id) {
        Some(row) => detail(&visitor, row, now_ms).await,
        None => None,
    };
    let title = match (all, rows.len()) {
        (0, _) => "No active sessions".to_owned(),
        (_, found) if !wanted.is_empty() => format!("{found} of {}", count(all, "session")),
        _ => count(all, "session"),
    };
    let frame =
        Frame::new(&visitor, "/console/sessions", title, "selvedge session list").without(answers.missing).live();
    let table = Table {
        columns: &["User", "Application", "Broker", "Duration", "Transferred"],
        rows: rows.into_iter().map(|row| row.listed(&visitor.view, now_ms)).collect(),
        when_empty: "Sessions appear here when users connect to applications.",
        filters: vec![Filter::Column("Broker")],
        bulk: BulkAction::offered(&[BulkAction::EndSessions], &visitor),
        ..Table::default()
    };
    let lists = Lists::new(&visitor.view, Some("User, device or application"), vec![table]);
    show(StatusCode::OK, &Page { frame, places: places.join(", "), chosen: asked.id, lists, detail })
}

impl Row {
    fn new(broker: &str, row: &SessionView, now_ms: u64) -> Self {
        let session = &row.session;
        let id = session.session.clone();
        let udp = if session.transport == "udp" { "/udp" } else { "" };
        Self {
            who: row.principal_name.clone().unwrap_or_default(),
            device: row.presenter_name.clone().unwrap_or_default(),
            application: format!("{}:{}{udp}", session.host, session.port),
            broker: broker.to_owned(),
            is_paused: session.paused,
            is_offline: session.offline,
            since: When::new(session.started_ms, now_ms),
            bytes: session.up_bytes + session.down_bytes,
            started_ms: session.started_ms,
            phases: session.setup.map(phases).unwrap_or_default(),
            id,
        }
    }

    fn listed(self, view: &View, now_ms: u64) -> listing::Row {
        let application =
            Cell::from(self.application).tagged(self.is_paused, "paused").tagged(self.is_offline, "offline");
        let duration = Cell::amount(now_ms.saturating_sub(self.started_ms), self.since.ago);
        listing::Row {
            link: view.with(&[("id", &self.id)]),
            is_current: view.get("id") == self.id,
            cells: cells![self.who, application, self.broker, duration, Cell::amount(self.bytes, size(self.bytes))],
            key: self.id,
            ..listing::Row::default()
        }
    }
}

/// Finds the record of a session's decision; its broker has it.
async fn detail(visitor: &Visitor, row: &Row, now_ms: u64) -> Option<Detail> {
    let path = link("/api/v1/audit/search", &[("id", &row.id), ("kind", "session.open"), ("limit", "1")]);
    let answers = visitor.ask.all::<FoundList>(&path).await.ok()?;
    let (_, found) = answers.rows().next()?;
    let Record::SessionOpen(record) = found.typed()? else { return None };
    let path = |candidate: &Candidate| Path {
        name: format!(
            "{}, connector {}",
            found.name_of(&candidate.broker.to_string()),
            found.name_of(&candidate.connector)
        ),
        cost: format!("{:.0} ms", candidate.cost_ms),
        lost: candidate.lost.clone(),
    };
    let may_end =
        visitor.is_only_lead || visitor.manages(&Key { kind: Kind::Segment, name: record.about.segment_name.clone() });
    let back = visitor.view.with(&[("id", "")])?;
    let mut paths: Vec<Path> = record.candidates.iter().map(path).collect();
    // The chosen one first, then by cost.
    paths.sort_by_key(|path| !path.lost.is_empty());
    let act = Act {
        action: "end-session",
        subject: row.id.clone(),
        label: "Terminate session",
        warning: "The user can reconnect immediately.",
        back,
    };
    Some(Detail {
        act: may_end.then_some(act),
        why: link("/console/why", &[("id", &row.id)]),
        phases: row.phases.clone(),
        who: row.who.clone(),
        device: row.device.clone(),
        application: row.application.clone(),
        since: When::new(row.started_ms, now_ms),
        policies: record.about.policies.join(", "),
        paths,
    })
}

/// The phases of opening a session, in words.
pub(super) fn phases(setup: Setup) -> String {
    let names = [
        (setup.decide_us, "decision"),
        (setup.connector_us, "connector"),
        (setup.client_us, "client"),
        (setup.answer_us, "first response"),
    ];
    let phase = |(took_us, name): (Option<u64>, &str)| Some(format!("{name} {:.1} ms", took_us? as f64 / 1_000.0));
    names.into_iter().filter_map(phase).collect::<Vec<_>>().join(", ")
}
