//! Connectors: health, build, load, certificates, and how to add one.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use selvedge_api::machines::{
    ConnectorList, ConnectorView, GatewayList, MachineView, PortalList, ReadmissionList, ReadmissionView,
};
use selvedge_api::sessions::{SessionList, SessionView};
use selvedge_broker_web::Context;
use selvedge_domain::Permission;
use selvedge_domain::words::{self, span};

use super::act::Act;
use super::bulk::BulkAction;
use super::frame::{Frame, When, count, link, sentence};
use super::input::Query;
use super::listing::{self, Cell, Filter, Row, Search, Table, Tone, cells};
use super::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/connectors";

const STATUSES: &[(&str, &str)] = &[("healthy", "Healthy"), ("problem", "Needs attention"), ("revoked", "Revoked")];

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let ask = &visitor.ask;
    let answers = tokio::try_join!(
        ask.all::<ConnectorList>("/api/v1/connectors"),
        ask.all::<SessionList>("/api/v1/sessions"),
        ask.own::<GatewayList>("/api/v1/gateways"),
        ask.own::<PortalList>("/api/v1/portals"),
        ask.own::<ReadmissionList>("/api/v1/readmissions")
    );
    let (connectors, sessions, gateways, portals, waiting) = match answers {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    let mut load = BTreeMap::<&str, usize>::new();
    for (_, SessionView { session, .. }) in sessions.rows() {
        *load.entry(session.connector.as_deref().unwrap_or_default()).or_default() += 1;
        let presenter = session.presenter.rsplit_once('/');
        if let Some((_, id)) = presenter.filter(|(_, id)| session.connector.as_deref() != Some(*id)) {
            *load.entry(id).or_default() += 1;
        }
    }
    // A broker may not know the build and certificate of a connector that has just attached to another.
    let mut attached = BTreeMap::<String, (String, u64)>::new();
    for (_, ConnectorView { machine, .. }) in connectors.rows() {
        if let Some(build) = &machine.build {
            attached.insert(machine.id.clone(), (build.clone(), machine.certificate_ends_ms.unwrap_or(0)));
        }
    }
    let (may_manage, now_ms) = (visitor.may(Permission::Manage), context.cluster.now_ms());
    let mut own = Vec::from_iter(connectors.own().into_iter().flat_map(|own| &own.connectors));
    own.sort_by_key(|it| (&it.group, &it.machine.name));
    let frame = Frame::new(&visitor, PATH, title(&own, now_ms), "selvedge connector list");
    let frame = frame.without([connectors.missing.clone(), sessions.missing.clone()].concat()).live();
    let back = visitor.view.with(&[]).unwrap_or_else(|| PATH.to_owned());
    // None if the filter on the status excludes the machine.
    let row = |kind: &str, place: &str, machine: &MachineView, (state, is_down): (&str, bool)| {
        let (value, tone) = match is_down {
            _ if machine.revoked => ("revoked", Tone::Off),
            true => ("problem", Tone::Bad),
            false => ("healthy", Tone::Good),
        };
        let sessions = Cell::count(load.get(machine.id.as_str()).copied().unwrap_or(0));
        ["", value].contains(&visitor.view.get("status")).then(|| Row {
            cells: cells![machine.name.as_str(), place, Cell::status(tone, sentence(state)), sessions],
            acts: if may_manage { acts(kind, machine, &back) } else { Vec::new() },
            key: if machine.revoked { String::new() } else { format!("{kind}/{}", machine.id) },
            ..Row::default()
        })
    };
    let connector_row = |connector: &&ConnectorView| {
        let (machine, (state, is_down)) = (&connector.machine, state_of(connector, now_ms));
        let mut row = row("connector", &connector.group, machine, (state.trim_start_matches("is "), is_down))?;
        let (build, ends_ms) = attached.get(&machine.id).cloned().unwrap_or_default();
        row.cells.extend(cells![build, certificate(ends_ms, now_ms)]);
        Some(Row { link: Some(link("/console/activity", &[("connector", &machine.id)])), ..row })
    };
    let table = |title: &str, columns, rows| Table {
        title: title.to_owned(),
        columns,
        rows,
        bulk: BulkAction::offered(&[BulkAction::RevokeMachines], &visitor),
        ..Table::default()
    };
    let columns = &["Connector", "Group", "Status", "Sessions", "Version", "Certificate"];
    let first = Table {
        links: crate::tasks::links(&visitor, &["connector", "gateway", "portal"]),
        when_empty: "A connector runs next to your applications, and dials out to the brokers.",
        filters: vec![Filter::choice("Status", STATUSES), Filter::Column("Group")],
        ..table("", columns, own.iter().filter_map(connector_row).collect())
    };
    let gateways =
        gateways.gateways.iter().filter_map(|it| row("gateway", &it.site, &it.machine, machine_state(&it.machine)));
    let portals =
        portals.portals.iter().filter_map(|it| row("portal", &it.group, &it.machine, machine_state(&it.machine)));
    let waiting = waiting.readmissions.into_iter().map(|request| readmission(request, may_manage));
    let others = [
        table("Waiting for readmission", &["Machine", "Address", "Reason", "Command"], waiting.collect()),
        table("Gateways", &["Gateway", "Site", "Status", "Sessions"], gateways.collect()),
        table("Portals", &["Portal", "Group", "Status", "Sessions"], portals.collect()),
    ];
    let tables = [first].into_iter().chain(others.into_iter().filter(|table| !table.rows.is_empty()));
    listing::page(frame, Some(search), tables.collect())
}

fn title(connectors: &[&ConnectorView], now_ms: u64) -> String {
    let states = connectors.iter().map(|it| (&it.machine.name, state_of(it, now_ms)));
    let down = Vec::from_iter(states.filter(|(_, (_, is_down))| *is_down));
    match (connectors.len(), &down[..]) {
        (0, _) => "No connectors yet".to_owned(),
        (all, []) => format!("{}, all healthy", count(all, "connector")),
        (_, [(name, (state, _))]) => format!("{name} {state}"),
        (all, down) => format!("{} of {} need attention", down.len(), count(all, "connector")),
    }
}

fn readmission(request: ReadmissionView, may_manage: bool) -> Row {
    let command = match request.needs_target {
        true => Cell::code(format!("selvedge cluster readmit {} --target NAME", request.id)),
        false => Cell::default(),
    };
    let act = Act { action: "readmit", subject: request.id, label: "Readmit", warning: "", back: PATH.to_owned() };
    Row {
        cells: cells![
            format!("{} ({})", request.name, request.subject),
            request.address.to_string(),
            request.reason,
            command
        ],
        acts: if may_manage && !request.needs_target { vec![act] } else { Vec::new() },
        ..Row::default()
    }
}

/// The state of a machine, and whether somebody should look at it.
pub(super) fn machine_state(machine: &MachineView) -> (&'static str, bool) {
    match [machine.revoked, machine.held, machine.up] {
        [true, ..] => ("Revoked", false),
        [_, true, _] => ("Quarantined after a restore", true),
        [.., true] => ("Online", false),
        _ => ("Offline", true),
    }
}

/// Certificates are renewed long before they have so little time left.
const LATE_MS: u64 = 48 * 3_600_000;

fn certificate(ends_ms: u64, now_ms: u64) -> String {
    match ends_ms.saturating_sub(now_ms) {
        _ if ends_ms == 0 => String::new(),
        left_ms if left_ms < LATE_MS => format!("renewal overdue, expires in {}", span(left_ms)),
        _ => "auto-renews".to_owned(),
    }
}

/// The state of a connector in words, and whether somebody should look at it.
fn state_of(connector: &ConnectorView, now_ms: u64) -> (String, bool) {
    let seen = || connector.seen.iter();
    if connector.machine.revoked {
        return ("is revoked".to_owned(), false);
    }
    if connector.machine.held {
        return ("is quarantined after a restore".to_owned(), true);
    }
    if connector.copied {
        return ("is running on multiple machines".to_owned(), true);
    }
    if !connector.machine.up {
        let since = seen().map(|seen| seen.since_ms).max();
        let since = since.map(|since_ms| format!(" for {}", When::new(since_ms, now_ms).ago)).unwrap_or_default();
        return (format!("is offline{since}"), true);
    }
    let mut down: Vec<String> = seen().filter(|seen| seen.up).flat_map(|seen| seen.down.clone()).collect();
    down.sort_unstable();
    down.dedup();
    match down.is_empty() {
        true => ("is online".to_owned(), false),
        false => (format!("cannot reach {}", words::some_of(&down)), true),
    }
}

/// What can be done with a connector, gateway, agent or portal, on the page `back`.
pub(super) fn acts(kind: &str, connector: &MachineView, back: &str) -> Vec<Act> {
    let back = back.to_owned();
    let id = &connector.id;
    let act = match (connector.revoked, connector.held) {
        (true, _) => Act { action: "delete", subject: format!("{kind}/{id}"), label: "Delete", warning: "", back },
        (_, true) => Act { action: "release", subject: format!("{kind}/{id}"), label: "Release", warning: "", back },
        _ => {
            let warning = match kind {
                "connector" => {
                    "This cannot be undone, and terminates the connector's sessions. To let them finish, first stop \
                     its service. Its applications need another connector in the group."
                }
                "portal" => {
                    "This cannot be undone. The portal's sessions are terminated, and it must be enrolled again. If \
                     its group serves phones, every phone needs a new configuration."
                }
                "agent" => "This cannot be undone. The host is unmanaged until you enrol it again.",
                _ => "This cannot be undone. The machine's sessions are terminated, and it must be enrolled again.",
            };
            Act { action: "revoke", subject: format!("{kind}/{id}"), label: "Revoke", warning, back }
        }
    };
    vec![act]
}
