//! The responding broker's backups.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::backups::{BackupFile, BackupList, BackupStatus, NewBackup, NewRecoveryKey};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_jobs::backup::{Backups, CREATE_ACTION, Error, PublicKey};

use crate::Context;

/// Shows whether the responding broker writes backups, and the age of the last one.
#[utoipa::path(get, operation_id = "show_backup_status", path = "/api/v1/backups/status", tag = "cluster",
    responses((status = 200, body = BackupStatus)))]
pub(crate) async fn show(State(context): State<Arc<Context>>) -> Json<BackupStatus> {
    Json(status_of(&context))
}

/// Lists the responding broker's backups in its storage.
#[utoipa::path(get, operation_id = "list_backups", path = "/api/v1/backups", tag = "cluster",
    responses((status = 200, body = BackupList), (status = 409, body = Problem)))]
pub(crate) async fn list(State(context): State<Arc<Context>>) -> Result<Json<BackupList>, Problem> {
    let Some(backups) = context.jobs.backups.get() else { return Ok(Json(BackupList::default())) };
    Ok(Json(BackupList { backups: backups.list().await.map_err(failed)? }))
}

/// Makes the responding broker write a backup now.
#[utoipa::path(post, operation_id = "create_backup", path = "/api/v1/backups/create", tag = "cluster",
    request_body = NewBackup, responses((status = 200, body = BackupFile), (status = 409, body = Problem)))]
pub(crate) async fn create(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(_request): Input<NewBackup>,
) -> Result<Json<BackupFile>, Problem> {
    create_audited(&context, &caller).await.map(Json)
}

/// Sets the public recovery key that the responding broker encrypts its backups to.
#[utoipa::path(post, operation_id = "set_recovery_key", path = "/api/v1/backups/key", tag = "cluster",
    request_body = NewRecoveryKey,
    responses((status = 200, body = BackupStatus), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn set_key(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(request): Input<NewRecoveryKey>,
) -> Result<Json<BackupStatus>, Problem> {
    let key = PublicKey::parse(&request.public_key)
        .ok_or_else(|| Problem::invalid("`public_key` must be an X25519 key of 64 hexadecimal digits"))?;
    let backups = enabled(&context)?;
    let state = context.newest().await?;
    state.need(&caller.actor, selvedge_domain::Permission::Own)?;
    // The caller may have been revoked in the lost history, and the key would survive the recovery.
    if state.rolled_back_ms().is_some() {
        return Err(Problem::conflict(Error::RolledBack.to_string()));
    }
    // The change must get its audit record even if the caller disconnects.
    let task = selvedge_broker_core::background::handle().spawn(async move {
        backups.set_key(&key, &state).map_err(failed)?;
        context.record_direct(&caller, "backup.key", &key.to_string(), "done").await;
        Ok::<_, Problem>(Json(status_of(&context)))
    });
    task.await.map_err(|error| Problem::internal(&error))?
}

/// Writes a backup of the current cluster version, if this broker has a recovery key.
pub(crate) async fn before_finalising(context: &Arc<Context>, caller: &Caller) -> Result<(), Problem> {
    if context.jobs.backups.get().is_none_or(|backups| !backups.has_key(&context.cluster.state())) {
        return Ok(());
    }
    create_audited(context, caller).await.map(drop).map_err(|problem| {
        let cure = "correct the cause, or add `?backup=false`";
        Problem::conflict(format!("not finalised, because the backup failed: {}; {cure}", problem.detail))
    })
}

async fn create_audited(context: &Arc<Context>, caller: &Caller) -> Result<BackupFile, Problem> {
    let backups = enabled(context)?;
    let written = backups.clone().create(context.jobs.clone()).await;
    match &written {
        Ok(file) => context.record_direct(caller, CREATE_ACTION, &file.location, "done").await,
        Err(_) => context.record_direct(caller, CREATE_ACTION, &backups.location(), "failed").await,
    }
    written.map_err(failed)
}

fn status_of(context: &Context) -> BackupStatus {
    let backups = context.jobs.backups.get();
    let key = backups.map(|backups| backups.load_key(&context.cluster.state()));
    BackupStatus {
        broker: context.cluster.state().broker(context.cluster.node()).map(|row| row.name).unwrap_or_default(),
        fingerprint: context.anchors.pin().to_string(),
        enabled: backups.is_some(),
        key_error: if let Some(Err(Error::Key(error))) = &key { Some(error.to_string()) } else { None },
        public_key: key.and_then(Result::ok).map(|key| key.to_string()),
        summary: backups.map(|backups| backups.report(&context.jobs).summary),
    }
}

fn enabled(context: &Context) -> Result<Arc<Backups>, Problem> {
    let why = "this broker writes no backups: it is not an issuer, or `backup.enabled` is false";
    context.jobs.backups.get().cloned().ok_or_else(|| Problem::conflict(why))
}

fn failed(error: Error) -> Problem {
    Problem::conflict(format!("{error} (SE0140)"))
}
