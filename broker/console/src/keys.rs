//! Codes and keys for new devices, workloads and connectors, with the commands that use them.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_broker_web::Context;
use selvedge_domain::rows::Broker;
use serde::Deserialize;
use serde_json::json;

use super::frame::{Frame, quoted, show, stopped, text};
use super::visitor::{RefusalPage as _, Visitor};

const LIFE_S: u64 = 3_600;

#[derive(Deserialize)]
pub(super) struct Wanted {
    /// `device`, `workload` or `connector`.
    kind: String,
    /// The user, workload or connector group.
    target: String,
}

#[derive(Template)]
#[template(path = "console/key.html")]
struct Page {
    frame: Frame,
    secret: String,
    /// What to run where the key is used, in order.
    commands: Vec<(&'static str, String)>,
}

/// Creates a key, which is shown only in this answer.
pub(super) async fn create(
    State(context): State<Arc<Context>>,
    visitor: Visitor,
    Form(Wanted { kind, target }): Form<Wanted>,
) -> Response {
    let web = context.cluster.state().rows::<Broker>().find(|broker| broker.node == context.cluster.node());
    let web = web.map(|broker| broker.web).unwrap_or_default();
    let (title, commands) = match kind.as_str() {
        "device" => (
            "Enrol the new device within an hour",
            vec![
                ("On the device, and enter the code", format!("selvedge client enrol --web {web} --code -")),
                ("See what it may use", "selvedge client status".to_owned()),
            ],
        ),
        "workload" => (
            "Enrol the new instance within an hour",
            vec![("On its machine, and enter the key", format!("selvedge client enrol --web {web} --secret -"))],
        ),
        "connector" => {
            let state = "/var/lib/selvedge-connector";
            (
                "Enrol the new connector within an hour",
                vec![
                    (
                        "Next to the application, and enter the key",
                        format!(
                            "selvedge connector enrol --web {web} --secret - --name \"$(hostname)\" --state {state}"
                        ),
                    ),
                    (
                        "Say what it may reach, whatever brokers ask for",
                        format!(
                            "cat > /etc/selvedge/connector.toml <<EOF\nstate = \"{state}\"\nname = \"$(hostname)\"\nallow = [\"10.0.0.0/8:443\"]\nEOF"
                        ),
                    ),
                    ("Start it", "selvedge connector run --config /etc/selvedge/connector.toml".to_owned()),
                ],
            )
        }
        _ => return stopped(StatusCode::BAD_REQUEST, "This request is not valid", "Go back and try again."),
    };
    // Without the directory of a user.
    let name = target.rsplit('/').next().unwrap_or_default();
    let body = json!({ "kind": kind, "target": target, "name": name, "uses": 1, "life_s": LIFE_S });
    let made = match visitor.ask.change("POST", "/api/v1/keys", Some(&body)).await {
        Ok(made) => made,
        Err(refused) => return refused.page(),
    };
    let command = format!("selvedge key create --kind {kind} --target {} --life 1h", quoted(&target));
    let section = if kind == "connector" { "/console/connectors" } else { "/console/people" };
    let frame = Frame::new(&visitor, section, title, command);
    show(StatusCode::OK, &Page { frame, secret: text(&made, "secret"), commands })
}
