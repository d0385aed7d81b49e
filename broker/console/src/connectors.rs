//! Connectors: health, build, load, certificates, and how to add one.

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::machines::{
    ConnectorList, ConnectorView, GatewayList, MachineView, PortalList, ReadmissionList, ReadmissionView,
};
use selvedge_api::sessions::{SessionList, SessionView};
use selvedge_broker_web::Context;
use selvedge_domain::Permission;
use selvedge_domain::words::{self, span};

use super::act::Act;
use super::frame::{Frame, When, count, show};
use super::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/connectors";

#[derive(Template)]
#[template(path = "console/connectors.html")]
struct Page {
    frame: Frame,
    rows: Vec<Row>,
    /// Gateways and portals, each with the headings of their first two columns.
    others: [(&'static str, &'static str, Vec<EndRow>); 2],
    links: Vec<(String, String)>,
    /// Machines of any kind that wait for readmission.
    waiting: Vec<(ReadmissionView, Vec<Act>)>,
}

struct Row {
    id: String,
    name: String,
    group: String,
    state: String,
    is_down: bool,
    build: String,
    sessions: usize,
    /// Whether its certificate is renewed in time.
    certificate: String,
    acts: Vec<Act>,
}

/// A gateway or portal.
struct EndRow {
    name: String,
    /// Its site or portal group.
    place: String,
    state: &'static str,
    is_down: bool,
    sessions: usize,
    acts: Vec<Act>,
}

pub(super) async fn page(State(context): State<Arc<Context>>, visitor: Visitor) -> Response {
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
    // Brokers before version 3 do not pass on the build and certificate of their connectors.
    let mut attached = BTreeMap::<String, (String, u64)>::new();
    for (_, ConnectorView { machine, .. }) in connectors.rows() {
        if let Some(build) = &machine.build {
            attached.insert(machine.id.clone(), (build.clone(), machine.certificate_ends_ms.unwrap_or(0)));
        }
    }
    let (may_manage, now_ms) = (visitor.may(Permission::Manage), context.cluster.now_ms());
    let rows = connectors.own().into_iter().flat_map(|own| &own.connectors).map(|connector| {
        let id = connector.machine.id.clone();
        let (build, ends_ms) = attached.get(&id).cloned().unwrap_or_default();
        let (state, is_down) = state_of(connector, now_ms);
        Row {
            sessions: load.get(id.as_str()).copied().unwrap_or_default(),
            certificate: certificate(ends_ms, now_ms),
            acts: if may_manage { acts("connector", &connector.machine, PATH) } else { Vec::new() },
            name: connector.machine.name.clone(),
            group: connector.group.clone(),
            build,
            state,
            is_down,
            id,
        }
    });
    let mut rows: Vec<Row> = rows.collect();
    rows.sort_by(|a, b| (&a.group, &a.name).cmp(&(&b.group, &b.name)));
    let down: Vec<&Row> = rows.iter().filter(|row| row.is_down).collect();
    let title = match (rows.len(), &down[..]) {
        (0, _) => "No connectors yet".to_owned(),
        (all, []) => format!("{}, all healthy", count(all, "connector")),
        (_, [one]) => format!("{} {}", one.name, one.state),
        (all, down) => format!("{} of {} need attention", down.len(), count(all, "connector")),
    };
    let frame = Frame::new(&visitor, PATH, title, "selvedge connector list");
    let frame = frame.without([connectors.missing.clone(), sessions.missing.clone()].concat()).live();
    let end = |kind: &str, place: &str, end: &MachineView| {
        let (state, is_down) = machine_state(end);
        let acts = if may_manage { acts(kind, end, PATH) } else { Vec::new() };
        let sessions = load.get(end.id.as_str()).copied().unwrap_or_default();
        EndRow { name: end.name.clone(), place: place.to_owned(), state, is_down, sessions, acts }
    };
    let gateways = gateways.gateways.iter().map(|gateway| end("gateway", &gateway.site, &gateway.machine)).collect();
    let portals = portals.portals.iter().map(|portal| end("portal", &portal.group, &portal.machine)).collect();
    let others = [("Gateway", "Site", gateways), ("Portal", "Group", portals)];
    let mut links = crate::tasks::links(&visitor, &["connector", "gateway", "portal"]);
    let frame = frame.promote(&mut links);
    let with_button = |request: ReadmissionView| {
        let act = Act {
            action: "readmit",
            subject: request.id.clone(),
            label: "Readmit",
            warning: "",
            back: PATH.to_owned(),
        };
        let acts = if may_manage && !request.needs_target { vec![act] } else { Vec::new() };
        (request, acts)
    };
    let waiting = waiting.readmissions.into_iter().map(with_button).collect();
    show(StatusCode::OK, &Page { frame, rows, others, links, waiting })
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
