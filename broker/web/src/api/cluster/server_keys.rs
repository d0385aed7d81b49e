//! Keys that sign users in to servers, and their publication for Kubernetes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use selvedge_api::change::ChangedInfo;
use selvedge_api::server_keys::{NewServerKey, ServerKeyList, ServerKeyName, ServerKeyView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::{Caller, Need};
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_broker_core::server_credentials::{self, KUBERNETES_PATH};
use selvedge_domain::Id;
use selvedge_domain::command::Body;
use selvedge_domain::rows::{SecretScope, ServerKey};
use selvedge_domain::spec::ServerKind;
use selvedge_domain::state::IndexKey;
use selvedge_proto::jwks;
use serde_json::{Value, json};

use crate::{Context, Route};

const ENCRYPTION_KEY_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Lists the keys that sign credentials for SSH, Kubernetes and PostgreSQL servers.
#[utoipa::path(get, operation_id = "list_server_keys", path = "/api/v1/server-keys", tag = "cluster",
    responses((status = 200, body = ServerKeyList)))]
pub(crate) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<ServerKeyList> {
    let view = |key: ServerKey| ServerKeyView {
        kind: key.kind().name().to_owned(),
        trust_anchor: server_credentials::trust_anchor(&key),
        name: key.name,
        signs: key.signs,
        created_ms: key.created_ms,
        issuer_url: key.issuer_url,
    };
    let broker_ca = if context.is_trusted() { String::new() } else { context.anchors.to_pem() };
    Json(ServerKeyList { server_keys: state.rows::<ServerKey>().map(view).collect(), broker_ca })
}

/// Creates a key. The first of its kind signs at once, and a second one after a switch.
#[utoipa::path(post, operation_id = "add_server_key", path = "/api/v1/server-keys", tag = "cluster",
    request_body = NewServerKey,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn add(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(NewServerKey { kind }): Input<NewServerKey>,
) -> Result<Response, Problem> {
    // A new cluster creates its encryption key within a second or two.
    let mut states = context.cluster.subscribe();
    let has_key = states.wait_for(|state| state.newest_key(SecretScope::Web as i32).is_some());
    drop(tokio::time::timeout(ENCRYPTION_KEY_WAIT, has_key).await);
    let state = context.newest().await?;
    let add =
        server_credentials::new_key(&context.secrets, &state, kind, &context.public_url, context.cluster.now_ms());
    let add = add.map_err(|error| Problem::conflict(format!("cannot create a key: {error}")))?;
    let changed = context.change(&caller, &wanted, "server_key.add", kind.name(), Body::AddServerKey(add)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Signs new credentials with this key. Every server must trust it by then.
#[utoipa::path(post, operation_id = "switch_server_key", path = "/api/v1/server-keys/switch", tag = "cluster",
    request_body = ServerKeyName, responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn switch(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(ServerKeyName { name }): Input<ServerKeyName>,
) -> Result<Response, Problem> {
    let body = Body::SwitchServerKey(find(&context, &name).await?);
    let changed = context.change(&caller, &wanted, "server_key.switch", &name, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Deletes a key. SSH and PostgreSQL servers trust it until it is removed from their files.
#[utoipa::path(post, operation_id = "drop_server_key", path = "/api/v1/server-keys/drop", tag = "cluster",
    request_body = ServerKeyName,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn drop_key(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(ServerKeyName { name }): Input<ServerKeyName>,
) -> Result<Response, Problem> {
    let body = Body::DropServerKey(find(&context, &name).await?);
    let changed = context.change(&caller, &wanted, "server_key.drop", &name, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// What Kubernetes API servers fetch, without credentials.
pub(crate) fn public_routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route {
        path: format!("{KUBERNETES_PATH}{path}"),
        need: Need::Nothing,
        read: None,
        handlers,
    };
    vec![route("/.well-known/openid-configuration", get(discovery)), route("/keys", get(key_set))]
}

async fn discovery(State(context): State<Arc<Context>>) -> Result<Json<Value>, Problem> {
    let key = context.cluster.state().server_keys(ServerKind::Kubernetes).next();
    let issuer = key.ok_or_else(|| Problem::not_found("no key for Kubernetes exists"))?.issuer_url;
    Ok(Json(json!({
        "jwks_uri": format!("{issuer}/keys"),
        "issuer": issuer,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })))
}

async fn key_set(State(context): State<Arc<Context>>) -> Json<Value> {
    let keys = Vec::from_iter(context.cluster.state().server_keys(ServerKind::Kubernetes));
    Json(jwks::set(keys.iter().map(|key| &key.public_key[..])))
}

async fn find(context: &Context, name: &str) -> Result<Id, Problem> {
    let id = context.newest().await?.find::<ServerKey>(IndexKey::name(name)).and_then(|key| key.id);
    id.ok_or_else(|| Problem::not_found(format!("server key `{name}` not found")))
}
