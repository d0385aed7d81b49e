//! Renewal for brokers and ends whose certificate has expired, so that other listeners reject it, and for brokers that
//! are not issuers.
//!
//! **Invariant:** only the holder of the old key gets an answer, for at most 30 days after expiry or readmission, and
//! only while the state shows neither the old certificate nor its subject as revoked. `decide` checks the subject again.
//!
//! That state includes everything committed before, except when a voter with an expired certificate asks: the quorum
//! needed for such a state may depend on that voter. If the voter has since been removed, the others know and reject it
//! regardless of its certificate.
//!
//! **Invariant:** a certificate of an authority that is no longer trusted is exchanged only if the state has its serial
//! number and its key. Whoever has that authority's keys can forge everything else.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use selvedge_broker_audit::AdminChange;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::change::By;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::issuing::{brokers, elsewhere, refused_request};
use selvedge_broker_context::limit::{Who, limit, take};
use selvedge_broker_context::proof::stands;
use selvedge_broker_edge::knock;
use selvedge_broker_edge::standing::{self};
use selvedge_domain::Asker;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{AuthorityStanding, BrokerRole};
use selvedge_proto::control::Brokers;
use selvedge_proto::identity::Peer;
use selvedge_proto::lineage::{Claim, RETIRE_PATH, RETURN_PATH};
use selvedge_proto::renewal::{KnownBrokers, PATH, Renewal, Renewed};

use super::{retire, returning};
use crate::{Context, Route};

/// How long to wait for a state that includes everything committed before the request.
const FRESH_WAIT: Duration = Duration::from_secs(5);

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route { path: PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(renew) },
        Route { path: RETURN_PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(returned) },
        Route { path: RETIRE_PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(retire::retire) },
    ]
}

/// Returns the current brokers to an end that cannot reach any broker it knows, if the end is still valid.
async fn returned(State(context): State<Arc<Context>>, request: Request) -> Result<Json<KnownBrokers>, Problem> {
    let source = limit(&context, &request)?;
    let Input(claim) = <Input<Claim> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let issuer = context.issuer.clone().ok_or_else(|| elsewhere(&context.cluster.state()))?;
    let peer = returning::identify(&context, &claim.request, Some(&claim))?;
    let state = context.cluster.linearizable(FRESH_WAIT).await?;
    // A change must get its audit record even if the caller disconnects.
    let task = selvedge_proto::spawn({
        let (context, state) = (context.clone(), state.clone());
        async move { returning::admit(&context, &state, &claim, &peer, source).await }
    });
    task.await.map_err(|error| Problem::internal(&error))??;
    context.edge.iter().for_each(|edge| edge.note_stranded());
    let now_ms = context.cluster.now_ms();
    let Brokers { list, signature, signer } = brokers(&context, &issuer, &state, now_ms)?;
    let secret = state.cluster().unwrap_or_default().knock_secret;
    let knock_keys = knock::keys_at(&secret, now_ms).iter().map(hex::encode).collect();
    Ok(Json(KnownBrokers { list, signature, signer, knock_keys }))
}

async fn renew(State(context): State<Arc<Context>>, request: Request) -> Result<Response, Problem> {
    let source = limit(&context, &request)?;
    let Input(renewal) = <Input<Renewal> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    // Runs to completion even if the caller disconnects.
    let task = selvedge_proto::spawn(async move { whole(&context, &renewal, source).await });
    let renewed = task.await.map_err(|error| Problem::internal(&error))??;
    Ok((StatusCode::CREATED, Json(renewed)).into_response())
}

async fn whole(context: &Context, renewal: &Renewal, source: SocketAddr) -> Result<Renewed, Problem> {
    let issuer = context.issuer.clone().ok_or_else(|| elsewhere(&context.cluster.state()))?;
    let peer = returning::identify(context, renewal, None)?;
    let (state, is_fresh) = match context.cluster.linearizable(FRESH_WAIT).await {
        Ok(state) => (state, true),
        Err(_) if is_shut_out(context, &peer) => (context.cluster.state(), false),
        Err(error) => return Err(error.into()),
    };
    let of = stands(context, &state, &peer)?;
    if standing::ephemeral(&state, &peer).is_some() {
        return Err(Problem::forbidden("an ephemeral identity is renewed only with a fresh token"));
    }
    if let Some(id) = of.id() {
        if !state.is_renewal_prompted(&peer.serial, selvedge_proto::tls::known_authority(&renewal.csr)) {
            take(context, Who::Renewals(id))?;
        }
        context
            .limits
            .rates
            .refund(Who::Enrolments(selvedge_proto::places::prefix(source.ip())), std::time::Instant::now());
    }
    let now_ms = context.cluster.now_ms();
    let (kind, id) = (peer.id.kind(), peer.id.id());
    let host = match of {
        Subject::Broker(node) => state.broker(node).map(|broker| broker.host).filter(|host| !host.is_empty()),
        _ => None,
    };
    let issued = match host {
        Some(host) => issuer.issue_broker(id, &[host], &renewal.csr, now_ms),
        None => issuer.issue(kind, id, &renewal.csr, now_ms),
    };
    let issued = issued.map_err(refused_request)?;
    let (actor, source, target) = (peer.id.to_string(), source.to_string(), format!("{kind}/{id}"));
    if is_fresh {
        let result = context.cluster.propose(Asker::BROKER, issued.command(of, Some(&peer.serial)), None).await;
        let by = By { actor: &actor, name: "", source: &source };
        context.record(by, "renew", &target, &state, &result).await;
        result?;
    } else {
        tracing::warn!(
            broker = id,
            "renewed a voter's certificate without a quorum; its next renewal will be committed"
        );
        let (actor_name, action, outcome) = (String::new(), "renew".to_owned(), "done".to_owned());

        let change = AdminChange { actor, actor_name, action, target, outcome, source, ..AdminChange::default() };
        context.audit.note_change(change).await;
    }
    Ok(Renewed { chain_pem: issued.chain_pem })
}

/// Returns true if the caller is a voter whose certificate has expired.
fn is_shut_out(context: &Context, peer: &Peer) -> bool {
    let state = context.cluster.state();
    // After a restart, the keys on disk can be newer than the state, in which a stolen broker is then still a member.
    if state.authority_standing(context.anchors.signing_serial()) == AuthorityStanding::Unknown {
        return false;
    }
    let broker = selvedge_cluster::node_of(peer).and_then(|node| state.broker(node));
    broker.is_some_and(|broker| broker.has(BrokerRole::Voter)) && peer.not_after_ms <= context.cluster.now_ms()
}
