//! The charts of the cluster, an application, a connector, a user or a workload, with their figures as text.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::activity::{Activity, ActivityQuery, Top, TopQuery, Traffic};
use selvedge_broker_web::api::top;
use selvedge_broker_web::ask::Refused;

use crate::chart::{Charts, grouped};
use crate::frame::{Frame, link, quoted, show};
use crate::input::Query;
use crate::visitor::{RefusalPage as _, Visitor};

#[derive(Template)]
#[template(path = "console/activity.html")]
struct Page {
    frame: Frame,
    charts: Charts,
    /// Only for the whole cluster.
    top: Option<Top>,
}

/// A row of a ranking by traffic.
struct Ranked<'a> {
    name: &'a str,
    link: Option<String>,
    size: String,
    /// Of the first row's traffic.
    percent: f64,
}

impl Page {
    fn rankings(top: &Top) -> [(&'static str, Vec<Ranked<'_>>); 2] {
        [("Top users by traffic", &top.users), ("Top applications by traffic", &top.applications)]
            .map(|(title, rows)| (title, rows.iter().map(|row| Ranked::new(row, rows[0].bytes)).collect()))
    }
}

impl<'a> Ranked<'a> {
    fn new(row: &'a Traffic, most: u64) -> Self {
        let link = match (row.id.split_once('/'), &row.name) {
            (Some(("application", _)), Some(name)) => Some(link("/console/applications", &[("name", name)])),
            (Some((kind @ ("user" | "workload"), id)), Some(_)) => {
                Some(link(&format!("/console/people/{kind}"), &[("id", id)]))
            }
            _ => None,
        };
        Self {
            name: row.name.as_ref().unwrap_or(&row.id),
            link,
            size: selvedge_domain::words::size(row.bytes),
            percent: 100.0 * row.bytes as f64 / most.max(1) as f64,
        }
    }
}

pub(super) async fn page(visitor: Visitor, Query(query): Query<ActivityQuery>) -> Result<Response, Response> {
    let charts = Charts { is_large: true, ..Charts::of(&visitor.ask, query).await.map_err(Refused::page)? };
    let Activity { name, total, .. } = &charts.activity;
    let period = charts.query.period.name();
    let (whose, option) = match charts.query.subjects().pop() {
        None => Default::default(),
        Some(("application", _)) => (format!(" to {name}"), format!(" --app {}", quoted(name))),
        Some(("connector", id)) => (format!(" through {name}"), format!(" --connector {}", quoted(id))),
        Some((kind, id)) => (format!(" by {name}"), format!(" --{kind} {}", quoted(id))),
    };
    let noun = if total.sessions == 1 { "session" } else { "sessions" };
    let title = format!("{} {noun}{whose} in the last {period}", grouped(total.sessions));
    let frame =
        Frame::new(&visitor, "/console/activity", title, format!("selvedge audit activity{option} --period {period}"));
    let mut top = None;
    if charts.query.subjects().is_empty() {
        let found = top::of(&visitor.ask, &TopQuery { period: charts.query.period }).await;
        top = Some(found.map_err(|problem| Refused::from(problem).page())?);
    }
    Ok(show(StatusCode::OK, &Page { frame, charts, top }))
}
