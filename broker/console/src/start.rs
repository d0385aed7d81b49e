//! The steps from an empty cluster to an application that somebody can use.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::machines::ConnectorList;
use selvedge_api::people::UserList;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::policy::access_map::{self, Focus};
use selvedge_domain::rows::Segment;
use selvedge_domain::spec::{Kind, Object};
use selvedge_domain::state::IndexKey;

use super::frame::{Frame, count, link, show};
use super::objects::of_kind;
use super::visitor::{RefusalPage as _, Visitor};
use crate::applications;

#[derive(Template)]
#[template(path = "console/start.html")]
struct Page {
    frame: Frame,
    steps: [Step; 4],
    /// Where people get the client.
    download: String,
}

struct Step {
    title: &'static str,
    about: &'static str,
    is_done: bool,
    label: &'static str,
    link: String,
}

pub(super) async fn page(visitor: Visitor) -> Result<Response, Response> {
    let ask = &visitor.ask;
    let answers = tokio::try_join!(
        ask.own::<UserList>("/api/v1/users?limit=10"),
        ask.own::<ConnectorList>("/api/v1/connectors"),
        of_kind(ask, Kind::Region),
        of_kind(ask, Kind::ConnectorGroup),
        of_kind(ask, Kind::Segment),
        of_kind(ask, Kind::Policy),
    );
    let (users, connectors, regions, groups, segments, policies) = answers.map_err(Refused::page)?;
    let next = ("next", "/console/start");
    let task = |name| link("/console/task", &[("task", name), next]);
    let form = |kind| link("/console/edit", &[("kind", kind), next]);
    let (label, connector_link) = match (&regions[..], &groups[..]) {
        ([], _) => ("Create a region first", form("Region")),
        (_, []) => ("Create a connector group first", form("ConnectorGroup")),
        _ => ("Add a connector", task("connector")),
    };
    let application = segments.first().map(Object::key).map(|key| key.name).unwrap_or_default();
    let steps = [
        Step {
            title: "Add users",
            about: "Invite a user, or connect your identity provider for single sign-on (SSO).",
            is_done: users.users.iter().any(|user| !user.owner),
            label: "Invite a user",
            link: task("invite"),
        },
        Step {
            title: "Deploy a connector",
            about: "A connector runs in your applications' network and needs no inbound ports.",
            is_done: connectors.connectors.iter().any(|connector| connector.machine.up),
            label,
            link: connector_link,
        },
        Step {
            title: "Define an application",
            about: "Enter the application's host name and ports.",
            is_done: !segments.is_empty(),
            label: "Add an application",
            link: form("Segment"),
        },
        Step {
            title: "Grant access",
            about: "You can review a policy's impact before applying it.",
            is_done: policies.iter().any(permits),
            label: "Create a policy",
            link: link("/console/edit", &[("kind", "Policy"), ("rule.segments", &application), next]),
        },
    ];
    let title = match steps.iter().filter(|step| !step.is_done).count() {
        0 => readiness(&visitor, &connectors).await.map_err(Refused::page)?,
        left => format!("{} left to set up your first application", count(left, "step")),
    };
    let frame = Frame::new(&visitor, "/console", title, "selvedge app create HOST:PORT --allow GROUP").live();
    Ok(show(StatusCode::OK, &Page { frame, steps, download: format!("{}/download", ask.context.public_url) }))
}

/// Says that an application is ready only if one has no known problem, and somebody may use it.
async fn readiness(visitor: &Visitor, connectors: &ConnectorList) -> Result<String, Refused> {
    let segments = applications::segments_in(visitor.ask.own("/api/v1/objects?kind=Segment").await?);
    let findings = applications::findings(visitor).await;
    let state = visitor.ask.context.cluster.state();
    let indexes = visitor.ask.context.decider.indexes(&state);
    let mut first_problem = None;
    for segment in &segments {
        let (status, is_down) = applications::status_of(&indexes.segments, segment, connectors, &findings);
        let is_granted = || {
            let paths = state.find::<Segment>(IndexKey::name(&segment.name)).map(|row| row.id()).into_iter();
            let mut paths = paths
                .flat_map(|id| access_map::paths(&state, &indexes.segments, &indexes.policies, Focus::Application(id)));
            paths.any(|path| !path.is_deny)
        };
        let problem = if is_down || segment.disabled() {
            status
        } else if is_granted() {
            return Ok("Your first application is ready".to_owned());
        } else {
            "no policy allows access".to_owned()
        };
        first_problem.get_or_insert(format!("{} is not ready: {problem}", segment.name));
    }
    Ok(first_problem.unwrap_or_else(|| "No applications".to_owned()))
}

fn permits(object: &Object) -> bool {
    matches!(object, Object::Policy(policy) if !policy.simulate && policy.deny.is_none() && policy.cedar.contains("permit"))
}
