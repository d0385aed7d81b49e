//! All access policies, in words.

use std::collections::BTreeSet;

use axum::response::Response;
use selvedge_api::config::ObjectList;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::spec::{Kind, Object, Policy};

use crate::bulk::BulkAction;
use crate::frame::{Frame, count};
use crate::listing::{self, Cell, Filter, Row, Table, Tone, cells};
use crate::visitor::{RefusalPage as _, Visitor};

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let answer: ObjectList = visitor.ask.own("/api/v1/objects?kind=Policy").await.map_err(Refused::page)?;
    let managed = BTreeSet::from_iter(answer.managed.iter().map(|it| it.object.name.as_str()));
    let now_ms = visitor.ask.context.cluster.now_ms();
    let policies =
        answer.objects.iter().filter_map(|it| if let Object::Policy(policy) = it { Some(policy) } else { None });
    let rows = Vec::from_iter(policies.map(|policy| row(policy, managed.contains(policy.name.as_str()), now_ms)));
    let title = if rows.is_empty() { "No policies yet".to_owned() } else { count(rows.len(), "policy") };
    let mut frame = Frame::new(&visitor, "/console/policies", title, "selvedge policy list");
    let mut table = Table {
        columns: &["Policy", "Effect", "Rule", "Team", "Tests", "Status"],
        rows,
        when_empty: "All access is denied until a policy allows it.",
        filters: ["Effect", "Status", "Team"].map(Filter::Column).into(),
        bulk: BulkAction::offered(&BulkAction::POLICIES, &visitor),
        ..Table::default()
    };
    if visitor.may(Permission::Lead) {
        frame = frame.action("/console/edit?kind=Policy", "New policy");
        table.links.push(("/console/policies/edit".to_owned(), "YAML editor".to_owned()));
    }
    if visitor.is_only_lead {
        "Administrators’ policies also apply, and are not listed.".clone_into(&mut table.about);
    } else {
        table.links.push(("/console/policies/history".to_owned(), "History".to_owned()));
    }
    table.keep_matching(visitor.view.get("find"));
    Ok(listing::prefiltered(frame, "Name or text", vec![table]))
}

fn row(policy: &Policy, is_managed: bool, now_ms: u64) -> Row {
    let effect = match (&policy.allow, &policy.deny) {
        (Some(_), _) => "Allow",
        (_, Some(_)) => "Deny",
        _ => "Cedar",
    };
    let rule = crate::meaning::of(policy).map_or_else(|| Cell::code(policy.cedar.clone()), Cell::from);
    let tests = if policy.tests.is_empty() { Cell::default() } else { Cell::count(policy.tests.len()) };
    let expires = policy.expires.parse::<jiff::Timestamp>().ok();
    let status = match policy.simulate {
        _ if expires.is_some_and(|at| u64::try_from(at.as_millisecond()).is_ok_and(|at_ms| at_ms <= now_ms)) => {
            Cell::status(Tone::Off, "Expired")
        }
        true => Cell::status(Tone::Waiting, "Simulated"),
        false => Cell::status(Tone::Good, "Enforced"),
    };
    let name = Cell::from(policy.name.as_str()).tagged(is_managed, "managed in a repository");
    Row {
        link: Some(crate::editor::link_to(Kind::Policy, &policy.name)),
        cells: cells![name, effect, rule, policy.delegated_to.as_str(), tests, status],
        key: policy.name.clone(),
        ..Row::default()
    }
}
