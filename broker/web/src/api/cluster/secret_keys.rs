//! The cluster keys that seal secrets.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::cluster::{Rotate, Scope, SecretKeyList, SecretKeyView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::Body;
use selvedge_domain::rows::{Broker, Secret, SecretKey, SecretScope};

use crate::Context;

/// Lists the keys that encrypt secrets, and which brokers have them.
#[utoipa::path(get, operation_id = "list_secret_keys", path = "/api/v1/cluster/secret-keys", tag = "cluster",
    responses((status = 200, body = SecretKeyList)))]
pub(crate) async fn list(Seen(state): Seen) -> Json<SecretKeyList> {
    let name = |node: u64| state.row::<Broker>(&node.to_be_bytes()).map_or_else(|| node.to_string(), |row| row.name);
    let view = |key: SecretKey| SecretKeyView {
        scope: key.scope().name().to_owned(),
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

/// Creates a new key for a scope. Brokers re-encrypt every secret with it, and then delete the previous key.
#[utoipa::path(post, path = "/api/v1/cluster/secret-keys", tag = "cluster", request_body = Rotate,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem)))]
pub(crate) async fn rotate(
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
