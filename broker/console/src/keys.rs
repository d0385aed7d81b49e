//! Codes and keys for new devices, workloads and connectors, with the commands that use them.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::enrolment::{KeyKind, KeyMade, NewKey};
use selvedge_broker_web::Context;
use selvedge_domain::join;
use selvedge_domain::rows::{Broker, BrokerRole, EnrolKind};
use serde::Deserialize;

use super::frame::{Frame, quoted, show, stopped};
use super::visitor::{RefusalPage as _, Visitor};

const LIFE_S: u64 = 3_600;

#[derive(Deserialize)]
pub(super) struct Wanted {
    /// A kind of enrolment secret.
    kind: String,
    /// The user, workload or connector group.
    target: String,
}

#[derive(Template)]
#[template(path = "console/key.html")]
struct Page {
    frame: Frame,
    secret: String,
    has_placeholder: bool,
    /// Lines that use the key, one of which is to be run.
    commands: Vec<(&'static str, String)>,
}

/// Creates a key, which is shown only in this answer.
pub(super) async fn create(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Form(Wanted { kind, target }): Form<Wanted>,
) -> Response {
    let Ok(key_kind) = selvedge_api::named::<KeyKind>(&kind) else {
        return stopped(StatusCode::BAD_REQUEST, "This request is not valid", "Go back and try again.");
    };
    let known = EnrolKind::from(key_kind);
    // Without the directory of a user.
    let name = target.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or(&kind);
    let body = NewKey::single_use(key_kind, name, &target, LIFE_S);
    let made = match visitor.ask.change::<KeyMade>("POST", "/api/v1/keys", &body).await {
        Ok(made) => made,
        Err(refused) => return refused.page(),
    };
    let mut brokers: Vec<Broker> = context.cluster.state().rows::<Broker>().filter(|row| !row.removed).collect();
    // This broker first: it is known to run.
    brokers.sort_by_key(|broker| broker.node != context.cluster.node());
    let addresses: Vec<String> =
        brokers.into_iter().filter(|row| row.has(BrokerRole::Web)).map(|row| row.web).collect();
    let arguments = join::arguments(known, &join::token(known, &addresses, &made.secret));
    let mut commands = vec![("Run this on that machine", join::command(&arguments, None))];
    if let Some(url) = made.install_url.as_deref() {
        commands.push(("Or this, which installs Selvedge first", join::command(&arguments, Some(url))));
    }
    let title =
        format!("Enrol the new {} within an hour", if known == EnrolKind::Workload { "instance" } else { &kind });
    let command = format!("selvedge key create --kind {kind} --target {} --life 1h", quoted(&target));
    let is_person_or_workload = matches!(known, EnrolKind::Device | EnrolKind::Workload);
    let section = if is_person_or_workload { "/console/people" } else { "/console/connectors" };
    let frame = Frame::new(&visitor, section, title, command);
    show(StatusCode::OK, &Page { frame, secret: made.secret, commands, has_placeholder: arguments.contains(" --") })
}
