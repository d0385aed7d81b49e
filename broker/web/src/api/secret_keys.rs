//! The cluster keys that seal secrets.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_domain::command::Body;
use selvedge_domain::rows::{Broker, Secret, SecretKey, SecretScope};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::auth::Caller;
use crate::change::{ChangedInfo, Wanted};
use crate::input::Input;
use crate::read::Seen;
use crate::{Context, Problem};

/// A cluster key that seals secrets. The key itself is never shown.
#[derive(Serialize, ToSchema)]
pub(super) struct SecretKeyView {
    /// `brokers`: shared by all brokers; `web`: shared by those that serve `web`.
    scope: &'static str,
    /// Counts from 1. New secrets are sealed with the highest number in their scope.
    number: u32,
    /// Time of creation: cluster time in milliseconds.
    made_ms: u64,
    /// Names of the brokers that have the key.
    brokers: Vec<String>,
    /// Names of the brokers that are entitled to the key but do not have it.
    lacking: Vec<String>,
    /// Number of secrets sealed with it.
    secrets: usize,
}

/// Cluster keys.
#[derive(Serialize, ToSchema)]
pub(super) struct SecretKeyList {
    /// Keys, ordered by scope and number.
    secret_keys: Vec<SecretKeyView>,
}

/// Lists the keys that seal secrets, and which brokers have them.
#[utoipa::path(get, operation_id = "list_secret_keys", path = "/api/v1/cluster/secret-keys", tag = "cluster",
    responses((status = 200, body = SecretKeyList)))]
pub(super) async fn list(Seen(state): Seen) -> Json<SecretKeyList> {
    let name = |node: u64| state.row::<Broker>(&node.to_be_bytes()).map_or_else(|| node.to_string(), |row| row.name);
    let view = |key: SecretKey| SecretKeyView {
        scope: key.scope().name(),
        number: key.number,
        made_ms: key.made_ms,
        brokers: key.shares.iter().map(|share| name(share.node)).collect(),
        lacking: key.lacking(&state).map(|broker| broker.name).collect(),
        secrets: state
            .rows::<Secret>()
            .filter(|secret| (secret.value.scope, secret.value.key) == (key.scope, key.number))
            .count(),
    };
    Json(SecretKeyList { secret_keys: state.rows::<SecretKey>().map(view).collect() })
}

/// Which brokers share a key.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Scope {
    /// All brokers.
    Brokers,
    /// Brokers that serve `web`.
    Web,
}

/// The key to replace.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rotate {
    /// Scope of the key.
    scope: Scope,
}

/// Creates a new key for a scope. Brokers reseal every secret with it, and then delete the previous key.
#[utoipa::path(post, path = "/api/v1/cluster/secret-keys", tag = "cluster", request_body = Rotate,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem)))]
pub(super) async fn rotate(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(Rotate { scope }): Input<Rotate>,
) -> Result<Response, Problem> {
    let scope = match scope {
        Scope::Brokers => SecretScope::Brokers,
        Scope::Web => SecretScope::Web,
    };
    let state = context.newest().await?;
    let add = context.secrets.new_key(&state, scope).map_err(|error| Problem::internal(&error))?;
    let body = Body::AddSecretKey(add);
    let changed = context.change(&caller, &wanted, "cluster.secret_key", scope.name(), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
