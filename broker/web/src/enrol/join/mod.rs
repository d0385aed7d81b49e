//! Joining without secrets: a token of an issuer that a join rule trusts is exchanged for a short-lived certificate.
//!
//! **Invariant:** nothing is proposed for a token that has not been verified, and the token itself is never stored.
//! **Invariant:** a caller learns which check failed, and only the audit record says what the rule expects.

mod admit;
mod publish;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::change::By;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::issuing::{self, Enrolled, elsewhere, refused_request};
use selvedge_broker_context::limit::{self, Who};
use selvedge_broker_context::route::Source;
use selvedge_broker_context::{Problem, proof};
use selvedge_broker_core::issuer::Csr;
use selvedge_broker_edge::standing;
use selvedge_domain::command::{Join, Leave};
use selvedge_domain::rows::{EnrolKind, Ephemeral, JoinRule};
use selvedge_domain::{Asker, Body};
use selvedge_proto::join::{JOIN_PATH, JoinRequest, LEAVE, LEAVE_PATH, PUBLISH_PATH};
use selvedge_proto::renewal::Renewal;
use serde::Serialize;

use crate::{Context, Route};
use admit::{Admitted, Refusal};

/// Largest request body, in bytes: fits as many services as a rule can publish.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;

pub(crate) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![route(JOIN_PATH, post(join)), route(LEAVE_PATH, post(leave)), route(PUBLISH_PATH, post(publish::publish))]
}

#[derive(Serialize)]
struct Joined {
    #[serde(flatten)]
    enrolled: Enrolled,
    life_ms: u64,
}

async fn join(
    State(context): State<Arc<Context>>,
    Extension(Source(source)): Extension<Source>,
    Input(request): Input<JoinRequest>,
) -> Result<Json<Joined>, Problem> {
    to_the_end(async move { certify(&context, &request, source).await }).await.map(Json)
}

/// A change must get its audit record even if the caller disconnects.
async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Problem>> + Send + 'static,
) -> Result<T, Problem> {
    selvedge_proto::spawn(work).await.map_err(|error| Problem::internal(&error))?
}

async fn certify(context: &Context, request: &JoinRequest, source: SocketAddr) -> Result<Joined, Problem> {
    let issuer = context.issuer.clone().ok_or_else(|| elsewhere(&context.cluster.state()))?;
    let csr = STANDARD.decode(&request.csr).map_err(|_| Problem::invalid("`csr` is not valid base64"))?;
    let proven = Csr::parse(&csr).map_err(refused_request)?;
    proven.check_asks_nothing().map_err(refused_request)?;
    let Admitted { rule, proof } = admit::admit(context, &request.credential, "join", source).await?;
    if EnrolKind::named(&request.kind) != Some(rule.kind()) {
        let refusal = Refusal::plain("wrong_kind", format!("the join rule is for a {}", rule.kind().as_str()));
        return Err(refusal.record(context, Some(&rule), &rule.spec.name, "join", source).await);
    }
    let (before, key_sha256) = (context.cluster.state(), proven.spki_sha256().to_vec());
    let known = before.ephemeral(&key_sha256);
    // A flood of joins must not keep the others from renewing.
    limit::take(context, if known.is_some() { Who::Ephemeral(proven.spki_sha256()) } else { Who::Joins(rule.id()) })?;
    let known = known.filter(|identity| identity.proof.claims == proof.claims).map(|identity| identity.id());
    issuing::check_ca_not_expired(context)?;
    let authority = context.anchors.signing_serial();
    let knows = selvedge_proto::tls::known_authority(&csr);
    let body = Body::Join(Join { rule: rule.id(), proof, key_sha256, name: request.name.clone(), authority, knows });
    let result = context.propose_checked(Asker::BROKER, body, None).await;
    let id = result.as_ref().ok().and_then(|done| done.ids.last().copied());
    let is_renewal = id.is_some() && id == known;
    admit::count(if result.is_err() {
        "failed"
    } else if is_renewal {
        "renewed"
    } else {
        "joined"
    });
    if !is_renewal {
        let by = By { actor: &actor(&rule), name: &rule.spec.name, source: &source.to_string() };
        context.record(by, "join", &format!("{}:{}", request.kind, request.name), &before, &result).await;
    }
    result?;
    let state = context.newest().await?;
    let identity = id.and_then(|id| state.by_id::<Ephemeral>(id));
    let (subject, expires_ms) = identity
        .and_then(|identity| Some((identity.subject?, identity.expires_ms)))
        .ok_or_else(|| Problem::conflict("the join rule was changed in the meantime"))?;
    let kind = standing::certificate_kind(subject.kind()).expect("every subject has a kind");
    let issued = issuer.issue_until(kind, &subject.id_text(), &csr, context.cluster.now_ms(), expires_ms);
    let issued = issued.map_err(refused_request)?;
    // A rotation relies on the authority in the identity's row.
    if issued.authority != authority {
        return Err(Problem::unavailable("no_issuer", "the certificate authority (CA) has just changed: try again"));
    }
    let enrolled = issuing::answer(context, &issuer, &subject, &issued, "").await?;
    Ok(Joined { enrolled, life_ms: rule.spec.life_ms() })
}

async fn leave(
    State(context): State<Arc<Context>>,
    Extension(Source(source)): Extension<Source>,
    Input(request): Input<Renewal>,
) -> Result<StatusCode, Problem> {
    to_the_end(async move {
        if request.csr != LEAVE {
            return Err(Problem::invalid("the signed request is not a request to leave the cluster"));
        }
        let peer = proof::proven(&context, &request)?;
        limit::take(&context, Who::Ephemeral(peer.spki_sha256))?;
        let state = context.newest().await?;
        let Some(identity) = standing::ephemeral(&state, &peer) else { return Ok(StatusCode::NO_CONTENT) };
        let result = context.propose_checked(Asker::BROKER, Body::Leave(Leave { id: identity.id() }), None).await;
        let by = By { actor: &peer.id.to_string(), name: &identity.name, source: &source.to_string() };
        context.record(by, "leave", &format!("ephemeral/{}", identity.id()), &state, &result).await;
        result?;
        Ok(StatusCode::NO_CONTENT)
    })
    .await
}

/// How audit records name whoever acts under a rule.
fn actor(rule: &JoinRule) -> String {
    format!("join_rule/{}", rule.id())
}
