//! Codes and keys for new machines, with the commands that use them.

use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::enrolment::{KeyKind, KeyMade, NewKey};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::join;
use selvedge_domain::rows::{Broker, BrokerRole, EnrolKind};
use serde::Deserialize;

use super::frame::{Frame, link, quoted};
use super::input::Form;
use super::shown_once::{Awaited, ShownOnce};
use super::visitor::{RefusalPage as _, Visitor};

pub(super) const LIFE_S: u64 = 3_600;

#[derive(Deserialize)]
pub(super) struct Wanted {
    /// A kind of enrolment secret.
    kind: String,
    /// The user, workload or connector group.
    target: String,
}

/// Creates a key, which is shown only in this answer.
pub(super) async fn create(visitor: Visitor, Form(Wanted { kind, target }): Form<Wanted>) -> Response {
    make(&visitor, &kind, &target, None).await.map_or_else(Refused::page, |shown| shown.page(""))
}

/// `options` follow the token in the command; without them, it has placeholders.
pub(super) async fn make(
    visitor: &Visitor,
    kind: &str,
    target: &str,
    options: Option<&str>,
) -> Result<ShownOnce, Refused> {
    let unknown = |_| Refused { status: StatusCode::BAD_REQUEST, why: "unknown join token type".to_owned() };
    let key_kind = selvedge_api::named::<KeyKind>(kind).map_err(unknown)?;
    let known = EnrolKind::from(key_kind);
    // Without the directory of a user.
    let name = target.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or(kind);
    let made: KeyMade =
        visitor.ask.change("POST", "/api/v1/keys", &NewKey::single_use(key_kind, name, target, LIFE_S)).await?;
    let cluster = &visitor.ask.context.cluster;
    let mut brokers: Vec<Broker> = cluster.state().rows::<Broker>().filter(|row| !row.removed).collect();
    // This broker first: it is known to run.
    brokers.sort_by_key(|broker| broker.node != cluster.node());
    let addresses: Vec<String> =
        brokers.into_iter().filter(|row| row.has(BrokerRole::Web)).map(|row| row.web).collect();
    let token = join::token(known, &addresses, &made.secret);
    let options = options.unwrap_or(join::options(known));
    let mut texts = vec![("Run this command on the new machine", join::command(&token, options, None))];
    if let Some(url) = made.install_url.as_deref() {
        texts.push(("Or install Selvedge and enrol in one step", join::command(&token, options, Some(url))));
    }
    texts.push(("Or, with Docker Compose, add this line to .env", format!("SELVEDGE_JOIN_TOKEN={token}")));
    texts.push(("Join token without broker addresses, for enrol commands", made.secret));
    let title =
        format!("Enrol the new {} within an hour", if known == EnrolKind::Workload { "instance" } else { kind });
    let target = if target.is_empty() { String::new() } else { format!(" --target {}", quoted(target)) };
    let command = format!("selvedge key create --kind {kind}{target} --life 1h");
    let section = match known {
        EnrolKind::Device | EnrolKind::Workload => "/console/people",
        EnrolKind::Agent => "/console/agents",
        EnrolKind::Broker => "/console/cluster",
        _ => "/console/connectors",
    };
    let awaited = Some(Awaited { page: link("/console/joining", &[("key", &made.id)]), id: "joining".to_owned() });
    Ok(ShownOnce { awaited, ..ShownOnce::new(Frame::new(visitor, section, title, command), texts) })
}
