//! All access policies, in words.

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::config::ObjectList;
use selvedge_domain::spec::{Object, Policy, Rule};
use selvedge_domain::{Permission, words};
use serde::Deserialize;

use super::frame::{Frame, count, link, show};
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
    more: usize,
    may_change: bool,
}

struct Row {
    name: String,
    link: String,
    /// What it says, in words.
    says: String,
    simulated: bool,
    tests: usize,
}

pub(super) async fn page(visitor: Visitor, Query(asked): Query<Asked>) -> Response {
    let policies = match visitor.ask.own::<ObjectList>("/api/v1/objects?kind=Policy").await {
        Ok(answer) => policies_in(answer),
        Err(refused) => return refused.page(),
    };
    let all = policies.len();
    let wanted = asked.find.trim().to_lowercase();
    let mut rows: Vec<Row> = policies.into_iter().map(Row::new).collect();
    rows.retain(|row| format!("{} {}", row.name, row.says).to_lowercase().contains(&wanted));
    let more = rows.len().saturating_sub(SHOWN_MAX);
    rows.truncate(SHOWN_MAX);
    let title = if all == 0 { "Nobody may use anything yet".to_owned() } else { count(all, "policy") };
    let frame = Frame::new(&visitor, "/console/policies", title, "selvedge get policies");
    let may_change = visitor.may(Permission::Manage);
    show(StatusCode::OK, &Page { frame, find: asked.find, rows, more, may_change })
}

fn policies_in(answer: ObjectList) -> Vec<Policy> {
    let policy = |object| if let Object::Policy(policy) = object { Some(policy) } else { None };
    answer.objects.into_iter().filter_map(policy).collect()
}

impl Row {
    fn new(policy: Policy) -> Self {
        Self {
            link: link("/console/policies/edit", &[("kind", "Policy"), ("name", &policy.name)]),
            says: in_words(&policy),
            simulated: policy.simulate,
            tests: policy.tests.len(),
            name: policy.name,
        }
    }
}

fn in_words(policy: &Policy) -> String {
    match (&policy.allow, &policy.deny) {
        (Some(rule), _) if rule.is_about_talk() => talk_in_words(rule, "may"),
        (_, Some(rule)) if rule.is_about_talk() => talk_in_words(rule, "may not"),
        (Some(rule), _) => rule_in_words(rule, "may use"),
        (_, Some(rule)) => rule_in_words(rule, "may not use"),
        _ => policy.cedar.split_whitespace().collect::<Vec<_>>().join(" "),
    }
}

fn rule_in_words(rule: &Rule, may: &str) -> String {
    let who = [&rule.groups[..], &rule.users, &rule.workloads].concat();
    let what = [&rule.segments[..], &rule.segment_groups].concat();
    let all = if rule.anonymous { "Callers of open paths" } else { "Everybody" };
    let who = if who.is_empty() { all.to_owned() } else { words::some_of(&who) };
    let what = if what.is_empty() { "every application".to_owned() } else { words::some_of(&what) };
    let conditions = match (rule.when.is_some(), rule.unless.is_some()) {
        (false, false) => "",
        (true, false) => ", on conditions",
        (_, true) => ", with exceptions",
    };
    format!("{who} {may} {what}{conditions}")
}

fn talk_in_words(rule: &Rule, may: &str) -> String {
    let or = |names: &[String], all: &str| if names.is_empty() { all.to_owned() } else { words::some_of(names) };
    let ports: Vec<String> =
        rule.tcp.iter().cloned().chain(rule.udp.iter().map(|port| format!("{port}/udp"))).collect();
    let ports = if ports.is_empty() { String::new() } else { format!(" on port {}", words::some_of(&ports)) };
    format!("{} {may} talk to {}{ports}", or(&rule.software, "Programs"), or(&rule.to, "anything"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_told_in_words() {
        let rule =
            Rule { groups: vec!["sales".into()], segments: vec!["crm".into(), "chat".into()], ..Rule::default() };
        assert_eq!(rule_in_words(&rule, "may use"), "sales may use crm, chat");
        assert_eq!(rule_in_words(&Rule::default(), "may not use"), "Everybody may not use every application");
        let rule = Rule { software: vec!["billing".into()], udp: vec!["53".into()], ..Rule::default() };
        assert_eq!(talk_in_words(&rule, "may"), "billing may talk to anything on port 53/udp");
    }
}
