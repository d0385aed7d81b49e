//! Groups of users: their list, and each one's members and policies.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::people::{GroupList, GroupView, UserGroups, UserList, UserView};
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::Permission;
use selvedge_domain::policy::access_map::Focus;
use selvedge_domain::spec::{Key, Kind};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::access_map::AccessMap;
use crate::bulk::BulkAction;
use crate::frame::{Frame, count, link, moment, quoted, sentence, show};
use crate::input::{Form, Query};
use crate::lifecycle::Links;
use crate::listing::{Cell, Paging, Row, Source, Table, Tone, cells};
use crate::related_policies::RelatedPolicies;
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) const PATH: &str = "/console/groups/group";
pub(super) const COLUMNS: &[&str] = &["Name", "Source", "Role", "Members", "Status"];
const MEMBERS_SHOWN: &str = "50";
/// The form for all members has a box for each.
const MEMBERS_EDITED_MAX: usize = 1_000;

#[derive(Deserialize)]
pub(super) struct Request {
    /// The group's unique name.
    name: String,
    /// Part of a member's name.
    #[serde(default)]
    find: String,
    /// ID of the last member on the previous page.
    after: Option<String>,
    /// Name of a user to add.
    #[serde(default)]
    add: String,
    /// ID of a member to remove.
    remove: Option<String>,
}

#[derive(Template)]
#[template(path = "console/group.html")]
struct Page {
    frame: Frame,
    group: GroupView,
    request: Request,
    may_edit: bool,
    links: Option<Links>,
    problem: String,
    members: Vec<Member>,
    next_page: Option<String>,
    policies: RelatedPolicies,
    map: Option<AccessMap>,
}

struct Member {
    id: String,
    name: String,
    /// When the membership ends.
    end: Option<String>,
    end_form: String,
}

pub(super) fn link_to(unique_name: &str) -> String {
    link(PATH, &[("name", unique_name)])
}

/// The page of groups that the visitor looks at.
pub(super) async fn table(visitor: &Visitor) -> Result<Table, Refused> {
    let paging = Paging(&[("Name", "name"), ("Source", "directory"), ("Role", "role"), ("Members", "members")]);
    let path = paging.request(&visitor.view, "/api/v1/groups", &[("name", visitor.view.get("find"))]);
    let list: GroupList = visitor.ask.own(&path).await?;
    let new = ("/console/edit?kind=Group".to_owned(), "New group".to_owned());
    Ok(Table {
        title: "Groups".to_owned(),
        links: visitor.may(Permission::Manage).then_some(new).into_iter().collect(),
        columns: COLUMNS,
        rows: list.groups.into_iter().map(row).collect(),
        bulk: BulkAction::offered(&BulkAction::GROUPS, visitor),
        source: Source::Paged { paging, total: list.total.unwrap_or(0) },
        ..Table::default()
    })
}

pub(super) fn row(group: GroupView) -> Row {
    Row {
        link: Some(link_to(&group.unique_name)),
        key: group.unique_name.clone(),
        cells: cells![
            group.unique_name,
            if group.created_here { "Created here".to_owned() } else { group.directory },
            if group.role == "none" { String::new() } else { sentence(&group.role) },
            Cell::count(group.members),
            if group.disabled { Cell::status(Tone::Off, "Disabled") } else { Cell::default() },
        ],
        ..Row::default()
    }
}

pub(super) async fn open(visitor: Visitor, Query(request): Query<Request>) -> Result<Response, Response> {
    page(&visitor, request, String::new()).await.map_err(Refused::page)
}

/// Adds or removes a member.
pub(super) async fn send(visitor: Visitor, Form(request): Form<Request>) -> Result<Response, Response> {
    // Adding a member to a group that is gone would create it.
    let groups = vec![find(&visitor.ask, &request.name).await.map_err(Refused::page)?.unique_name];
    let change = match &request.remove {
        Some(user) => UserGroups { user: user.clone(), add: Vec::new(), remove: groups },
        None => UserGroups { user: request.add.trim().to_owned(), add: groups, remove: Vec::new() },
    };
    match visitor.ask.change::<IgnoredAny>("POST", "/api/v1/users/groups", &change).await {
        Ok(_) => Ok(Redirect::to(&link_to(&request.name)).into_response()),
        Err(refused) => page(&visitor, request, sentence(&refused.why)).await.map_err(Refused::page),
    }
}

async fn page(visitor: &Visitor, request: Request, problem: String) -> Result<Response, Refused> {
    let group = find(&visitor.ask, &request.name).await?;
    let name = group.unique_name.as_str();
    let mut query = vec![("group", group.id.as_str()), ("find", request.find.trim()), ("limit", MEMBERS_SHOWN)];
    query.extend(request.after.as_deref().map(|after| ("after", after)));
    let users: UserList = visitor.ask.own(&link("/api/v1/users", &query)).await?;
    let policies = RelatedPolicies::of_group(&visitor.ask, &group.id).await?;
    let member = |user: &UserView| {
        let qualified = format!("{}/{}", user.directory, user.user_name);
        let end = user.membership_ends.get(name).map(|end_ms| moment(*end_ms));
        // Saving the form without a date would remove it.
        let date = end.as_deref().unwrap_or("");
        Member {
            id: user.id.clone(),
            name: user.user_name.clone(),
            end_form: link(
                "/console/task",
                &[("task", "end-date"), ("user", &qualified), ("group", name), ("expires", date)],
            ),
            end,
        }
    };
    let title = match group.disabled {
        true => format!("{name} is disabled"),
        false => format!("{name} has {}", count(group.members, "member")),
    };
    let key = Key { kind: Kind::Group, name: name.to_owned() };
    let frame = Frame::new(visitor, "/console/groups", title, format!("selvedge group show {}", quoted(name)))
        .managing_action(link("/console/edit", &[("kind", "Policy"), ("rule.groups", name)]), "Grant access")
        .or_enable(&key, group.disabled)
        .about(visitor, Some(&key));
    let next_page = |after: &str| link(PATH, &[("name", name), ("find", &request.find), ("after", after)]);
    let page = Page {
        map: group.id.parse().ok().map(|id| AccessMap::of(&visitor.ask.context, Focus::Group(id))),
        may_edit: frame.may_manage && group.created_here,
        links: Links::new(&key, Some(group.disabled)),
        members: users.users.iter().map(member).collect(),
        next_page: users.next.as_deref().map(next_page),
        frame,
        problem,
        policies,
        group,
        request,
    };
    Ok(show(StatusCode::OK, &page))
}

async fn find(ask: &Ask, unique_name: &str) -> Result<GroupView, Refused> {
    let bare = unique_name.split_once('/').map_or(unique_name, |(_, bare)| bare);
    let mut path = link("/api/v1/groups", &[("name", bare)]);
    loop {
        let list: GroupList = ask.own(&path).await?;
        if let Some(group) = list.groups.into_iter().find(|it| it.unique_name.eq_ignore_ascii_case(unique_name)) {
            return Ok(group);
        }
        let Some(after) = list.next else {
            let why = "group not found: it may have been renamed or deleted".to_owned();
            return Err(Refused { status: StatusCode::NOT_FOUND, why });
        };
        path = link("/api/v1/groups", &[("name", bare), ("after", &after)]);
    }
}
