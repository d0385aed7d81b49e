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
use selvedge_broker_edge::knock;
use selvedge_broker_edge::standing::{self, Unfit};
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{AuthorityStanding, Broker, BrokerRole, Certificate};
use selvedge_domain::{Asker, State as Applied};
use selvedge_proto::control::Brokers;
use selvedge_proto::identity::{Kind, Peer};
use selvedge_proto::lineage::{Claim, QUARANTINED, RETIRE_PATH, RETURN_PATH, verify_at_any_age};
use selvedge_proto::renewal::{BROKERS_PATH, Error, KnownBrokers, LATE_MS_MAX, PATH, Renewal, Renewed};

use super::auth::Need;
use super::change::By;
use super::enrol::{brokers, elsewhere, limit, refused_request, take};
use super::input::Input;
use super::limit::Who;
use super::metrics::REQUESTS_REFUSED_TOTAL;
use super::router::Route;
use super::{Context, Problem, retire, returning};

/// How long to wait for a state that includes everything committed before the request.
const FRESH_WAIT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route { path: PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(renew) },
        Route { path: BROKERS_PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(known_brokers) },
        Route { path: RETURN_PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(returned) },
        Route { path: RETIRE_PATH.to_owned(), need: Need::Nothing, read: None, handlers: post(retire::retire) },
    ]
}

/// Returns the current brokers to an end that cannot reach any broker it knows, if the end is still valid.
async fn known_brokers(State(context): State<Arc<Context>>, request: Request) -> Result<Json<KnownBrokers>, Problem> {
    let source = limit(&context, &request)?;
    let Input(request) = <Input<Renewal> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    brokers_for(context, Claim { request, name: String::new(), renewals: Vec::new() }, source).await
}

/// The same for an end that also shows its renewals.
async fn returned(State(context): State<Arc<Context>>, request: Request) -> Result<Json<KnownBrokers>, Problem> {
    let source = limit(&context, &request)?;
    let Input(claim) = <Input<Claim> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    brokers_for(context, claim, source).await
}

async fn brokers_for(context: Arc<Context>, claim: Claim, source: SocketAddr) -> Result<Json<KnownBrokers>, Problem> {
    let issuer = context.issuer.clone().ok_or_else(|| elsewhere(&context.cluster.state()))?;
    let peer = returning::identify(&context, &claim.request, Some(&claim))?;
    let state = context.cluster.linearizable(FRESH_WAIT).await?;
    // A change must get its audit record even if the caller disconnects.
    let task = tokio::spawn({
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
    let task = tokio::spawn(async move { whole(&context, &renewal, source).await });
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
        context.limiter.refund(Who::Enrolments(selvedge_proto::places::prefix(source.ip())), std::time::Instant::now());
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
        let result = context.cluster.propose(Asker::BROKER, issued.command(of, Some(&peer.serial), &state), None).await;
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

/// Verifies that the caller holds a certified key, and returns its identity.
pub(super) fn proven(context: &Context, renewal: &Renewal) -> Result<Peer, Problem> {
    let peer = renewal.verify_for_exchange(&context.anchors, context.cluster.now_ms()).map_err(unproven)?;
    let state = context.cluster.state();
    let is_same = |row: Certificate| row.subject == peer.id.to_string() && row.key_sha256 == peer.spki_sha256;
    if has_trusted_authority(context, &state, &peer)
        || state.row(peer.serial.as_bytes()).is_some_and(is_same)
        || standing::ephemeral(&state, &peer).is_some()
    {
        return Ok(peer);
    }
    Err(Problem::forbidden("the certificate is unknown, and its certificate authority (CA) was replaced"))
}

/// Either the anchors or the state can be the first to learn of a rotation.
fn has_trusted_authority(context: &Context, state: &Applied, peer: &Peer) -> bool {
    let standing = state.authority_standing(peer.authority);
    context.anchors.trusts(peer.authority)
        && !matches!(standing, AuthorityStanding::Retired | AuthorityStanding::Compromised)
}

/// Accepts a certificate of any age, from any authority that the cluster has had. The caller must find it in the state.
pub(super) fn proven_at_any_age(context: &Context, renewal: &Renewal) -> Result<Peer, Problem> {
    verify_at_any_age(renewal, &context.anchors, context.cluster.now_ms()).map_err(unproven)
}

fn unproven(error: Error) -> Problem {
    // Unknown caller: counted, but not recorded in the journal.
    ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "credential").increment(1);
    match error {
        Error::TooLate => Problem::forbidden(error.to_string()),
        Error::Identity(_) | Error::Signature => Problem::unauthenticated(error.to_string()),
    }
}

/// Returns true if the time for renewal is over. A readmission moves the expiry in the certificate's row.
pub(super) fn is_too_late(state: &Applied, peer: &Peer, now_ms: u64) -> bool {
    let recorded_ms = state.row::<Certificate>(peer.serial.as_bytes()).map_or(0, |row| row.not_after_ms);
    // A rewind shortens the row. If it was a mistake, a readmission must be able to undo that.
    let is_cut_short = (1..peer.not_after_ms).contains(&recorded_ms) && recorded_ms <= now_ms;
    is_cut_short || now_ms > peer.not_after_ms.max(recorded_ms).saturating_add(LATE_MS_MAX)
}

/// Returns the certificate's subject if it may get a new certificate.
pub(super) fn stands(context: &Context, state: &Applied, peer: &Peer) -> Result<Subject, Problem> {
    if is_too_late(state, peer, context.cluster.now_ms()) {
        return Err(match peer.id.kind() {
            Kind::Broker => unproven(Error::TooLate),
            _ => Problem::forbidden(format!(
                "{}, or ask an administrator to run `selvedge cluster readmit`",
                Error::TooLate
            )),
        });
    }
    subject(context, state, peer).map_err(|unfit| match unfit {
        Unfit::RolledBack => {
            use selvedge_domain::rolled_back::{CAUSE, CURE};
            // Not 403, after which a machine would give up its identity.
            Problem { code: Unfit::RolledBack.as_str(), ..Problem::conflict(format!("{CAUSE}: {CURE}")) }
        }
        Unfit::Disabled => Problem {
            code: "disabled",
            ..Problem::forbidden("this device is disabled; an administrator can enable it again")
        },
        Unfit::Restored => Problem {
            code: QUARANTINED,
            ..Problem::forbidden(
                "quarantined since the cluster was restored: an administrator must run `selvedge cluster release`",
            )
        },
        unfit => {
            let problem = Problem::forbidden(format!("`{}` cannot renew its certificate: {}", peer.id, unfit.as_str()));
            Problem { code: if unfit == Unfit::Unknown { unfit.as_str() } else { problem.code }, ..problem }
        }
    })
}

fn subject(context: &Context, state: &Applied, peer: &Peer) -> Result<Subject, Unfit> {
    let before_its_end_ms = context.cluster.now_ms().min(peer.not_after_ms.saturating_sub(1));
    if peer.id.kind() == Kind::Broker {
        let node = selvedge_cluster::node_of(peer).ok_or(Unfit::Unknown)?;
        let row = state.row::<Broker>(&node.to_be_bytes()).map(|row| (row.removed, row.generation));
        let is_logged = state.row::<Certificate>(peer.serial.as_bytes()).is_some();
        match standing::check_certificate(state, peer, row, before_its_end_ms) {
            // Signed without a quorum, and therefore never committed.
            Err(Unfit::CertificateUnknown) if !is_logged && has_trusted_authority(context, state, peer) => {}
            judged => judged?,
        }
        return Ok(Subject::Broker(node));
    }
    let id = standing::check(state, peer, before_its_end_ms)?;
    standing::subject_of(peer.id.kind(), id).ok_or(Unfit::WrongKind)
}
