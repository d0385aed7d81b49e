//! Removes the entry of a machine that leaves, or has joined again.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use selvedge_broker_context::change::{By, may_have_changed};
use selvedge_broker_context::input::Input;
use selvedge_broker_context::{Problem, limit, proof};
use selvedge_domain::command::{Retire, Subject};
use selvedge_domain::rows::{AuthorityStanding, Certificate};
use selvedge_domain::{Asker, Body, Id};
use selvedge_proto::lineage::{Claim, RETIRE};
use tokio::time::{Instant, sleep};

use super::returning;
use crate::Context;

/// How long brokers may take to notice that a machine has stopped.
const OFFLINE_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(250);

pub(crate) async fn retire(State(context): State<Arc<Context>>, request: Request) -> Result<StatusCode, Problem> {
    let source = limit::limit(&context, &request)?;
    let Input(claim) = <Input<Claim> as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    // Runs to completion even if the caller disconnects.
    let task = selvedge_proto::spawn(async move { remove(&context, &claim, source).await });
    task.await.map_err(|error| Problem::internal(&error))??;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove(context: &Context, claim: &Claim, source: SocketAddr) -> Result<(), Problem> {
    if claim.request.csr != RETIRE {
        return Err(Problem::invalid("the signed request is not a request to leave the cluster"));
    }
    let peer = proof::proven_at_any_age(context, &claim.request)?;
    let state = context.newest().await?;
    let row = returning::subject_of(&peer).and_then(|subject| state.enrolled(subject));
    let Some(row) = row.filter(|row| !row.revoked) else { return Ok(()) };
    let actor = peer.id.to_string();
    let is_workload = matches!(row.subject, Subject::Workload(_));
    if is_workload && state.row::<Certificate>(peer.serial.as_bytes()).is_none_or(|it| it.revoked) {
        return Ok(());
    }
    // The certificates of a machine that was off for long are forgotten, and then nobody is using its entry.
    // A leaked backup can forge such a certificate, so a machine of the same name must have joined since.
    let is_abandoned = || {
        state.authority_standing(peer.authority) != AuthorityStanding::Compromised
            && proof::is_too_late(&state, &peer, context.cluster.now_ms())
            && state.enrolled_named(row.subject.kind(), &row.name).iter().any(|it| it.id > row.id && !it.revoked)
            && state.rows::<Certificate>().all(|it| it.subject != actor)
    };
    if !returning::is_genuine(context, &state, claim, &peer) && !is_abandoned() {
        return Err(Problem::forbidden("the certificate is unknown, so an administrator must delete this entry"));
    }
    wait_until_offline(context, row.id).await?;
    let body = Body::Retire(Retire { serial: peer.serial.clone(), subject: Some(row.subject) });
    let result = context.propose_checked(Asker::BROKER, body, None).await;
    let by = By { actor: &actor, name: &row.name, source: &source.to_string() };
    // A restore looks for `revoke` in audit records.
    let action = if is_workload { "leave" } else { "revoke" };
    if may_have_changed(&result) {
        context.record(by, action, &row.subject.to_string(), &state, &result).await;
    }
    result?;
    Ok(())
}

/// A cloned disk must not remove the machine that it was copied from.
async fn wait_until_offline(context: &Context, id: Id) -> Result<(), Problem> {
    let deadline = Instant::now() + OFFLINE_WAIT;
    while context.edge.as_ref().is_some_and(|edge| edge.machines().contains_key(&id))
        || context.routing.as_ref().is_some_and(|routing| routing.is_copied(id))
    {
        if Instant::now() >= deadline {
            return Err(Problem::conflict("another machine is using this identity"));
        }
        sleep(POLL).await;
    }
    Ok(())
}
