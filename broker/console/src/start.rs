//! The first application that somebody can reach, in three steps.

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::access::DirectoryList;
use selvedge_api::explain::Explained;
use selvedge_api::machines::ConnectorList;
use selvedge_api::people::UserList;

use selvedge_domain::Permission;

use serde::Deserialize;

use super::frame::{Frame, link, quoted, show};
use super::visitor::{RefusalPage as _, Visitor};

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Whom to let in.
    #[serde(default = "someone")]
    user: String,
    /// Where the application is, as `host:port`.
    #[serde(default = "somewhere")]
    to: String,
}

fn someone() -> String {
    "ann@example.com".to_owned()
}

fn somewhere() -> String {
    "wiki.internal:443".to_owned()
}

#[derive(Template)]
#[template(path = "console/start.html")]
struct Page {
    frame: Frame,
    asked: Asked,
    steps: [Step; 3],
    /// The directory that pushes users, if there is one.
    directory: Option<String>,
    /// Objects for the second step, which can also be applied here.
    objects: String,
    may_change: bool,
    may_enrol: bool,
    /// Link to the user, if there is one.
    user: Option<String>,
    connect: String,
}

struct Step {
    title: &'static str,
    is_done: bool,
    command: String,
}

pub(super) async fn page(visitor: Visitor, Query(asked): Query<Asked>) -> Response {
    let ask = &visitor.ask;
    let users = link("/api/v1/users", &[("id", asked.user.trim())]);
    let answers = tokio::try_join!(
        ask.own::<DirectoryList>("/api/v1/directories"),
        ask.own::<ConnectorList>("/api/v1/connectors")
    );
    let (directories, connectors) = match answers {
        Ok(answers) => answers,
        Err(refused) => return refused.page(),
    };
    // Refused if there is no such user.
    let users = ask.own::<UserList>(&users).await.ok();
    let (host, port) = asked.to.trim().rsplit_once(':').unwrap_or((asked.to.trim(), "443"));
    let reach = link("/api/v1/explain", &[("user", asked.user.trim()), ("host", host), ("port", port)]);
    let why = ask.own::<Explained>(&reach).await;
    let zone = host.split_once('.').map_or(host, |(_, zone)| zone);
    let yaml = |text: &str| serde_json::Value::from(text).to_string();
    let objects = format!(
        "kind: Region\nname: main\nlatitude: 50.1\nlongitude: 8.7\n---\nkind: Zone\nname: {zone}\n---\n\
         kind: ConnectorGroup\nname: main\nregion: main\n---\n\
         kind: Segment\nname: {host}\nhosts: [{host}]\ntcp: [{port}]\nconnector_groups: [main]\n---\n\
         kind: Policy\nname: {first}\nallow:\n  users: [{user}]\n  segments: [{host}]\n",
        zone = yaml(zone),
        host = yaml(host),
        port = yaml(port),
        user = yaml(asked.user.trim()),
        first = yaml(&format!("first access to {host}")),
    );
    let directory = directories.directories.iter().find(|row| !row.local).map(|row| row.name.clone());
    let user =
        if directory.is_some() { String::new() } else { format!("selvedge user add {}", quoted(asked.user.trim())) };
    let found = users.as_ref().and_then(|found| found.users.first());
    let steps = [
        Step { title: "Say who there is", is_done: found.is_some(), command: user },
        Step {
            title: "Describe the application, and who may use it",
            is_done: why.is_ok_and(|why| why.explanation.allowed),
            command: format!("selvedge apply -f - <<'EOF'\n{objects}EOF"),
        },
        Step {
            title: "Run a connector next to it",
            is_done: connectors.connectors.iter().any(|connector| connector.machine.up),
            command: "selvedge key create --kind connector --target main".to_owned(),
        },
    ];
    let left = steps.iter().filter(|step| !step.is_done).count();
    let title = match left {
        0 => format!("{} can use {}", asked.user.trim(), asked.to.trim()),
        1 => "One step to the first application".to_owned(),
        2 => "Two steps to the first application".to_owned(),
        _ => "Three steps to the first application".to_owned(),
    };
    let page = Page {
        frame: Frame::new(&visitor, "/console", title, "selvedge health"),
        user: found.map(|user| link("/console/people/user", &[("id", &user.id)])),
        connect: format!("selvedge client connect {} --listen 127.0.0.1:8080", quoted(&format!("{host}:{port}"))),
        may_change: visitor.may(Permission::Manage),
        may_enrol: visitor.may(Permission::Enrol),
        steps,
        directory,
        objects,
        asked,
    };
    show(StatusCode::OK, &page)
}
