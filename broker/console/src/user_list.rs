//! The list of users. Its search also finds groups, devices and workloads.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use selvedge_api::machines::{DeviceList, DeviceView, WorkloadList, WorkloadView};
use selvedge_api::people::{GroupList, UserList, UserView};
use selvedge_api::user_export::{UserFilter, UserStatus};
use selvedge_broker_web::api::user_export;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use serde::Deserialize;
use serde::de::IntoDeserializer as _;

use crate::bulk::BulkAction;
use crate::frame::{Frame, count, link, quoted, sentence, stopped};
use crate::input::Query;
use crate::listing::{self, Cell, Filter, Paging, Row, Source, Table, Tone, cells};
use crate::visitor::{RefusalPage as _, Visitor};

const PATH: &str = "/console/people";
const PAGING: Paging = Paging(&[
    ("User", "user_name"),
    ("Name", "display_name"),
    ("Role", "role"),
    ("Last seen", "last_seen"),
    ("Status", "status"),
]);
const STATUSES: &[(&str, &str)] = &[("active", "Active"), ("pending", "Not accepted"), ("blocked", "Blocked")];
const ROLES: &[(&str, &str)] = &[
    ("any", "Any administrator"),
    ("owner", "Owner"),
    ("admin", "Admin"),
    ("helpdesk", "Helpdesk"),
    ("enroller", "Enroller"),
    ("auditor", "Auditor"),
    ("lead", "Team lead"),
];
/// With more groups than this, members are listed from their group's page instead of by a filter.
const GROUPS_OFFERED_MAX: &str = "200";
/// Groups and devices that a search shows.
const OTHERS_SHOWN: &str = "10";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Choice {
    /// Part of a name.
    find: String,
    /// ID of a group whose members to show.
    group: String,
    /// Only users who have not accepted their invitation, even if they are blocked.
    pending: bool,
    status: String,
    role: String,
}

impl Choice {
    fn parameters(&self) -> Vec<(&str, &str)> {
        let pending = if self.pending { "true" } else { "" };
        let mut all = vec![("find", self.find.trim()), ("group", &self.group), ("pending", pending)];
        all.extend([("status", self.status.as_str()), ("role", &self.role)]);
        all.retain(|(_, value)| !value.is_empty());
        all
    }

    fn is_pending(&self) -> bool {
        self.pending || self.status == "pending"
    }

    fn command(&self) -> String {
        let option = |(name, value): (&str, &str)| match name {
            "pending" => " --pending".to_owned(),
            "find" => format!(" --name {}", quoted(value)),
            _ => format!(" --{name} {}", quoted(value)),
        };
        format!("selvedge user list{}", String::from_iter(self.parameters().into_iter().map(option)))
    }
}

pub(super) async fn page(visitor: Visitor, Query(choice): Query<Choice>) -> Result<Response, Response> {
    let ask = &visitor.ask;
    let path = PAGING.request(&visitor.view, "/api/v1/users", &choice.parameters());
    let groups = link("/api/v1/groups", &[("limit", GROUPS_OFFERED_MAX)]);
    let answers =
        tokio::try_join!(ask.own::<UserList>(&path), ask.own::<GroupList>(&groups), others(&visitor, &choice));
    let (users, groups, others) = answers.map_err(Refused::page)?;
    let total = users.total.unwrap_or(0);
    let state = ask.context.cluster.state();
    let group = choice.group.parse().ok().and_then(|id| state.group_without_users(id)).map(|it| state.unique_name(&it));
    let (found, find) = (count(total, "user"), choice.find.trim());
    let title = match &group {
        _ if choice.is_pending() => format!("{found} yet to accept an invitation"),
        Some(group) => format!("{found} in {group}"),
        None if find.is_empty() => found,
        None if total > 0 => format!("{found} matching {find}"),
        None if others.is_empty() => format!("No results for {find}"),
        None => format!("Results for {find}"),
    };
    let frame = Frame::new(&visitor, PATH, title, choice.command());
    let frame = match choice.is_pending() && total > 0 {
        true => frame.managing_action("/console/people/invite?resend=all", "Resend all invitations"),
        false => frame.managing_action("/console/task?task=invite", "Invite a user"),
    };
    let mut offered =
        Vec::from_iter(groups.groups.into_iter().filter(|_| !groups.more).map(|it| (it.id, it.unique_name)));
    offered.extend(group.filter(|_| groups.more).map(|name| (choice.group.clone(), name)));
    offered.sort_by_cached_key(|(_, name)| name.to_lowercase());
    let now_ms = ask.context.cluster.now_ms();
    let table = Table {
        links: links(&visitor, &choice, total),
        columns: &["User", "Name", "Groups", "Role", "Last seen", "Status"],
        rows: users.users.into_iter().map(|user| row(user, now_ms)).collect(),
        when_empty: match choice.pending {
            true => "Everybody has accepted their invitation.",
            false => "Invite users, or connect a directory to provision them.",
        },
        filters: vec![
            Filter::choice("Status", STATUSES),
            Filter::Choice("Group", offered),
            Filter::choice("Role", ROLES),
        ],
        bulk: BulkAction::offered(&BulkAction::USERS, &visitor),
        source: Source::Paged { paging: PAGING, total },
        ..Table::default()
    };
    Ok(listing::prefiltered(frame, "Name or email address", [table].into_iter().chain(others).collect()))
}

/// The users that the page's filters match, as a file.
pub(super) async fn export(visitor: Visitor, Query(choice): Query<Choice>) -> Result<Response, Response> {
    let given = |text: String| (!text.is_empty()).then_some(text);
    let status = given(choice.status).map(|it| UserStatus::deserialize(it.into_deserializer())).transpose();
    let status = status.map_err(|_: serde::de::value::Error| {
        stopped(StatusCode::BAD_REQUEST, "Invalid link", "The parameter “status” has an invalid value.")
    })?;
    let (find, pending) = (choice.find.trim().to_owned(), choice.pending);
    let filter = UserFilter { find, group: given(choice.group), pending, status, role: given(choice.role) };
    let export = user_export::of(&visitor.ask, filter).await.map_err(|problem| Refused::from(problem).page())?;
    let csv = tokio::task::spawn_blocking(move || export.csv()).await;
    let csv = csv.map_err(|error| stopped(StatusCode::INTERNAL_SERVER_ERROR, "Export failed", &error.to_string()))?;
    let name = (header::CONTENT_DISPOSITION, "attachment; filename=\"users.csv\"");
    Ok(([name, (header::CONTENT_TYPE, "text/csv; charset=utf-8")], csv).into_response())
}

fn links(visitor: &Visitor, choice: &Choice, total: usize) -> Vec<(String, String)> {
    let may_manage = visitor.may(Permission::Manage);
    let review = link("/console/access-review", &[("user", choice.find.trim())]);
    let all = [
        (choice.pending, PATH.to_owned(), "All users"),
        (may_manage && choice.is_pending(), "/console/people/invite?resend=unsent".to_owned(), "Resend unsent mail"),
        (may_manage, "/console/people/invite".to_owned(), "Import users"),
        (total > 0, link("/console/people/export", &choice.parameters()), "Export CSV"),
        (total == 0 && choice.parameters().is_empty(), "/console/directories".to_owned(), "Connect a directory"),
        (total == 0 && !choice.find.trim().is_empty(), review, "Look for a deleted user"),
    ];
    all.into_iter().filter(|(applies, ..)| *applies).map(|(_, link, label)| (link, label.to_owned())).collect()
}

fn row(user: UserView, now_ms: u64) -> Row {
    let tone = match user.status() {
        _ if user.blocked().is_some() => Tone::Off,
        "active" => Tone::Good,
        "invited" | "invitation not sent yet" => Tone::Waiting,
        _ => Tone::Bad,
    };
    let status = Cell::status(tone, sentence(user.status()));
    let roles = sentence(&user.roles.join(", "));
    let last_seen = Cell::last_seen(user.last_seen_ms, now_ms);
    Row {
        link: Some(link("/console/people/user", &[("id", &user.id)])),
        cells: cells![user.user_name, user.display_name, Cell::chips(user.groups), roles, last_seen, status],
        key: user.id,
        ..Row::default()
    }
}

/// Workloads, and the groups and devices that a search finds. Empty tables are left out.
async fn others(visitor: &Visitor, choice: &Choice) -> Result<Vec<Table>, Refused> {
    let (ask, find) = (&visitor.ask, choice.find.trim());
    if choice.parameters().iter().any(|(name, _)| *name != "find") {
        return Ok(Vec::new());
    }
    let mut tables = Vec::new();
    if !find.is_empty() {
        let query = [("name", find), ("limit", OTHERS_SHOWN)];
        let groups: GroupList = ask.own(&link("/api/v1/groups", &query)).await?;
        let devices: DeviceList = ask.own(&link("/api/v1/devices", &query)).await?;
        let excerpt = |title: &str, path, has_more: bool| Table {
            title: title.to_owned(),
            links: Vec::from_iter(has_more.then(|| (link(path, &[("find", find)]), "All matches".to_owned()))),
            source: Source::Fixed,
            ..Table::default()
        };
        let rows = groups.groups.into_iter().map(crate::group::row).collect();
        tables.push(Table {
            columns: crate::group::COLUMNS,
            rows,
            ..excerpt("Groups", "/console/groups", groups.more)
        });
        let table = excerpt("Devices", "/console/devices", devices.next.is_some());
        tables.push(Table {
            columns: &["Device", "User"],
            rows: devices.devices.into_iter().map(device_row).collect(),
            ..table
        });
    }
    let workloads: WorkloadList = ask.own("/api/v1/workloads").await?;
    let is_found = |workload: &&WorkloadView| workload.name.to_lowercase().contains(&find.to_lowercase());
    tables.push(Table {
        title: "Workloads".to_owned(),
        columns: &["Workload", "Instances", "Status"],
        rows: workloads.workloads.iter().filter(is_found).map(workload_row).collect(),
        ..Table::default()
    });
    tables.retain(|table| !table.rows.is_empty());
    Ok(tables)
}

fn device_row(device: DeviceView) -> Row {
    Row { link: Some(crate::devices::link_to(&device.id)), cells: cells![device.name, device.user], ..Row::default() }
}

fn workload_row(workload: &WorkloadView) -> Row {
    let status = if workload.revoked { Cell::status(Tone::Off, "Revoked") } else { Cell::default() };
    Row {
        link: Some(link("/console/people/workload", &[("id", &workload.id)])),
        cells: cells![workload.name.clone(), crate::people::instances(workload), status],
        ..Row::default()
    }
}
