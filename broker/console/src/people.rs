//! Users, groups and workloads: search, and what can be done about each.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use selvedge_api::access::{LoginList, MadeView};
use selvedge_api::activity::ActivityQuery;
use selvedge_api::explain::{ReachableView, WhatCan};
use selvedge_api::machines::{DeviceList, DeviceView, WorkloadList, WorkloadView};
use selvedge_api::people::{GroupList, GroupView, UserList, UserView};
use selvedge_api::user_export::UserFilter;
use selvedge_broker_web::Context;
use selvedge_broker_web::api::user_export;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::rows::User;
use selvedge_domain::words::{self, span};
use selvedge_domain::{Id, Permission};
use serde::Deserialize;

use super::act::Act;
use super::audit::{Line, lines};
use super::chart::Charts;
use super::frame::{Frame, When, count, link, quoted, show, stopped};
use super::input::Query;
use super::visitor::{RefusalPage as _, Visitor};

/// Rows of each kind on a page.
const SHOWN_MAX: usize = 50;
const RECORDS_SHOWN: usize = 10;

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Part of a name.
    #[serde(default)]
    find: String,
    /// ID of a group whose members to show.
    #[serde(default)]
    group: String,
    /// Only users who have not accepted their invitation.
    #[serde(default)]
    pending: bool,
    /// ID of the last user on the previous page.
    #[serde(default)]
    after: String,
}

impl Asked {
    /// A path with this filter and further parameters.
    fn link(&self, path: &str, more: &[(&str, &str)]) -> String {
        let pending = if self.pending { "true" } else { "" };
        let mut query = vec![("find", self.find.trim()), ("group", self.group.as_str()), ("pending", pending)];
        query.extend_from_slice(more);
        query.retain(|(_, value)| !value.is_empty());
        link(path, &query)
    }
}

#[derive(Template)]
#[template(path = "console/people.html")]
struct Page {
    frame: Frame,
    find: String,
    group: String,
    users: Vec<UserRow>,
    pending: bool,
    next_page: Option<String>,
    export: String,
    more_groups: bool,
    groups: Vec<GroupRow>,
    workloads: Vec<WorkloadRow>,
    /// Devices with a name like this, and whose they are.
    devices: Vec<(String, String, String)>,
}

struct UserRow {
    link: String,
    name: String,
    display_name: String,
    groups: String,
    state: &'static str,
    is_blocked: bool,
}

struct GroupRow {
    link: String,
    name: String,
    directory: String,
    members: String,
    role: String,
}

struct WorkloadRow {
    link: String,
    name: String,
    state: &'static str,
    instances: String,
}

pub(super) async fn page(visitor: Visitor, Query(asked): Query<Asked>) -> Response {
    let (find, limit) = (asked.find.trim(), SHOWN_MAX.to_string());
    let users = asked.link("/api/v1/users", &[("limit", &limit), ("after", &asked.after)]);
    let groups = link("/api/v1/groups", &[("name", find), ("limit", &limit)]);
    let ask = &visitor.ask;
    let devices = link("/api/v1/devices", &[("name", find), ("limit", if find.is_empty() { "0" } else { &limit })]);
    let answers = tokio::try_join!(
        ask.own::<UserList>(&users),
        ask.own::<GroupList>(&groups),
        ask.own::<WorkloadList>("/api/v1/workloads"),
        ask.own::<DeviceList>(&devices)
    );
    let (users, groups, workloads, devices) = match answers {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    let group = groups.groups.iter().find(|group| group.id == asked.group).map(|group| group.unique_name.clone());
    let is_found = |workload: &&WorkloadView| workload.name.to_lowercase().contains(&find.to_lowercase());
    let mut page = Page {
        frame: Frame::new(&visitor, "/console/people", "", command(&asked)),
        users: users.users.iter().map(UserRow::new).collect(),
        pending: asked.pending,
        next_page: users.next.as_deref().map(|after| asked.link("/console/people", &[("after", after)])),
        export: asked.link("/console/people/export", &[]),
        more_groups: groups.more,
        groups: groups.groups.iter().map(GroupRow::new).collect(),
        workloads: workloads.workloads.iter().filter(is_found).take(SHOWN_MAX).map(WorkloadRow::new).collect(),
        devices: devices.devices.iter().map(device_row).collect(),
        group: asked.group.clone(),
        find: asked.find,
    };
    let found = count(page.users.len(), "user");
    let found = if users.more || !asked.after.is_empty() { format!("More than {found}") } else { found };
    if page.frame.may_manage && asked.pending && !page.users.is_empty() {
        page.frame = page.frame.action("/console/people/invite?resend=all", "Resend all invitations");
    } else if page.frame.may_manage {
        page.frame = page.frame.action("/console/task?task=invite", "Invite a user");
    }
    page.frame.title = if asked.pending {
        format!("{found} yet to accept an invitation")
    } else if !asked.group.is_empty() {
        format!("{found} in {}", group.unwrap_or_else(|| "this group".to_owned()))
    } else if page.find.is_empty() {
        "Users, groups and workloads".to_owned()
    } else if page.users.is_empty()
        && (!page.groups.is_empty() || !page.workloads.is_empty() || !page.devices.is_empty())
    {
        format!("Results for {}", page.find.trim())
    } else if page.users.is_empty() {
        format!("No results for {}", page.find.trim())
    } else {
        format!("{found} matching {}", page.find.trim())
    };
    show(StatusCode::OK, &page)
}

/// The users that the page's filter matches, as a file.
pub(super) async fn export(visitor: Visitor, Query(asked): Query<Asked>) -> Result<Response, Response> {
    let group = Some(asked.group).filter(|id| !id.is_empty());
    let filter = UserFilter { find: asked.find.trim().to_owned(), group, pending: asked.pending };
    let export = user_export::of(&visitor.ask, filter).await.map_err(|problem| Refused::from(problem).page())?;
    let csv = tokio::task::spawn_blocking(move || export.csv()).await;
    let csv = csv.map_err(|error| stopped(StatusCode::INTERNAL_SERVER_ERROR, "Export failed", &error.to_string()))?;
    let name = (header::CONTENT_DISPOSITION, "attachment; filename=\"users.csv\"");
    Ok(([name, (header::CONTENT_TYPE, "text/csv; charset=utf-8")], csv).into_response())
}

fn command(asked: &Asked) -> String {
    let option =
        |name: &str, value: &str| if value.is_empty() { String::new() } else { format!(" --{name} {}", quoted(value)) };
    let pending = if asked.pending { " --pending" } else { "" };
    format!("selvedge user list{}{}{pending}", option("name", asked.find.trim()), option("group", &asked.group))
}

fn device_row(device: &DeviceView) -> (String, String, String) {
    let user = device.user.clone();
    (device.name.clone(), link("/console/people", &[("find", &user)]), user)
}

impl UserRow {
    fn new(user: &UserView) -> Self {
        Self {
            link: link("/console/people/user", &[("id", &user.id)]),
            name: user.user_name.clone(),
            display_name: user.display_name.clone(),
            groups: words::some_of(&user.groups),
            state: user.status(),
            is_blocked: user.blocked().is_some(),
        }
    }
}

impl GroupRow {
    fn new(group: &GroupView) -> Self {
        Self {
            link: crate::group::link_to(&group.unique_name),
            name: group.unique_name.clone(),
            directory: if group.created_here { String::new() } else { group.directory.clone() },
            members: count(group.members, "member"),
            role: Some(group.role.clone()).filter(|role| role != "none").unwrap_or_default(),
        }
    }
}

impl WorkloadRow {
    fn new(workload: &WorkloadView) -> Self {
        Self {
            link: link("/console/people/workload", &[("id", &workload.id)]),
            name: workload.name.clone(),
            state: if workload.revoked { "revoked" } else { "" },
            instances: instances(workload),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct Which {
    id: String,
}

#[derive(Template)]
#[template(path = "console/person.html")]
struct Person {
    frame: Frame,
    /// A local user, whom the visitor may change.
    is_editable: bool,
    account_link: Option<AccountLink>,
    is_pending: bool,
    groups: Vec<String>,
    /// Each administrator role, with the group that gives it.
    roles: Vec<String>,
    /// Each end date in words, with the address of its form.
    end_dates: Vec<(String, String)>,
    /// Name, directory and groups.
    about: Vec<String>,
    /// Name of the user or workload.
    name: String,
    acts: Vec<Act>,
    /// Credentials that the user made as an administrator.
    made: Vec<String>,
    /// Name and description of each credential that acts as the user.
    logins: Vec<(String, String)>,
    /// Whom a one-time code would be for.
    enrols: Option<Enrols>,
    devices: Vec<Device>,
    applications: Vec<Reachable>,
    records: Vec<Line>,
    charts: Charts,
}

/// Invites a provisioned user, or resets their account.
struct AccountLink {
    label: &'static str,
    url: String,
}

impl AccountLink {
    fn new(state: &selvedge_domain::State, row: &User, user: &UserView) -> Option<Self> {
        if state.is_uninvited(row) {
            let url = link("/console/people/invite", &[("resend", &user.id)]);
            return user.blocked().is_none().then_some(Self { label: "Invite", url });
        }
        // A bare name would mean a local namesake.
        let name = format!("{}/{}", user.directory, user.user_name);
        let url = link("/console/task", &[("task", "reset"), ("user", &name)]);
        (!state.is_local_user(row) && !state.has_sso(row)).then_some(Self { label: "Reset account", url })
    }
}

struct Enrols {
    kind: &'static str,
    target: String,
    label: &'static str,
}

struct Device {
    id: String,
    name: String,
    about: String,
    acts: Vec<Act>,
}

struct Reachable {
    segment: String,
    link: String,
    ports: String,
}

/// A user: devices, applications, and what happened lately.
pub(super) async fn user(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(Which { id }): Query<Which>,
) -> Response {
    let ask = &visitor.ask;
    let (user, devices) = (link("/api/v1/users", &[("id", &id)]), link("/api/v1/devices", &[("user", &id)]));
    let reach = link("/api/v1/reach/what", &[("user", &id)]);
    let (users, devices) = match tokio::try_join!(ask.own::<UserList>(&user), ask.own::<DeviceList>(&devices)) {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    let Some(user) = users.users.first() else {
        return stopped(StatusCode::NOT_FOUND, "User not found", "The user may have been deleted from the directory.");
    };
    let (name, state, now_ms) = (user.user_name.clone(), user.blocked().unwrap_or_default(), context.cluster.now_ms());
    let back = link("/console/people/user", &[("id", &id)]);
    let act = |action, subject: String, label, warning| Act { action, subject, label, warning, back: back.clone() };
    let mut acts = Vec::new();
    if visitor.may(Permission::Disable) {
        acts.push(match user.disabled {
            true => act("enable", format!("user/{id}"), "Enable", ""),
            false => act(
                "disable",
                format!("user/{id}"),
                "Disable",
                "Terminates all sessions and blocks access. Once re-enabled, the user must sign in again.",
            ),
        });
    }
    let made = crate::made::lines(&visitor, &id).await;
    if !made.is_empty() && visitor.may(Permission::Enrol) {
        acts.push(act(
            "revoke-made",
            id.clone(),
            "Revoke created credentials",
            "This cannot be undone. Enrolled machines are not affected.",
        ));
        acts.push(act(
            "adopt-made",
            id.clone(),
            "Adopt created credentials",
            "You take ownership of the credentials that this user created. The user may still have copies.",
        ));
    }
    let logins = match ask.own::<LoginList>(&link("/api/v1/users/logins", &[("user", &id)])).await {
        Ok(list) => list.credentials.into_iter().map(|login| login_row(login, now_ms)).collect(),
        Err(refused) => return refused.page(),
    };
    if visitor.may(Permission::Disable) {
        acts.push(act(
            "sign-out",
            id.clone(),
            "Sign out everywhere",
            "Signs the user out of all devices and browsers, and revokes their portal tokens, codes and invitations.",
        ));
    }
    if visitor.may(Permission::Manage) {
        acts.push(act(
            "end-sessions",
            id.clone(),
            "Terminate sessions",
            "The user stays signed in and can reconnect immediately.",
        ));
    }
    if user.account.as_deref() == Some("locked") && visitor.may(Permission::Disable) {
        acts.push(act("unlock", id.clone(), "Unlock", ""));
    }
    let applied = context.cluster.state();
    let row = user.id.parse::<Id>().ok().and_then(|id| applied.by_id::<User>(id));
    let managed = row.filter(|_| visitor.may(Permission::Manage));
    let account_link = managed.as_ref().and_then(|row| AccountLink::new(&applied, row, user));
    let is_editable = user.account.is_some() && managed.is_some_and(|row| applied.is_local_user(&row));
    if is_editable {
        acts.push(act(
            "delete-user",
            id.clone(),
            "Delete",
            "This cannot be undone. The user's sessions are terminated, and their devices lose access.",
        ));
    }
    let device = |device: &DeviceView| {
        let acts = super::devices::acts(&visitor, device, &back);
        let login = device.login.as_deref().map_or("signed out".to_owned(), |who| format!("signed in as {who}"));
        let enrolled = When::new(device.enrolled_ms, now_ms);
        let state = if device.disabled { "disabled, " } else { "" };
        Device {
            id: device.id.clone(),
            name: device.name.clone(),
            about: format!("{state}enrolled {} ago, {login}", enrolled.ago),
            acts,
        }
    };
    let devices: Vec<Device> = devices.devices.iter().filter(|device| !device.revoked).map(device).collect();
    let query = [("user", format!("user/{id}"))];
    let query = query.each_ref().map(|(name, value)| (*name, value.as_str()));
    let charts = Charts::of(ask, ActivityQuery { user: Some(id.clone()), ..Default::default() });
    let (applications, records, charts) =
        match tokio::try_join!(ask.own::<WhatCan>(&reach), lines(&visitor, &query, now_ms, RECORDS_SHOWN), charts) {
            Ok((applications, records, charts)) => (reachable(&applications), records, charts),
            Err(refused) => return refused.page(),
        };
    let title = match state {
        "" if user.pending && user.logins == 0 => format!("{name} has not accepted their invitation"),
        "" if user.logins == 0 => {
            format!("{name} can use {} after signing in", count(applications.len(), "application"))
        }
        "" => format!("{name} can use {}", count(applications.len(), "application")),
        state => format!("{name} is {state}"),
    };
    let groups = &user.groups;
    let groups =
        if groups.is_empty() { "not in any group".to_owned() } else { format!("member of {}", groups.join(", ")) };
    let owner = if user.owner { "owner" } else { "" };
    let about = [user.display_name.clone(), owner.to_owned(), format!("from {}", user.directory), groups];
    let command = format!("selvedge policy what-can {}", quoted(&name));
    let mut frame = Frame::new(&visitor, "/console/people", title, command).without(records.missing);
    if frame.may_manage && user.pending {
        frame = frame.action(link("/console/people/invite", &[("resend", &id)]), "Resend invitation");
    } else if frame.may_manage {
        frame = frame.action(link("/console/task", &[("task", "groups"), ("user", &name)]), "Change groups");
    }
    let page = Person {
        is_editable,
        account_link,
        is_pending: user.pending,
        roles: user.group_roles.iter().map(|(group, role)| format!("{role} through {group}")).collect(),
        groups: user
            .groups
            .iter()
            .filter(|name| !user.group_roles.contains_key(*name))
            .filter(|name| context.cluster.state().editable_groups(name).iter().any(|group| !group.is_pushed()))
            .cloned()
            .collect(),
        end_dates: crate::end_dates::of_user(user),
        frame,
        about: about.into_iter().filter(|part| !part.is_empty()).collect(),
        made,
        logins,
        acts,
        enrols: visitor.may(Permission::Enrol).then(|| Enrols {
            kind: "device",
            target: format!("{}/{name}", user.directory),
            label: "Create a join token for a new device",
        }),
        devices,
        applications,
        name,
        records: records.lines,
        charts,
    };
    show(StatusCode::OK, &page)
}

/// A workload: applications, and what happened lately.
pub(super) async fn workload(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(Which { id }): Query<Which>,
) -> Response {
    let answer = match visitor.ask.own::<WorkloadList>("/api/v1/workloads").await {
        Ok(answer) => answer,
        Err(refused) => return refused.page(),
    };
    let Some(workload) = answer.workloads.iter().find(|workload| workload.id == id) else {
        return stopped(StatusCode::NOT_FOUND, "Workload not found", "Search for the workload by name.");
    };
    let name = workload.name.clone();
    let reach = link("/api/v1/reach/what", &[("workload", &name)]);
    let ask = &visitor.ask;
    let now_ms = context.cluster.now_ms();
    let query = [("user", format!("workload/{id}"))];
    let query = query.each_ref().map(|(name, value)| (*name, value.as_str()));
    let charts = Charts::of(ask, ActivityQuery { workload: Some(id.clone()), ..Default::default() });
    let (applications, records, charts) =
        match tokio::try_join!(ask.own::<WhatCan>(&reach), lines(&visitor, &query, now_ms, RECORDS_SHOWN), charts) {
            Ok((applications, records, charts)) => (reachable(&applications), records, charts),
            Err(refused) => return refused.page(),
        };
    let (revoked, back) = (workload.revoked, link("/console/people/workload", &[("id", &id)]));
    let warning = "This cannot be undone. The workload's name cannot be reused.";
    let act = Act { action: "revoke", subject: format!("workload/{id}"), label: "Revoke", warning, back };
    let can_enrol = visitor.may(Permission::Enrol) && !revoked;
    let title = match revoked {
        true => format!("{name} is revoked"),
        false if !workload.join_rules.is_empty() => {
            format!("{name} can use {}, plus any that its token claims allow", count(applications.len(), "application"))
        }
        false => format!("{name} can use {}", count(applications.len(), "application")),
    };
    let page = Person {
        is_editable: false,
        account_link: None,
        is_pending: false,
        groups: Vec::new(),
        roles: Vec::new(),
        end_dates: Vec::new(),
        frame: Frame::new(&visitor, "/console/people", title, "selvedge workload list").without(records.missing),
        name: name.clone(),
        made: Vec::new(),
        logins: Vec::new(),
        about: match workload.site.as_deref() {
            Some(site) => vec![format!("Workload at {site}"), words::some_of(&workload.addresses)],
            None => vec!["Workload".to_owned(), instances(workload)],
        },
        acts: if visitor.may(Permission::Manage) && !revoked { vec![act] } else { Vec::new() },
        enrols: can_enrol.then_some(Enrols {
            kind: "workload",
            target: name,
            label: "Create a join token for a new instance",
        }),
        devices: Vec::new(),
        applications,
        records: records.lines,
        charts,
    };
    show(StatusCode::OK, &page)
}

fn login_row(login: MadeView, now_ms: u64) -> (String, String) {
    let left = login
        .expires_ms
        .map_or_else(String::new, |end_ms| format!(", expires in {}", span(end_ms.saturating_sub(now_ms))));
    (login.name, login.kind + &left)
}

fn instances(workload: &WorkloadView) -> String {
    let instances = count(workload.instances as usize + workload.joined, "instance");
    match workload.join_rules.as_slice() {
        [] => instances,
        rules => format!("{instances}, join rule {}", words::some_of(rules)),
    }
}

fn reachable(answer: &WhatCan) -> Vec<Reachable> {
    let view = |application: &ReachableView| Reachable {
        link: link("/console/applications", &[("name", &application.segment)]),
        segment: application.segment.clone(),
        ports: format!("{}, port {}", words::some_of(&application.hosts), application.ports.join(", ")),
    };
    answer.applications.iter().map(view).collect()
}
