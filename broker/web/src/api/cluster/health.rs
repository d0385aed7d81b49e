//! The responding broker's health findings.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::health::Health;
use selvedge_broker_context::Problem;
use selvedge_broker_jobs::health::report;

use crate::Context;
pub use selvedge_broker_jobs::health::segment_of;

/// Reports the cluster's health findings, as seen by the responding broker.
#[utoipa::path(get, path = "/api/v1/health", tag = "cluster", responses((status = 200, body = Health)))]
pub(crate) async fn health(State(context): State<Arc<Context>>) -> Result<Json<Health>, Problem> {
    Ok(Json(report(context.jobs.clone()).await.map_err(|error| Problem::internal(&error))?))
}
