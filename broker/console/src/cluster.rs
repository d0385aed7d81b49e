//! Brokers: who leads, who lags, what they run, and how to drain one.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::backups::BackupStatus;
use selvedge_api::cluster::{BrokerView, ClusterView};
use selvedge_broker_web::Context;
use selvedge_domain::Permission;
use selvedge_domain::words::span;

use super::act::Act;
use super::frame::{Frame, count, sentence, show, stopped};
use super::visitor::{RefusalPage as _, Visitor};

/// Log entries that a broker may lack without being late.
const LAG_MAX: u64 = 1_000;
/// Roles that a broker can have.
const ROLES: usize = 4;

#[derive(Template)]
#[template(path = "console/cluster.html")]
struct Page {
    frame: Frame,
    rows: Vec<Row>,
    /// Which losses the cluster survives, and what the autopilot does.
    placement: String,
    /// Version of the rules, and one that could be put into force.
    version: String,
    revision: u64,
    /// A sentence for each broker that writes backups.
    backups: Vec<String>,
}

struct Row {
    node: String,
    name: String,
    region: String,
    roles: String,
    /// What it does in the cluster.
    part: &'static str,
    state: String,
    is_down: bool,
    sessions: String,
    build: String,
    acts: Vec<Act>,
}

pub(super) async fn page(State(_): State<Arc<Context>>, visitor: Visitor) -> Response {
    let backups = visitor.ask.all::<BackupStatus>("/api/v1/backups/status");
    let (answers, backups) = futures::future::join(visitor.ask.all::<ClusterView>("/api/v1/cluster"), backups).await;
    let backups = backups.unwrap_or_default().given;
    let answers = match answers {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    // Only the leader knows how far the others are behind.
    let is_leader = |answer: &&ClusterView| answer.leader.as_ref() == Some(&answer.this);
    let Some(told) = answers.given.iter().map(|(_, answer)| answer).find(is_leader).or(answers.own()).cloned() else {
        return stopped(StatusCode::BAD_GATEWAY, "Request failed", "No broker responded. Try again shortly.");
    };
    let may_manage = visitor.may(Permission::Manage);
    let brokers = told.brokers.iter().filter(|broker| !broker.removed);
    let rows: Vec<Row> = brokers.map(|broker| Row::new(broker, may_manage)).collect();
    let leader = told.brokers.iter().find(|broker| broker.leader).map(|broker| broker.name.clone());
    let down = rows.iter().filter(|row| row.is_down).count();
    let title = match (leader, down) {
        (None, _) => "The cluster has no leader and is read-only".to_owned(),
        (Some(leader), 0) => format!("{}, led by {leader}", count(rows.len(), "broker")),
        (Some(_), 1) => format!("1 of {} needs attention", count(rows.len(), "broker")),
        (Some(_), down) => format!("{} of {} need attention", down, count(rows.len(), "broker")),
    };
    let version = match told.version_next {
        Some(next) => {
            format!("{} (to finalise the upgrade to {next}, run selvedge cluster finalise)", told.version)
        }
        None => told.version.to_string(),
    };
    let tolerance = told.tolerance.as_ref().map(ToString::to_string);
    let placement = Vec::from_iter(tolerance.into_iter().chain([told.autopilot_summary()]).map(|text| sentence(&text)));
    let page = Page {
        frame: Frame::new(&visitor, "/console/cluster", title, "selvedge cluster status")
            .without(answers.missing)
            .promote(&mut crate::tasks::links(&visitor, &["broker"]))
            .live(),
        placement: placement.join(". ") + ".",
        revision: told.revision,
        backups: backups.iter().filter_map(|(_, status)| status.summary.as_deref()).map(sentence).collect(),
        version,
        rows,
    };
    show(StatusCode::OK, &page)
}

impl Row {
    fn new(broker: &BrokerView, may_manage: bool) -> Self {
        let (lag, contact) = (broker.lag_entries.unwrap_or(0), broker.last_contact_ms.unwrap_or(0));
        let is_silent = broker.sessions.is_none() || broker.is_silent();
        let (state, is_down) = if is_silent {
            ("Unreachable".to_owned(), true)
        } else if broker.has_lease == Some(false) {
            ("No lease".to_owned(), true)
        } else if broker.draining {
            ("Draining".to_owned(), false)
        } else if lag > LAG_MAX {
            (format!("{lag} entries behind, last seen {} ago", span(contact)), true)
        } else {
            ("Online".to_owned(), false)
        };
        let node = broker.node.clone();
        let act = |action, label, warning| Act {
            action,
            subject: node.clone(),
            label,
            warning,
            back: "/console/cluster".to_owned(),
        };
        let acts = match (may_manage, broker.draining) {
            (false, _) => Vec::new(),
            (_, true) => vec![act("serve", "Accept sessions", "")],
            _ => vec![act(
                "drain",
                "Drain",
                "New sessions use other brokers. Sessions still open on this broker after 8 hours are closed.",
            )],
        };
        Self {
            name: broker.name.clone(),
            region: broker.region.clone(),
            roles: match &broker.roles {
                roles if roles.len() == ROLES => "all".to_owned(),
                roles => roles.join(", "),
            },
            part: match (broker.leader, broker.raft.as_str()) {
                (true, _) => "Leader",
                (_, "voter") => "Voter",
                _ => "Learner",
            },
            sessions: broker.sessions.map(|sessions| sessions.to_string()).unwrap_or_default(),
            build: broker.build.clone().unwrap_or_default(),
            state,
            is_down,
            acts,
            node,
        }
    }
}
