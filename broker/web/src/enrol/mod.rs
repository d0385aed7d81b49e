//! Enrolment: exchanges a secret with a limited number of uses, and proof of a key, for a certificate.
//!
//! **Invariant:** the proof of possession is checked before anything is proposed, and a certificate is signed only for
//! a committed enrolment.
//!
//! Secrets are bound to a role, a target, a number of uses and an expiry time. Repeating a request with the same key
//! returns the same result.

pub(crate) mod join;
pub(crate) mod renew;
mod retire;
mod returning;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_api::enrolment::{KeyKind as Asked, Site};
use selvedge_broker_context::auth::{self, Need};
use selvedge_broker_context::bearer::EnrolSecret;
use selvedge_broker_context::change::By;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::issuing::{Enrolled, answer, certify, check_ca_not_expired, elsewhere};
use selvedge_broker_context::limit::{limit, limit_login};
use selvedge_broker_context::{Problem, REQUESTS_REFUSED_TOTAL};
use selvedge_broker_core::issuer::Csr;
use selvedge_domain::command::{Enrol, Subject};
use selvedge_domain::rows::{EnrolKey, EnrolKind};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{ActorKind, Asker, Body, Credential, Rejected, RejectedCode};
use selvedge_proto::https::{CHECKPOINT_PATH, ShownCheckpoint};
use selvedge_proto::identity::{AUTHORITIES_PATH, Authorities};
use serde::Deserialize;

use super::Context;
use crate::Route;

pub(super) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/enrol/v1", post(enrol)),
        route("/enrol/v1/site", post(site)),
        route(AUTHORITIES_PATH, post(authorities)),
        route(CHECKPOINT_PATH, post(checkpoint)),
    ]
}

/// The signed history of the CA, for machines that have missed a rotation. It is public, and callers verify it themselves.
async fn authorities(State(context): State<Arc<Context>>, request: Request) -> Result<Json<Authorities>, Problem> {
    // After an emergency rotation, a whole office asks at once.
    limit_login(&context, &request)?;
    context.anchors.authorities().map(Json).ok_or_else(|| Problem::not_found("the CA has no published history yet"))
}

/// Takes the checkpoint of a machine that reaches no broker. A broker has signed it, so it does not matter who shows it.
async fn checkpoint(State(context): State<Arc<Context>>, request: Request) -> Result<StatusCode, Problem> {
    let source = limit_login(&context, &request)?;
    let Input(shown) =
        <Input<ShownCheckpoint> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let shown = hex::decode(shown.checkpoint).map_err(|_| Problem::invalid("`checkpoint` must be in hex"))?;
    if let Some(edge) = context.edge.clone().filter(|_| context.cluster.state().rolled_back_ms().is_none()) {
        // A rollback must get its audit record even if the caller disconnects.
        let task = selvedge_proto::spawn(async move { edge.examine_checkpoint(source, &shown).await });
        task.await.map_err(|error| Problem::internal(&error))?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The settings that a new broker must share with the others. They are public anyway.
async fn site(State(context): State<Arc<Context>>) -> Json<Site> {
    let acme_directory = context.jobs.site.acme.as_ref().map(|acme| acme.directory.clone());
    Json(Site { public_url: Some(context.public_url.clone()), acme_directory })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnrolRequest {
    secret: String,
    kind: Asked,
    #[serde(default)]
    name: String,
    csr: String,
    /// For brokers: the node ID in decimal.
    #[serde(default)]
    node: Option<String>,
    /// For brokers: names and addresses to include in the certificate besides the ID.
    #[serde(default)]
    hosts: Vec<String>,
}

async fn enrol(State(context): State<Arc<Context>>, request: Request) -> Result<Response, Problem> {
    let source = limit(&context, &request)?;
    let Input(request) =
        <Input<EnrolRequest> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    // Runs to completion even if the caller disconnects: using up a secret must produce its certificate.
    let task = selvedge_proto::spawn(async move { whole(&context, request, source).await });
    let enrolled = task.await.map_err(|error| Problem::internal(&error))??;
    Ok((StatusCode::CREATED, Json(enrolled)).into_response())
}

async fn whole(context: &Context, request: EnrolRequest, source: SocketAddr) -> Result<Enrolled, Problem> {
    let kind = EnrolKind::from(request.kind);
    if !EnrolSecret::is_one(&request.secret) {
        return Err(Problem::invalid("`secret` is not a join token"));
    }
    let node = match (kind, &request.node) {
        (EnrolKind::Broker, Some(node)) => node.parse().ok().filter(|node| *node != 0),
        (EnrolKind::Broker, None) => None,
        _ => Some(0),
    };
    let node: u64 = node.ok_or_else(|| Problem::invalid("`node` must be the broker's node ID in decimal"))?;
    let csr = STANDARD.decode(&request.csr).map_err(|_| Problem::invalid("`csr` is not valid base64"))?;
    let proven = Csr::parse(&csr).map_err(|error| Problem::invalid(error.to_string()))?;
    proven.check_asks_nothing().map_err(|error| Problem::invalid(error.to_string()))?;
    let issuer = context.issuer.clone().ok_or_else(|| elsewhere(&context.cluster.state()))?;

    if kind != EnrolKind::Broker {
        check_ca_not_expired(context)?;
    }
    let credential = Credential::new(request.secret.as_str());
    let secret_sha256 = credential.sha256();
    // Unknown secrets are never proposed, so that strangers cannot fill the log.
    let (state, actor) = auth::whose(context, &credential).await?;
    let Some(actor) = actor.filter(|actor| actor.kind == ActorKind::Enrolment) else {
        ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "credential").increment(1);
        return Err(Rejected::new(RejectedCode::KeyUnknown, "unknown join token").into());
    };
    let key = state.find::<EnrolKey>(IndexKey::secret(&secret_sha256)).unwrap_or_default();
    let key_sha256 = proven.spki_sha256();
    let name = request.name.clone();
    let body = Body::Enrol(Enrol {
        secret_sha256: secret_sha256.to_vec(),
        kind: kind as i32,
        key_sha256: key_sha256.to_vec(),
        name: name.clone(),
        node,
    });
    let result = context.propose_checked(Asker::holder(actor, credential), body, None).await;
    let target = match &result {
        Ok(done) => done.ids.last().map_or_else(|| format!("broker/{node}"), |id| format!("{}/{id}", kind.as_str())),
        Err(_) => format!("{}:{name}", kind.as_str()),
    };
    let actor = format!("enrolment/{}", key.id());
    let by = By { actor: &actor, name: &key.name, source: &source.to_string() };
    context.record(by, "enrol", &target, &state, &result).await;
    let done = result?;
    let made = match kind {
        EnrolKind::Broker => Some(Subject::Broker(node)),
        kind => done.ids.last().and_then(|id| kind.subject(*id)),
    };
    let made = made.ok_or_else(|| Problem::conflict("the enrolment did not create an identity"))?;
    let issued = certify(context, &issuer, &made, &request.hosts, &csr).await?;
    let mut enrolled = answer(context, &issuer, &made, &issued, &request.secret).await?;
    if let (Subject::Broker(_), Some(backups)) = (made, context.jobs.backups.get()) {
        // `health` reports a broker that has no key.
        enrolled.recovery_key = backups.load_key(&context.cluster.state()).ok().map(|key| key.file_text());
    }
    Ok(enrolled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use selvedge_broker_context::input::json;

    #[test]
    fn malformed_requests_and_unknown_or_missing_fields_are_refused() {
        for (body, status) in [
            (r#"{"secret":"x","kind":"owner","csr":""}"#, 422),
            (r#"{"secret":"x","kind":"device","csr":"","role":"admin"}"#, 422),
            (r#"{"secret":"x","kind":"device"}"#, 422),
            ("{", 400),
        ] {
            assert_eq!(json::<EnrolRequest>(body.as_bytes()).map(|_| ()).unwrap_err().status, status, "{body}");
        }
    }
}
