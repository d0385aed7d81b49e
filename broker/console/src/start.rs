//! The steps from an empty cluster to an application that somebody can use.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::machines::ConnectorList;
use selvedge_api::people::UserList;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::spec::{Kind, Object};

use super::frame::{Frame, count, link, show};
use super::objects::of_kind;
use super::visitor::{RefusalPage as _, Visitor};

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
        ([], _) => ("First say where it is", form("Region")),
        (_, []) => ("First create its group", form("ConnectorGroup")),
        _ => ("Add a connector", task("connector")),
    };
    let application = segments.first().map(Object::key).map(|key| key.name).unwrap_or_default();
    let steps = [
        Step {
            title: "Say who there is",
            about: "Invite somebody, or let your identity provider bring everybody.",
            is_done: users.users.iter().any(|user| !user.owner),
            label: "Invite a user",
            link: task("invite"),
        },
        Step {
            title: "Run a connector",
            about: "It runs next to your applications and dials out, so you open no port.",
            is_done: connectors.connectors.iter().any(|connector| connector.machine.up),
            label,
            link: connector_link,
        },
        Step {
            title: "Describe an application",
            about: "Its host name and ports.",
            is_done: !segments.is_empty(),
            label: "Add an application",
            link: form("Segment"),
        },
        Step {
            title: "Decide who may use it",
            about: "You see what a policy would do before it takes effect.",
            is_done: policies.iter().any(permits),
            label: "Write a policy",
            link: link("/console/edit", &[("kind", "Policy"), ("rule.segments", &application), next]),
        },
    ];
    let title = match steps.iter().filter(|step| !step.is_done).count() {
        0 => "The first application is ready".to_owned(),
        left => format!("{} to the first application", count(left, "step")),
    };
    let frame = Frame::new(&visitor, "/console", title, "selvedge app add HOST:PORT --allow GROUP").live();
    Ok(show(StatusCode::OK, &Page { frame, steps, download: format!("{}/download", ask.context.login.public_url) }))
}

fn permits(object: &Object) -> bool {
    matches!(object, Object::Policy(policy) if !policy.simulate && policy.deny.is_none() && policy.cedar.contains("permit"))
}
