//! Tokens with which programs use web applications.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::portal_tokens::{NewPortalToken, PortalTokenList, PortalTokenMade, PortalTokenView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::{Body, CreatePortalToken, RevokePortalToken};
use selvedge_domain::rows::{PortalToken, User, WebApplication, Workload};
use selvedge_domain::state::IndexKey;
use selvedge_proto::program::{Token, new_secret, secret_sha256};
use serde::Deserialize;
use utoipa::IntoParams;

use super::access::shown_before;
use crate::Context;
use crate::api::policy::explain::{Asked, principal};
use crate::api::{id_of, no_randomness};

/// Most tokens in an answer.
const LISTED_MAX: usize = 10_000;

/// Filter by token owner; all tokens by default.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Whose {
    /// User, as `userName` or `directory/userName`.
    user: Option<String>,
    /// Name of a workload.
    workload: Option<String>,
}

/// Lists active tokens for web applications.
#[utoipa::path(get, operation_id = "list_portal_tokens", path = "/api/v1/portal-tokens", tag = "identity", params(Whose),
    responses((status = 200, body = PortalTokenList), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    Params(Whose { user, workload }): Params<Whose>,
) -> Result<Json<PortalTokenList>, Problem> {
    let is_for_one = user.is_some() || workload.is_some();
    let owner = is_for_one.then(|| principal(&state, &Asked { user, workload, ..Asked::default() })).transpose()?;
    let now_ms = context.cluster.now_ms();
    let task = tokio::task::spawn_blocking(move || {
        let tokens = match owner {
            Some(owner) => state.portal_tokens_of(owner.id(), now_ms),
            None => state.rows::<PortalToken>().filter(|token| !token.has_ended(&state, now_ms)).collect(),
        };
        let view = |token: PortalToken| {
            let user = state.by_id::<User>(token.owner).map(|user| user.user_name);
            Some(PortalTokenView {
                id: token.id().to_string(),
                application: state.by_id::<WebApplication>(token.application)?.spec.name,
                principal: token.principal().to_string(),
                owner: user.or_else(|| Some(state.by_id::<Workload>(token.owner)?.name))?,
                created_ms: token.created_ms,
                expires_ms: token.expires_ms,
                made_by: token.maker.map(|maker| maker.name),
                name: token.name,
            })
        };
        PortalTokenList { count: tokens.len(), tokens: tokens.into_iter().take(LISTED_MAX).filter_map(view).collect() }
    });
    Ok(Json(task.await.map_err(|error| Problem::internal(&error))?))
}

/// Creates a token with which a workload uses one web application, if a policy permits that.
#[utoipa::path(post, operation_id = "create_portal_token", path = "/api/v1/portal-tokens", tag = "identity",
    request_body = NewPortalToken,
    responses((status = 201, body = PortalTokenMade), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn create(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(NewPortalToken { name, application, workload, life_s }): Input<NewPortalToken>,
) -> Result<Response, Problem> {
    if life_s == Some(0) {
        return Err(Problem::invalid("`life_s` must be at least 1"));
    }
    let state = context.cluster.state();
    if state.find::<Workload>(IndexKey::name(&workload)).is_none() && state.user_named(&workload).is_ok() {
        return Err(Problem::invalid(
            "`workload` names a user: users create their own tokens on the portal's start page",
        ));
    }
    let secret = new_secret().ok_or_else(no_randomness)?;
    let target = format!("{application}:{name}");
    let (life_s, hash) = (life_s.unwrap_or(0), secret_sha256(&secret));
    let create = CreatePortalToken { application, login: None, workload, name, life_s, secret_sha256: hash.clone() };
    let changed =
        context.change(&caller, &wanted, "portal_token.create", &target, Body::CreatePortalToken(create)).await?;
    let id = changed.done.ids.last().copied().unwrap_or_default();
    let row = changed.state(&context)?.by_id::<PortalToken>(id).filter(|row| row.secret_sha256 == hash);
    let (id, expires_ms) = (id.to_string(), row.ok_or_else(shown_before)?.expires_ms);
    let token = Token { id: &id, secret: &secret }.reveal();
    Ok(changed.answer(StatusCode::CREATED, PortalTokenMade { id, token, expires_ms, changed: changed.info(&context) }))
}

/// Revokes a token of a user or workload, and terminates its sessions.
#[utoipa::path(delete, operation_id = "revoke_portal_token", path = "/api/v1/portal-tokens/{id}", tag = "identity",
    params(("id" = String, Path, description = "ID of the token")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn revoke(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let body = Body::RevokePortalToken(RevokePortalToken { id: id_of(&id)?, login: None });
    let changed = context.change(&caller, &wanted, "portal_token.revoke", &format!("portal_token/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
