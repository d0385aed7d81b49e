//! The effect of a change on recorded sessions and denials.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::config::{SimulateRequest, Simulated};
use selvedge_broker_audit::simulation::Simulation;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_domain::Command;
use selvedge_domain::command::Body;

use super::config::prepare;
use super::preview;
use crate::Context;
use crate::api::ROWS_MAX;

/// Evaluates the sessions and denials that the responding broker has recorded under a changed configuration, and
/// compares the verdicts with those of the current one. Lists at most 1,000 changed combinations of user and
/// application.
#[utoipa::path(post, path = "/api/v1/simulate", tag = "policy", request_body = SimulateRequest,
    responses((status = 200, body = Simulated), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn simulate(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(request): Input<SimulateRequest>,
) -> Result<Json<Simulated>, Problem> {
    let before = context.newest().await?;
    let (change, _) = prepare(&context, &caller, request.change.rehearsal(), false).await?;
    let command = Command::new(caller.actor.clone(), context.cluster.node(), None, Body::Apply(change));
    let (now_ms, journal, live) = (context.cluster.now_ms(), context.audit.journal().clone(), context.live_sessions());
    let original = before.clone();
    let task = tokio::task::spawn_blocking(move || {
        let (after, _) = preview::after(&before, now_ms, &command)?;
        let after = Arc::new(if request.raise_version { after.migrated() } else { after });
        let simulated = Simulation::new(before, after.clone(), now_ms).run(&journal, live, request.since_ms);
        let mut simulated = simulated.map_err(|error| Problem::internal(&error))?;
        simulated.changes.truncate(ROWS_MAX);
        Ok::<_, Problem>((simulated, after))
    });
    let (mut simulated, after) = task.await.map_err(|error| Problem::internal(&error))??;
    if request.raise_version {
        simulated.access = Some(super::effects::of_preview(&context, &caller, original, after).await?);
    }
    Ok(Json(simulated))
}
