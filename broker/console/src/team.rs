//! A team lead's applications, and who may use each.

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use selvedge_api::config::ObjectList;
use selvedge_api::explain::{PrincipalView, WhoCan};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::policy::Circumstance;
use selvedge_domain::rows;
use selvedge_domain::spec::{Delegation, Key, Kind, Object, Segment};
use selvedge_domain::state::IndexKey;
use selvedge_domain::words::some_of;
use serde::Deserialize;

use crate::applications::{sample, segments_in};
use crate::bulk::BulkAction;
use crate::editor::link_to;
use crate::frame::{Frame, count, link, quoted, sentence, stopped};
use crate::input::Query;
use crate::listing::{self, Cell, Row, Search, Table, Tone, cells};
use crate::objects::of_kind;
use crate::visitor::{RefusalPage as _, Visitor};

/// The page of a team lead's applications.
pub const PATH: &str = "/console/team";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    find: String,
    /// An application to show in detail.
    name: String,
}

pub(super) async fn page(visitor: Visitor, Query(selection): Query<Selection>) -> Result<Response, Response> {
    let answer: ObjectList = visitor.ask.own("/api/v1/objects?kind=Segment").await.map_err(Refused::page)?;
    if visitor.scope.is_none() {
        return Ok(Redirect::to(&link("/console/applications", &[("name", &selection.name)])).into_response());
    }
    let disabled = answer.disabled.clone();
    let is_disabled = |segment: &Segment| disabled.contains(&key_of(segment));
    let mut segments = segments_in(answer);
    // A lead who is also an auditor can read all applications.
    segments.retain(|segment| visitor.manages(&key_of(segment)));
    if !selection.name.is_empty() {
        let why = "It may have been renamed or deleted, or belong to another team.";
        let segment = segments.iter().find(|segment| segment.name.eq_ignore_ascii_case(&selection.name));
        let segment = segment.ok_or_else(|| stopped(StatusCode::NOT_FOUND, "Application not found", why))?;
        return application(&visitor, segment, is_disabled(segment)).await.map_err(Refused::page);
    }
    let row = |segment: &Segment| Row {
        link: Some(link(PATH, &[("name", &segment.name)])),
        cells: cells![
            segment.name.clone(),
            destinations(segment),
            ports(segment),
            if is_disabled(segment) {
                Cell::status(Tone::Off, "Disabled")
            } else {
                Cell::status(Tone::Good, "Enabled")
            },
        ],
        key: segment.name.clone(),
        ..Row::default()
    };
    let delegations = visitor.delegations();
    let table = |delegation: &Delegation| {
        let group = &delegation.segment_group;
        let label = if delegations.len() == 1 { "New application".to_owned() } else { format!("Add to {group}") };
        Table {
            title: group.clone(),
            about: allotment(delegation),
            links: vec![(link("/console/edit", &[("kind", "Segment"), ("groups", group)]), label)],
            columns: &["Application", "Hosts", "Ports", "Status"],
            rows: segments.iter().filter(|segment| has_name(&segment.groups, group)).map(row).collect(),
            bulk: BulkAction::offered(&BulkAction::APPLICATIONS, &visitor),
            ..Table::default()
        }
    };
    let title = match segments.len() {
        0 => "Add your team’s first application".to_owned(),
        all => format!("You manage {}", count(all, "application")),
    };
    let search = (!segments.is_empty()).then_some(Search { find: selection.find });
    let frame = Frame::new(&visitor, PATH, title, "selvedge app list");
    Ok(listing::page(frame, search, delegations.iter().map(table).collect()))
}

/// Says where a delegation's applications may be.
pub(super) fn allotment(delegation: &Delegation) -> String {
    format!(
        "Applications of {} can use {}, through the connector group {}.",
        delegation.segment_group,
        [&delegation.hosts[..], &delegation.networks].concat().join(", "),
        delegation.connector_groups.join(" or ")
    )
}

async fn application(visitor: &Visitor, segment: &Segment, is_disabled: bool) -> Result<Response, Refused> {
    let name = segment.name.as_str();
    let step = |label: &str| {
        let query = [("kind", "Segment"), ("name", name), ("step", &label.to_lowercase())];
        (link(crate::lifecycle::PATH, &query), label.to_owned())
    };
    let mut settings = Table {
        title: "Settings".to_owned(),
        about: format!("{}, {}", destinations(segment), ports(segment)),
        links: vec![(link_to(Kind::Segment, name), "Edit".to_owned()), step("Rename")],
        ..Table::default()
    };
    let row = visitor.ask.context.cluster.state().find::<rows::Segment>(IndexKey::name(name));
    if row.is_some_and(|row| row.disabled && !row.disabled_by_lead) {
        settings.about.push_str(". An administrator disabled this application: ask them to enable it.");
    } else {
        settings.links.extend([step(if is_disabled { "Enable" } else { "Disable" }), step("Delete")]);
    }
    let (policies, users) = tokio::try_join!(policies(visitor, segment), users(visitor, segment))?;
    let title = if is_disabled { format!("{name} is disabled") } else { format!("Application {name}") };
    let frame = Frame::new(visitor, PATH, title, format!("selvedge app show {}", quoted(name)))
        .action(link("/console/edit", &[("kind", "Policy"), ("rule.segments", name)]), "Grant access")
        .about(visitor, Some(&key_of(segment)));
    Ok(listing::page(frame, None, vec![settings, policies, users]))
}

async fn policies(visitor: &Visitor, segment: &Segment) -> Result<Table, Refused> {
    let row = |object: &Object| {
        let Object::Policy(policy) = object else { return None };
        let rule = policy.allow.as_deref().or(policy.deny.as_deref())?;
        let applies = has_name(&rule.segments, &segment.name)
            || segment.groups.iter().any(|group| has_name(&rule.segment_groups, group));
        let meaning = crate::meaning::of(policy).filter(|_| applies && visitor.manages(&object.key()))?;
        let meaning = if policy.simulate { format!("Simulation only: {meaning}") } else { meaning };
        let link = Some(link_to(Kind::Policy, &policy.name));
        Some(Row { link, cells: cells![policy.name.clone(), meaning], ..Row::default() })
    };
    Ok(Table {
        title: "Your policies".to_owned(),
        about: "Administrators’ policies also apply, and are not listed.".to_owned(),
        columns: &["Policy", "Rule"],
        rows: of_kind(&visitor.ask, Kind::Policy).await?.iter().filter_map(row).collect(),
        ..Table::default()
    })
}

async fn users(visitor: &Visitor, segment: &Segment) -> Result<Table, Refused> {
    let records = link("/console/audit", &[("application", &segment.name), ("period", "week")]);
    let table = Table {
        title: "Who has access".to_owned(),
        links: vec![(records, "View in the audit log".to_owned())],
        ..Table::default()
    };
    let (host, port, transport) = sample(segment);
    let exit = super::applications::exit_of(segment);
    let path =
        link("/api/v1/reach/who", &[("host", &host), ("port", &port), ("transport", transport), ("exit", &exit)]);
    let found = match visitor.ask.own::<WhoCan>(&path).await {
        Ok(found) => found,
        // An administrator's narrower application may cover this address.
        Err(refused) if refused.status.is_client_error() => {
            return Ok(Table { about: sentence(&refused.why), ..table });
        }
        Err(refused) => return Err(refused),
    };
    let row = |principal: PrincipalView| Row {
        link: Some(link("/console/why", &[("user", &principal.name), ("to", &segment.name)])),
        cells: cells![
            principal.name,
            principal.directory.unwrap_or_default(),
            sentence(&Circumstance::in_words(&principal.depends_on))
        ],
        ..Row::default()
    };
    Ok(Table {
        about: format!("{} can reach {host}:{port}.", count(found.count, "user")),
        columns: &["User or workload", "Directory", "Depends on"],
        rows: found.principals.into_iter().map(row).collect(),
        ..table
    })
}

fn key_of(segment: &Segment) -> Key {
    Key { kind: Kind::Segment, name: segment.name.clone() }
}

fn has_name(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
}

fn destinations(segment: &Segment) -> String {
    some_of(&[&segment.hosts[..], &segment.networks].concat())
}

fn ports(segment: &Segment) -> String {
    let used = [("TCP", &segment.tcp), ("UDP", &segment.udp)].into_iter().filter(|(_, ports)| !ports.is_empty());
    used.map(|(transport, ports)| format!("{transport} {}", ports.join(", "))).collect::<Vec<_>>().join(", ")
}
