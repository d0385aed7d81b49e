//! Applications: who may use them, who does, and whether connectors can reach them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::activity::ActivityQuery;
use selvedge_api::audit::FoundList;
use selvedge_api::config::ObjectList;
use selvedge_api::health::{FindingKind, Health};
use selvedge_api::machines::{ConnectorList, ConnectorView};
use selvedge_api::record::Record;
use selvedge_api::sessions::SessionList;
use selvedge_broker_web::Context;
use selvedge_broker_web::api::health::segment_of;
use selvedge_domain::Permission;
use selvedge_domain::policy::access_map::Focus;
use selvedge_domain::rows::{self, PortalGroup, User, WebApplication};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::spec::{Key, Kind, Object, Segment};
use selvedge_domain::state::IndexKey;
use selvedge_domain::words;
use serde::Deserialize;

use super::access_map::AccessMap;
use super::attention::DAY_MS;
use super::bulk::BulkAction;
use super::chart::Charts;
use super::frame::{Frame, count, link, quoted, sentence, show, stopped};
use super::input::Query;
use super::lifecycle::Links;
use super::listing::{self, Cell, Filter, Row, Table, Tone, cells};
use super::related_policies::RelatedPolicies;
use super::target::Target;
use super::visitor::{RefusalPage as _, Visitor};

const STATUSES: &[(&str, &str)] = &[("reachable", "Reachable"), ("problem", "Problems"), ("disabled", "Disabled")];
const PEOPLE_SHOWN: usize = 100;

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Part of a name or host.
    #[serde(default)]
    find: String,
    /// Name of a segment to show in detail.
    #[serde(default)]
    name: String,
}

/// A connector of the groups that reach an application.
struct Reaches {
    name: String,
    group: String,
    state: String,
    is_down: bool,
}

pub(super) async fn page(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Query(asked): Query<Asked>,
) -> Response {
    let ask = &visitor.ask;
    let answers = tokio::try_join!(
        ask.own::<ObjectList>("/api/v1/objects?kind=Segment"),
        ask.own::<ConnectorList>("/api/v1/connectors"),
        ask.all::<SessionList>("/api/v1/sessions")
    );
    let (segments, connectors, sessions) = match answers {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    let segments = segments_in(segments);
    let indexes = context.decider.indexes(&context.cluster.state());
    let index = &indexes.segments;
    let mut users = BTreeMap::<&str, BTreeSet<&str>>::new();
    let mut open = BTreeMap::<&str, usize>::new();
    for (_, session) in sessions.rows() {
        let segment = session.segment_name.as_deref().unwrap_or_default();
        *open.entry(segment).or_default() += 1;
        users.entry(segment).or_default().extend(session.principal_name.as_deref());
    }
    if !asked.name.is_empty() {
        let Some(segment) = segments.into_iter().find(|segment| segment.name.eq_ignore_ascii_case(&asked.name)) else {
            return stopped(StatusCode::NOT_FOUND, "Application not found", "It may have been renamed or deleted.");
        };
        let now = users.remove(segment.name.as_str()).unwrap_or_default().into_iter().map(str::to_owned).collect();
        return one(&context, index, &visitor, segment, &connectors, now).await;
    }
    let target = Target::in_search(&asked.find);
    let matched = Target::applications_for(&asked.find, &context);
    let wanted = target.map_or_else(|| asked.find.trim().to_lowercase(), |target| target.host);
    let has_it = |segment: &&Segment| {
        let texts = [&segment.hosts, &segment.networks, &segment.groups].into_iter().flatten().chain([&segment.name]);
        matched.contains(&segment.name) || texts.into_iter().any(|text| text.to_lowercase().contains(&wanted))
    };
    let status = visitor.view.get("status");
    let mut rows = Vec::new();
    let mut down = 0;
    let findings = findings(&visitor).await;
    for segment in segments.iter().filter(has_it) {
        let (state, is_down) = status_of(index, segment, &connectors, &findings);
        let (value, tone) = match is_down {
            _ if segment.disabled() => ("disabled", Tone::Off),
            true => ("problem", Tone::Bad),
            false => ("reachable", Tone::Good),
        };
        if status.is_empty() || status == value {
            down += usize::from(is_down);
            let sessions = open.get(segment.name.as_str()).copied().unwrap_or(0);
            rows.push(row(segment, sessions, Cell::status(tone, sentence(&state))));
        }
    }
    let title = match (rows.len(), down) {
        (0, _) => "No applications".to_owned(),
        (all, 0) if segments.iter().any(Segment::disabled) => count(all, "application"),
        (all, 0) => format!("{}, no known problems", count(all, "application")),
        (_, down) => format!("{} with connectivity problems", count(down, "application")),
    };
    let frame = Frame::new(&visitor, "/console/applications", title, "selvedge app list")
        .managing_action("/console/edit?kind=Segment", "New application")
        .without(sessions.missing)
        .live();
    let start = ("/console/start".to_owned(), "Set up your first application".to_owned());
    let table = Table {
        links: Vec::from_iter(segments.is_empty().then_some(start)),
        columns: &["Application", "Hosts", "Ports", "Group", "Sessions", "Status"],
        rows,
        when_empty: "An application is a private host or network that users reach through a connector.",
        filters: vec![Filter::choice("Status", STATUSES), Filter::Column("Group")],
        bulk: BulkAction::offered(&BulkAction::APPLICATIONS, &visitor),
        ..Table::default()
    };
    listing::prefiltered(frame, "Name, host, address or URL", vec![table])
}

fn row(segment: &Segment, sessions: usize, status: Cell) -> Row {
    let hosts = words::some_of(&[&segment.hosts[..], &segment.networks].concat());
    let udp = segment.udp.iter().map(|port| format!("{port}/udp"));
    let ports = words::some_of(&Vec::from_iter(segment.tcp.iter().cloned().chain(udp)));
    let groups = Cell::chips(segment.groups.clone());
    Row {
        link: Some(link("/console/applications", &[("name", &segment.name)])),
        cells: cells![segment.name.clone(), hosts, ports, groups, Cell::count(sessions), status],
        key: segment.name.clone(),
        ..Row::default()
    }
}

pub(super) fn segments_in(answer: ObjectList) -> Vec<Segment> {
    let segment = |object| if let Object::Segment(segment) = object { Some(segment) } else { None };
    answer.with_disabled().objects.into_iter().filter_map(segment).collect()
}

/// The connectors that serve a segment, and what they report about it.
fn reaching(index: &SegmentIndex, segment: &Segment, connectors: &ConnectorList) -> Vec<Reaches> {
    let serves = |connector: &&ConnectorView| {
        !connector.machine.revoked
            && segment.connector_groups.iter().any(|own| own.eq_ignore_ascii_case(&connector.group))
    };
    let view = |connector: &ConnectorView| {
        let seen = connector.seen.iter().filter(|seen| seen.up);
        let down: BTreeSet<String> =
            seen.flat_map(|seen| seen.down.clone()).filter(|target| concerns(index, segment, target)).collect();
        let is_up = connector.machine.up;
        let state = match (is_up, down.is_empty()) {
            (false, _) => "offline".to_owned(),
            (true, true) => "online".to_owned(),
            _ => format!("cannot reach {}", words::some_of(&down.iter().cloned().collect::<Vec<_>>())),
        };
        Reaches {
            name: connector.machine.name.clone(),
            group: connector.group.clone(),
            state,
            is_down: !is_up || !down.is_empty(),
        }
    };
    // An ephemeral connector that is gone has been replaced, unless no other is online.
    let has_one_up = connectors.connectors.iter().filter(serves).any(|connector| connector.machine.up);
    let is_expected = |connector: &&ConnectorView| connector.machine.up || !connector.ephemeral || !has_one_up;
    connectors.connectors.iter().filter(serves).filter(is_expected).map(view).collect()
}

/// Returns true if a target (`host:port`) belongs to a segment.
fn concerns(index: &SegmentIndex, segment: &Segment, target: &str) -> bool {
    segment_of(index, target).is_some_and(|matched| matched.name == segment.name)
}

/// The kind of each health finding about an application's servers, by its name. Team leads cannot read them.
pub(super) async fn findings(visitor: &Visitor) -> BTreeMap<String, FindingKind> {
    if !visitor.may(Permission::Read) {
        return BTreeMap::new();
    }
    let health = visitor.ask.all::<Health>("/api/v1/health").await.unwrap_or_default();
    let of = |kind| {
        health
            .rows()
            .filter(move |(_, finding)| finding.is(kind))
            .map(move |(_, finding)| (finding.subject.clone(), kind))
    };
    [FindingKind::ApplicationDegraded, FindingKind::ApplicationUnreachable].into_iter().flat_map(of).collect()
}

/// An application's status in words, and whether that is a problem.
pub(super) fn status_of(
    index: &SegmentIndex,
    segment: &Segment,
    connectors: &ConnectorList,
    findings: &BTreeMap<String, FindingKind>,
) -> (String, bool) {
    match (summary(segment, &reaching(index, segment, connectors)), findings.get(&segment.name)) {
        ((_, false), Some(FindingKind::ApplicationDegraded)) if !segment.disabled() => ("degraded".to_owned(), true),
        ((_, false), Some(_)) if !segment.disabled() => ("unreachable".to_owned(), true),
        (status, _) => status,
    }
}

fn summary(segment: &Segment, connectors: &[Reaches]) -> (String, bool) {
    let down = connectors.iter().filter(|one| one.is_down).count();
    match (connectors.len(), down) {
        _ if segment.disabled() => ("disabled".to_owned(), false),
        (0, _) if segment.connector_groups.is_empty() => ("direct from the gateway".to_owned(), false),
        (0, _) => ("no connector".to_owned(), true),
        (all, 0) => (count(all, "connector"), false),
        (all, down) => (format!("reachable from {} of {}", all - down, count(all, "connector")), true),
    }
}

/// A host, port and transport that stand for a whole segment: policies see applications, not hosts.
pub(super) fn sample(segment: &Segment) -> (String, String, &'static str) {
    let host = segment.hosts.first().map(|host| host.replacen('*', "any", 1));
    let network = || segment.networks.first().and_then(|network| Some(network.split_once('/')?.0.to_owned()));
    let first = |ports: &[String]| ports.first().map(|ports| ports.split('-').next().unwrap_or_default().to_owned());
    let (port, transport) = match first(&segment.tcp) {
        Some(port) => (port, "tcp"),
        None => (first(&segment.udp).unwrap_or_default(), "udp"),
    };
    (host.or_else(network).unwrap_or_else(|| "example.com".to_owned()), port, transport)
}

/// The connector group of an exit; empty for another segment.
pub(super) fn exit_of(segment: &Segment) -> String {
    segment.connector_groups.first().filter(|_| segment.exit).cloned().unwrap_or_default()
}

#[derive(Template)]
#[template(path = "console/application.html")]
struct Application {
    frame: Frame,
    segment: Segment,
    edit: String,
    links: Option<Links>,
    policies: RelatedPolicies,
    map: Option<AccessMap>,
    /// Where browsers reach it through portals.
    urls: Vec<String>,
    connectors: Vec<Reaches>,
    /// Who uses it now, and who did in the last seven days.
    now: Vec<String>,
    lately: Vec<String>,
    more_now: usize,
    charts: Charts,
    audit: String,
}

async fn one(
    context: &Context,
    index: &SegmentIndex,
    visitor: &Visitor,
    segment: Segment,
    connectors: &ConnectorList,
    now: Vec<String>,
) -> Response {
    let since = context.cluster.now_ms().saturating_sub(7 * DAY_MS).to_string();
    let query =
        [("application", segment.name.as_str()), ("kind", "session.open"), ("since_ms", &since), ("limit", "1000")];
    let search = link("/api/v1/audit/search", &query);
    let charts =
        Charts::of(&visitor.ask, ActivityQuery { application: Some(segment.name.clone()), ..Default::default() });
    let (opened, charts) = match tokio::join!(visitor.ask.all::<FoundList>(&search), charts) {
        (opened, Ok(charts)) => (opened.unwrap_or_default(), charts),
        (_, Err(refused)) => return refused.page(),
    };
    let policies = match RelatedPolicies::of_application(&visitor.ask, &segment.name).await {
        Ok(policies) => policies,
        Err(refused) => return refused.page(),
    };
    let state = context.cluster.state();
    let current_name =
        |principal: &str| Some(state.by_id::<User>(principal.strip_prefix("user/")?.parse().ok()?)?.user_name);
    let lately = opened.rows().filter_map(|(_, line)| match line.typed()? {
        Record::SessionOpen(open) => Some(current_name(&open.about.party.principal).unwrap_or(open.about.party.name)),
        _ => None,
    });
    let lately: BTreeSet<String> = lately.filter(|name| !now.contains(name)).collect();
    let connectors = reaching(index, &segment, connectors);
    let has_path = segment.connector_groups.is_empty() || connectors.iter().any(|one| !one.is_down);
    let title = match (has_path, now.len()) {
        _ if segment.disabled() => format!("{} is disabled", segment.name),
        (false, _) => format!("No connector can reach {}", segment.name),
        (true, 0) => format!("{} has no active users", segment.name),
        (true, 1) => format!("{} has 1 active user", segment.name),
        (true, people) => format!("{} has {people} active users", segment.name),
    };
    let command = format!("selvedge audit activity --app {}", quoted(&segment.name));
    let key = Key { kind: Kind::Segment, name: segment.name.clone() };
    let published = state.rows::<WebApplication>().filter(|row| row.spec.segment.eq_ignore_ascii_case(&segment.name));
    let url = |row: WebApplication| Some(state.by_id::<PortalGroup>(row.group)?.spec.origin(&row.spec.hostname));
    let row = state.find::<rows::Segment>(IndexKey::name(&segment.name));
    let page = Application {
        map: row.map(|row| AccessMap::of(context, Focus::Application(row.id()))),
        frame: Frame::new(visitor, "/console/applications", title, command)
            .managing_action(
                link("/console/edit", &[("kind", "Policy"), ("rule.segments", &segment.name)]),
                "Grant access",
            )
            .without(opened.missing)
            .live()
            .or_enable(&key, segment.disabled())
            .about(visitor, Some(&key)),
        urls: published.filter_map(url).collect(),
        edit: link("/console/edit", &[("kind", "Segment"), ("existing", &segment.name)]),
        audit: link("/console/audit", &[("application", &segment.name), ("period", "week")]),
        lately: lately.into_iter().take(PEOPLE_SHOWN).collect(),
        connectors,
        more_now: now.len().saturating_sub(PEOPLE_SHOWN),
        now: now.into_iter().take(PEOPLE_SHOWN).collect(),
        links: Links::new(&key, Some(segment.disabled())).filter(|_| segment.published_by.is_empty()),
        policies,
        charts,
        segment,
    };
    show(StatusCode::OK, &page)
}
