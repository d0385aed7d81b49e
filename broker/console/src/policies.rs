//! All access policies, in words.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::config::ObjectList;
use selvedge_domain::Permission;
use selvedge_domain::spec::{Kind, Object, Policy};
use serde::Deserialize;

use super::frame::{Frame, count, show};
use super::input::Query;
use super::visitor::{RefusalPage as _, Visitor};

/// Policies in the table; the search finds the others.
const SHOWN_MAX: usize = 500;

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Part of a policy's name or text.
    #[serde(default)]
    find: String,
}

#[derive(Template)]
#[template(path = "console/policies.html")]
struct Page {
    frame: Frame,
    find: String,
    rows: Vec<Row>,
    /// Names of the policies that a repository manages.
    managed: std::collections::BTreeSet<String>,
    more: usize,
    may_change: bool,
    is_only_lead: bool,
}

struct Row {
    name: String,
    link: String,
    /// What it says, in words or in Cedar.
    says: String,
    is_cedar: bool,
    simulated: bool,
    tests: usize,
}

pub(super) async fn page(visitor: Visitor, Query(asked): Query<Asked>) -> Response {
    let answer = match visitor.ask.own::<ObjectList>("/api/v1/objects?kind=Policy").await {
        Ok(answer) => answer,
        Err(refused) => return refused.page(),
    };
    let managed = answer.managed.iter().map(|it| it.object.name.clone()).collect();
    let policies = policies_in(answer);
    let all = policies.len();
    let wanted = asked.find.trim().to_lowercase();
    let mut rows: Vec<Row> = policies.into_iter().map(Row::new).collect();
    rows.retain(|row| format!("{} {}", row.name, row.says).to_lowercase().contains(&wanted));
    let more = rows.len().saturating_sub(SHOWN_MAX);
    rows.truncate(SHOWN_MAX);
    let title = if all == 0 { "No policies yet".to_owned() } else { count(all, "policy") };
    let frame = Frame::new(&visitor, "/console/policies", title, "selvedge policy list");
    let may_change = visitor.may(Permission::Lead);
    let frame = if may_change { frame.action("/console/edit?kind=Policy", "New policy") } else { frame };
    show(
        StatusCode::OK,
        &Page { frame, find: asked.find, rows, managed, more, may_change, is_only_lead: visitor.is_only_lead },
    )
}

fn policies_in(answer: ObjectList) -> Vec<Policy> {
    let policy = |object| if let Object::Policy(policy) = object { Some(policy) } else { None };
    answer.objects.into_iter().filter_map(policy).collect()
}

impl Row {
    fn new(policy: Policy) -> Self {
        let meaning = crate::meaning::of(&policy);
        Self {
            link: crate::editor::link_to(Kind::Policy, &policy.name),
            is_cedar: meaning.is_none(),
            says: meaning.unwrap_or(policy.cedar),
            simulated: policy.simulate,
            tests: policy.tests.len(),
            name: policy.name,
        }
    }
}
