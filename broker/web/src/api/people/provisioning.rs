//! What administrators can change about a directory that pushes over SCIM.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::provisioning::{DismissFailures, SilenceLimit};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_domain::command::{Body, ChangeDirectory, DirectoryChange};

use super::sync::named;
use crate::Context;

/// Revokes a directory's SCIM token, and stops expecting requests. Its users and groups stay, and keep their access.
#[utoipa::path(delete, operation_id = "disconnect_directory", path = "/api/v1/directories/{name}/token", tag = "access",
    params(("name" = String, Path, description = "Name or ID of the directory")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn disconnect(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    change(&context, &caller, &wanted, &name, DirectoryChange::Disconnect(())).await
}

/// Dismisses a directory's failed requests, which ends their finding. It does not repeat them.
#[utoipa::path(post, operation_id = "dismiss_directory_failures", path = "/api/v1/directories/{name}/dismiss", tag = "access",
    params(("name" = String, Path, description = "Name or ID of the directory")), request_body = DismissFailures,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn dismiss(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    caller: Caller,
    wanted: Wanted,
    Input(DismissFailures { upto_ms }): Input<DismissFailures>,
) -> Result<Response, Problem> {
    let upto_ms = upto_ms.unwrap_or_else(|| context.cluster.state().time_after(context.cluster.now_ms()));
    change(&context, &caller, &wanted, &name, DirectoryChange::Dismiss(upto_ms)).await
}

/// Sets for how long a directory may send no successful request before that is a health finding.
#[utoipa::path(put, operation_id = "set_silence_limit", path = "/api/v1/directories/{name}/silence-limit", tag = "access",
    params(("name" = String, Path, description = "Name or ID of the directory")), request_body = SilenceLimit,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn set_silence_limit(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    caller: Caller,
    wanted: Wanted,
    Input(SilenceLimit { limit_s }): Input<SilenceLimit>,
) -> Result<Response, Problem> {
    change(&context, &caller, &wanted, &name, DirectoryChange::SilenceLimit(limit_s)).await
}

async fn change(
    context: &Arc<Context>,
    caller: &Caller,
    wanted: &Wanted,
    name: &str,
    change: DirectoryChange,
) -> Result<Response, Problem> {
    let row = named(&*context.newest().await?, name)?;
    let action = match change {
        DirectoryChange::Disconnect(()) => "directory.disconnect",
        DirectoryChange::Dismiss(_) => "directory.dismiss",
        DirectoryChange::SilenceLimit(_) => "directory.silence_limit",
    };
    // Before the change, or this broker's next report could bring them back.
    if let DirectoryChange::Dismiss(upto_ms) = change {
        context.scim.dismissed(row.id(), upto_ms);
    }
    let body = Body::ChangeDirectory(ChangeDirectory { directory: row.id(), change: Some(change) });
    let changed = context.change(caller, wanted, action, &row.name, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(context)))
}
