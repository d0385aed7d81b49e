//! Enrolment secrets: provisioning keys, one-time codes, join tokens.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::enrolment::{KeyList, KeyMade, KeyView, NewKey};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::bearer::{EnrolSecret, sha256};
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::command::{Body, CreateEnrolKey, RevokeEnrolKey};
use selvedge_domain::limits::NAME_CHARS_MAX;
use selvedge_domain::name::check_object;
use selvedge_domain::rows::{Broker, BrokerRole, EnrolKey, EnrolKind, User, Workload};
use selvedge_domain::{Id, State as Applied};
use serde::Deserialize;
use utoipa::IntoParams;

use super::access::shown_before;
use crate::Context;
use crate::api::{id_of, no_randomness};

/// Filter for join tokens.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct WhichKeys {
    /// Only reusable join tokens.
    #[serde(default)]
    reusable: bool,
}

/// Lists join tokens, without the secrets themselves.
#[utoipa::path(get, operation_id = "list_keys", path = "/api/v1/keys", tag = "enrolment", params(WhichKeys),
    responses((status = 200, body = KeyList)))]
pub(crate) async fn list(Seen(state): Seen, Params(which): Params<WhichKeys>) -> Json<KeyList> {
    let view = |key: EnrolKey| KeyView {
        id: key.id().to_string(),
        kind: key.kind().as_str().to_owned(),
        target: match key.kind() {
            EnrolKind::Broker => key.roles().map(BrokerRole::name).collect::<Vec<_>>().join(","),
            kind => target_name(&state, kind, key.target.unwrap_or_default()),
        },
        uses: key.uses,
        uses_max: key.uses_max,
        expires_ms: key.expires_ms,
        revoked: key.revoked,
        ephemeral: key.ephemeral,
        made_by: key.maker.map(|maker| maker.name),
        name: key.name,
    };
    Json(KeyList {
        keys: state.rows::<EnrolKey>().filter(|key| !which.reusable || key.uses_max > 1).map(view).collect(),
    })
}

/// The URLs of all web listeners, then the public one.
fn endpoints(context: &Context) -> Vec<String> {
    let state = context.cluster.state();
    let brokers = state.rows::<Broker>().filter(|row| !row.removed && row.has(BrokerRole::Web) && !row.web.is_empty());
    brokers.map(|row| format!("https://{}", row.web)).chain([context.public_url.clone()]).collect()
}

fn target_name(state: &Applied, kind: EnrolKind, target: Id) -> String {
    let name = match kind {
        EnrolKind::Workload => state.by_id::<Workload>(target).map(|row| row.name),
        EnrolKind::Device => state.by_id::<User>(target).map(|row| row.user_name),
        kind => kind.home().and_then(|home| home.name(state, target)),
    };
    name.unwrap_or_default()
}

/// Creates a join token. It contains the cluster fingerprint.
#[utoipa::path(post, path = "/api/v1/keys", tag = "enrolment", request_body = NewKey,
    responses((status = 201, body = KeyMade), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn create(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewKey>,
) -> Result<Response, Problem> {
    let secret = EnrolSecret::generate(&context.anchors.pin()).ok_or_else(no_randomness)?;
    let secret_sha256 = sha256(secret.reveal());
    let kind = EnrolKind::from(new.kind);
    let life_ms = new.life_s.checked_mul(1_000).ok_or_else(|| Problem::invalid("`life_s` is too large"))?;
    let target = format!("{}:{}", kind.as_str(), new.name);
    let (name, uses_max) = (key_name(kind, new.name), new.uses);
    let key = CreateEnrolKey {
        kind: kind as i32,
        name,
        target: match kind {
            EnrolKind::Device => {
                let state = context.cluster.state();
                spelling::known(&new.target, |name| state.user_named(name).is_ok())
            }
            _ => new.target,
        },
        secret_sha256: secret_sha256.to_vec(),
        uses_max,
        life_ms,
        ephemeral: new.ephemeral,
    };
    let changed = context.change(&caller, &wanted, "key.create", &target, Body::CreateEnrolKey(key)).await?;
    let id = changed.done.ids.last().copied().unwrap_or_default();
    let row = changed.state(&context)?.by_id::<EnrolKey>(id).unwrap_or_default();
    if row.secret_sha256 != secret_sha256 {
        return Err(shown_before());
    }
    let made = KeyMade {
        id: id.to_string(),
        secret: secret.reveal().to_owned(),
        endpoints: endpoints(&context),
        install_url: context.install_url().await,
        expires_ms: row.expires_ms,
        changed: changed.info(&context),
    };
    Ok(changed.answer(StatusCode::CREATED, made))
}

/// Replaces characters that object names must not have. One-time codes are named after their user by default, and user
/// names may have any characters.
fn key_name(kind: EnrolKind, name: String) -> String {
    if kind != EnrolKind::Device || check_object(&name).is_ok() {
        return name;
    }
    let plain = |c: char| if c.is_alphanumeric() || "._-@ /".contains(c) { c } else { '_' };
    name.trim().chars().map(plain).take(NAME_CHARS_MAX).collect()
}

/// Revokes a join token. Anything already enrolled with it stays enrolled.
#[utoipa::path(delete, operation_id = "revoke_key", path = "/api/v1/keys/{id}", tag = "enrolment",
    params(("id" = String, Path, description = "ID of the join token")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn revoke(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let body = Body::RevokeEnrolKey(RevokeEnrolKey { id: id_of(&id)? });
    let changed = context.change(&caller, &wanted, "key.revoke", &format!("key/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
