//! The synchronisation of a directory, for administrators.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::sync::{ConfirmSync, SyncOutcome, SyncStatus};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_broker_scim::sync::{gather, status};
use selvedge_domain::State as Applied;
use selvedge_domain::command::{Body, ChangeSync, SyncChange};
use selvedge_domain::rows::Directory;
use selvedge_domain::state::IndexKey;

use crate::Context;

/// Returns the status and the last run of a directory's synchronisation.
#[utoipa::path(get, operation_id = "show_sync", path = "/api/v1/directories/{name}/sync", tag = "access",
    params(("name" = String, Path, description = "Name or ID of the directory")),
    responses((status = 200, body = SyncStatus), (status = 404, body = Problem)))]
pub(crate) async fn show(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    Path(name): Path<String>,
) -> Result<Json<SyncStatus>, Problem> {
    let row = named(&state, &name)?;
    gather(&context.scim).await;
    Ok(Json(status(&context.scim, &row).unwrap_or_else(|| SyncStatus { directory: row.name, ..SyncStatus::default() })))
}

/// Confirms the changes that the last run held. The next run applies them, if its plan is the same.
#[utoipa::path(post, operation_id = "confirm_sync", path = "/api/v1/directories/{name}/sync/confirm", tag = "access",
    params(("name" = String, Path, description = "Name or ID of the directory")), request_body = ConfirmSync,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn confirm(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    caller: Caller,
    wanted: Wanted,
    Input(confirmation): Input<ConfirmSync>,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let row = named(&state, &name)?;
    gather(&context.scim).await;
    let last_run = status(&context.scim, &row).and_then(|status| status.last_run);
    let Some(held) = last_run.filter(|run| run.outcome == SyncOutcome::Held) else {
        return Err(Problem::conflict(format!("directory `{}` has no changes that need confirmation", row.name)));
    };
    if held.plan != confirmation.plan {
        return Err(Problem::conflict("the last run held different changes: review them, and confirm again"));
    }
    let body = Body::ChangeSync(ChangeSync { directory: row.id(), change: Some(SyncChange::Confirm(held.plan)) });
    let changed = context.change(&caller, &wanted, "sync.confirm", &row.name, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Stops expecting runs, until a sync reports again. Users, groups and the SCIM token stay as they are.
#[utoipa::path(delete, operation_id = "stop_sync", path = "/api/v1/directories/{name}/sync", tag = "access",
    params(("name" = String, Path, description = "Name or ID of the directory")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn stop(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let row = named(&state, &name)?;
    let body = Body::ChangeSync(ChangeSync { directory: row.id(), change: Some(SyncChange::Stop(())) });
    let changed = context.change(&caller, &wanted, "sync.stop", &row.name, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

pub(super) fn named(state: &Applied, name: &str) -> Result<Directory, Problem> {
    let by_id = name.parse().ok().and_then(|id| state.by_id::<Directory>(id));
    let row = by_id.or_else(|| state.find(IndexKey::name(name)));
    row.ok_or_else(|| Problem::not_found(format!("directory `{}` not found", clipped(name))))
}
