//! The pages of one user and of one workload.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::access::{LoginList, MadeView};
use selvedge_api::activity::ActivityQuery;
use selvedge_api::explain::{ReachableView, WhatCan};
use selvedge_api::machines::{DeviceList, DeviceView, WorkloadList, WorkloadView};
use selvedge_api::people::{UserList, UserView};
use selvedge_broker_web::Context;
use selvedge_domain::policy::access_map::Focus;
use selvedge_domain::policy::{Circumstance, Principal};
use selvedge_domain::rows::User;
use selvedge_domain::words::{self, span};
use selvedge_domain::{Id, Permission};
use serde::Deserialize;

use super::access_map::AccessMap;
use super::act::{Act, Acts};
use super::audit::{Line, lines};
use super::chart::Charts;
use super::frame::{Frame, When, count, link, quoted, show, stopped};
use super::input::Query;
use super::visitor::{RefusalPage as _, Visitor};

const RECORDS_SHOWN: usize = 10;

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
    /// How the user came by an unsettled name, and the address at which to settle it.
    inheritance: Option<(String, String)>,
    groups: Vec<String>,
    /// Each administrator role, with the group that gives it.
    roles: Vec<String>,
    /// Each end date in words, with the address of its form.
    end_dates: Vec<(String, String)>,
    /// Name, directory and groups.
    about: Vec<String>,
    /// Name of the user or workload.
    name: String,
    acts: Acts,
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
    map: Option<AccessMap>,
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
    acts: Acts,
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
    if user.suspended && !user.disabled && visitor.may(Permission::Manage) {
        let warning =
            "Their directory asked to remove this user during an outage. Enable them only if that was a mistake.";
        acts.push(act("enable", format!("user/{id}"), "Enable", warning));
    }
    if visitor.may(Permission::Disable) {
        acts.push(match user.disabled {
            true => act("enable", format!("user/{id}"), "Enable", ""),
            false => act(
                "disable",
                format!("user/{id}"),
                "Disable",
                match id.parse().is_ok_and(|id| context.cluster.state().are_last_owners(&[id])) {
                    true => super::bulk::NO_OWNER_LEFT,
                    false => "Terminates all sessions and blocks access. Once re-enabled, the user must sign in again.",
                },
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
    if is_editable && visitor.may(Permission::Own) && (user.owner || !user.pending) {
        acts.push(match user.owner {
            true => act("remove-owner", id.clone(), "Remove owner role", "Tokens that this user created stay valid."),
            false => act("make-owner", id.clone(), "Make owner", crate::administrators::NEW_OWNER_WARNING),
        });
    }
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
        let state = match (device.disabled, device.unapproved) {
            (true, _) => "disabled, ",
            (false, true) => "waiting for approval, ",
            (false, false) => "",
        };
        Device {
            id: device.id.clone(),
            name: device.name.clone(),
            about: format!("{state}enrolled {} ago, {login}", enrolled.ago),
            acts: Acts::of_row(acts, &device.name),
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
        map: user.id.parse().ok().map(|id| AccessMap::of(&context, Focus::Principal(Principal::User(id)))),
        is_editable,
        account_link,
        is_pending: user.pending,
        inheritance: inheritance(&applied, &user.id),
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
        acts: Acts::new(acts),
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
        map: id.parse().ok().map(|id| AccessMap::of(&context, Focus::Principal(Principal::Workload(id)))),
        is_editable: false,
        account_link: None,
        is_pending: false,
        inheritance: inheritance(&context.cluster.state(), &id),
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
        acts: Acts::new(if visitor.may(Permission::Manage) && !revoked { vec![act] } else { Vec::new() }),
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

fn inheritance(state: &selvedge_domain::State, id: &str) -> Option<(String, String)> {
    let reuse = state.reuse(id.parse().ok()?)?;
    let how = crate::frame::plain(&state.succession(reuse.id, *reuse.earlier.last()?));
    Some((how, crate::names::page_of(&state.exact_name(reuse.kind, reuse.id), reuse.kind.noun())))
}

fn login_row(login: MadeView, now_ms: u64) -> (String, String) {
    let left = login
        .expires_ms
        .map_or_else(String::new, |end_ms| format!(", expires in {}", span(end_ms.saturating_sub(now_ms))));
    (login.name, login.kind + &left)
}

pub(super) fn instances(workload: &WorkloadView) -> String {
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
        ports: format!(
            "{}, port {}{}{}",
            words::some_of(&application.hosts),
            application.ports.join(", "),
            if application.depends_on.is_empty() { "" } else { "; depends on " },
            Circumstance::in_words(&application.depends_on)
        ),
    };
    answer.applications.iter().map(view).collect()
}
