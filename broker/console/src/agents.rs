//! Agents, their modes, and enforcements that wait for a confirmation.

use axum::response::Response;
use selvedge_api::agents::{AgentList, AgentView, ModeView};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::words::span;

use crate::act::Act;
use crate::frame::{Frame, count, link, sentence};
use crate::input::Query;
use crate::listing::{self, Row, Search, Table, cells};
use crate::visitor::{RefusalPage as _, Visitor};
use crate::{connectors, tasks};

const PATH: &str = "/console/agents";

pub(super) async fn page(visitor: Visitor, Query(search): Query<Search>) -> Result<Response, Response> {
    let found: AgentList = visitor.ask.own("/api/v1/agents").await.map_err(Refused::page)?;
    let title = match found.modes.iter().find(|mode| mode.until_ms.is_some() && !mode.rolled_back) {
        Some(mode) => format!("Enforcement for {} needs confirmation", mode.subject),
        None => count(found.agents.iter().filter(|agent| !agent.machine.revoked).count(), "agent"),
    };
    let may_manage = visitor.may(Permission::Manage);
    let now_ms = visitor.ask.context.cluster.now_ms();
    let tables = vec![
        Table {
            title: "Enforcement modes".to_owned(),
            about: "Agents run in observe mode until you set another mode for their host or site.".to_owned(),
            links: tasks::links(&visitor, &["mode"]),
            columns: &["Scope", "Mode"],
            rows: found.modes.into_iter().map(|view| mode(view, may_manage, now_ms)).collect(),
            ..Table::default()
        },
        Table {
            title: "Agents".to_owned(),
            about: "Agents enforce microsegmentation between programs on Linux hosts.".to_owned(),
            links: tasks::links(&visitor, &["agent"]),
            columns: &["Host", "Site", "Mode", "Status"],
            rows: found.agents.into_iter().map(|view| agent(view, may_manage)).collect(),
            ..Table::default()
        },
    ];
    Ok(listing::page(Frame::new(&visitor, PATH, title, "selvedge agent list").live(), Some(search), tables))
}

fn mode(ModeView { subject, mode, until_ms, rolled_back }: ModeView, may_manage: bool, now_ms: u64) -> Row {
    let state = match until_ms {
        _ if rolled_back => format!("{mode}: rolled back because enforcement was not confirmed"),
        Some(until_ms) => format!("{mode}: rolls back in {}", span(until_ms.saturating_sub(now_ms))),
        None => mode.to_string(),
    };
    let confirm =
        Act { action: "confirm-mode", subject: subject.clone(), label: "Confirm", warning: "", back: PATH.to_owned() };
    Row {
        link: may_manage
            .then(|| link("/console/task", &[("task", "mode"), ("subject", &subject), ("mode", &mode.to_string())])),
        is_alarm: until_ms.is_some(),
        acts: (may_manage && until_ms.is_some() && !rolled_back).then_some(confirm).into_iter().collect(),
        cells: cells![subject, sentence(&state)],
        ..Row::default()
    }
}

fn agent(AgentView { machine, site, mode, .. }: AgentView, may_manage: bool) -> Row {
    let (state, is_alarm) = connectors::machine_state(&machine);
    Row {
        acts: if may_manage { connectors::acts("agent", &machine, PATH) } else { Vec::new() },
        cells: cells![machine.name, site, sentence(&mode.to_string()), state.to_owned()],
        is_alarm,
        ..Row::default()
    }
}
