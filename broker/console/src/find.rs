//! The search field: leads to what somebody typed.

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::config::ObjectList;
use selvedge_api::machines::{ConnectorList, WorkloadList};
use selvedge_api::people::{GroupList, UserList};
use selvedge_domain::spec::{Key, Kind};
use serde::Deserialize;

use super::applications::segments_in;
use super::frame::link;
use super::input::Query;
use super::target::Target;
use super::visitor::{RefusalPage as _, Visitor};

/// The shortest part of an ID that is not taken for a name.
const ID_CHARS_MIN: usize = 8;

#[derive(Deserialize)]
pub(super) struct Typed {
    #[serde(default)]
    q: String,
}

pub(super) async fn page(visitor: Visitor, Query(Typed { q }): Query<Typed>) -> Response {
    let typed = q.trim();
    let to = |path: &str, name: &str, value: &str| Redirect::to(&link(path, &[(name, value)])).into_response();
    if typed.is_empty() {
        return Redirect::to("/console").into_response();
    }
    let ask = &visitor.ask;
    if !visitor.is_only_lead {
        match ask.own::<UserList>(&link("/api/v1/users", &[("id", typed)])).await {
            Ok(users) => {
                if let Some(user) = users.users.first() {
                    return to("/console/people/user", "id", &user.id);
                }
            }
            // Not found, or in several directories.
            Err(refused)
                if refused.status == StatusCode::NOT_FOUND || refused.status == StatusCode::UNPROCESSABLE_ENTITY => {}
            Err(refused) => return refused.page(),
        }
    }
    if let Some(short) = selvedge_domain::denial::parse_short(typed) {
        return to("/console/why", "id", &short);
    }
    let is_hex =
        typed.chars().all(|c| c.is_ascii_hexdigit() || c == '-') && typed.contains(|c: char| c.is_ascii_digit());
    if is_hex && typed.len() >= ID_CHARS_MIN {
        return to("/console/why", "id", typed);
    }
    let segments = match ask.own::<ObjectList>("/api/v1/objects?kind=Segment").await {
        Ok(segments) => segments,
        Err(refused) => return refused.page(),
    };
    let segments = segments_in(segments);
    if let Some(segment) = segments.iter().find(|segment| segment.name.eq_ignore_ascii_case(typed)) {
        return to("/console/applications", "name", &segment.name);
    }
    let mut matched = Target::applications_for(typed, &ask.context);
    matched.retain(|name| segments.iter().any(|segment| segment.name == *name));
    match &matched[..] {
        [] => {}
        [_, _, ..] if !visitor.is_only_lead => return to("/console/applications", "find", typed),
        [name, ..] => return to("/console/applications", "name", name),
    }
    let host = Target::in_search(typed).map_or_else(|| typed.to_lowercase(), |target| target.host);
    if let Some(segment) = segments.iter().find(|segment| segment.hosts.contains(&host)) {
        return to("/console/applications", "name", &segment.name);
    }
    if visitor.is_only_lead {
        let key = Key { kind: Kind::Policy, name: typed.to_owned() };
        if visitor.manages(&key) {
            return Redirect::to(&crate::editor::link_to(key.kind, typed)).into_response();
        }
        return to("/console/audit", "user", typed);
    }
    let (groups, policies) =
        (link("/api/v1/groups", &[("name", typed)]), link("/api/v1/objects", &[("kind", "Policy"), ("name", typed)]));
    let asked = tokio::join!(
        ask.own::<GroupList>(&groups),
        ask.own::<ObjectList>(&policies),
        ask.own::<ConnectorList>("/api/v1/connectors"),
        ask.own::<WorkloadList>("/api/v1/workloads")
    );
    if let (Ok(groups), Ok(policies), Ok(connectors), Ok(workloads)) = asked {
        let is_named = |name: &str| name.eq_ignore_ascii_case(typed);
        if let Some(group) = groups.groups.iter().find(|group| is_named(&group.display_name)) {
            return to("/console/people", "group", &group.id);
        }
        if !policies.objects.is_empty() {
            return Redirect::to(&link("/console/edit", &[("kind", "Policy"), ("existing", typed)])).into_response();
        }
        if let Some(workload) = workloads.workloads.iter().find(|workload| is_named(&workload.name)) {
            return to("/console/people/workload", "id", &workload.id);
        }
        if connectors.connectors.iter().any(|connector| is_named(&connector.machine.name)) {
            return Redirect::to("/console/connectors").into_response();
        }
    }
    to("/console/people", "find", typed)
}
