//! Machines that wait for an administrator to readmit them.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::machines::{ReadmissionAnswer, ReadmissionList};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_broker_jobs::health::readmissions::views;
use selvedge_domain::command::{Body, Readmit};

use super::ends::only;
use crate::Context;

/// Lists the machines that wait for readmission.
#[utoipa::path(get, path = "/api/v1/readmissions", tag = "identity", responses((status = 200, body = ReadmissionList)))]
pub(crate) async fn list_readmissions(Seen(state): Seen) -> Json<ReadmissionList> {
    Json(ReadmissionList { readmissions: views(&state) })
}

/// Readmits a machine whose certificate expired long ago or is newer than a restored backup, or rejects it.
#[utoipa::path(post, path = "/api/v1/readmit", tag = "identity", request_body = ReadmissionAnswer,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn readmit(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(answer): Input<ReadmissionAnswer>,
) -> Result<Response, Problem> {
    let ReadmissionAnswer { request, target, reject } = answer;
    let state = context.newest().await?;
    // Never by name, which could stand for a key that the administrator has not seen.
    let mut matching = views(&state);
    matching.retain(|view| view.id == request);
    only(&clipped(&request), matching.iter().map(|view| &view.id))?;
    let view = matching.remove(0);
    let key_sha256 = hex::decode(&view.key_sha256).map_err(|error| Problem::internal(&error))?;
    let body = Body::Readmit(Readmit { key_sha256, target: target.unwrap_or_default(), reject });
    let action = if reject { "readmit.reject" } else { "readmit" };
    let changed = context.change(&caller, &wanted, action, &view.subject, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
