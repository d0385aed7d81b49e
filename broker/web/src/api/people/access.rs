//! Administrators' tokens and directories.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::access::{
    ChangedMaker, DirectoryList, DirectoryMade, DirectoryView, NewDirectory, NewToken, TokenList, TokenMade, TokenView,
};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::bearer::{DIRECTORY_PREFIX, TOKEN_PREFIX, new_secret, sha256};
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::{Body, CreateToken, PutDirectory, RevokeToken};
use selvedge_domain::rows::{AdminRole, Directory, Group, Token, User};

use super::made::changed_maker;
use crate::Context;
use crate::api::{id_of, no_randomness};

/// Longest lifetime of a token, in seconds.
const LIFE_S_MAX: u64 = 400 * 24 * 3_600;

/// Lists administrators' tokens, without the secrets themselves.
#[utoipa::path(get, path = "/api/v1/tokens", tag = "access", responses((status = 200, body = TokenList)))]
pub(crate) async fn list_tokens(Seen(state): Seen) -> Json<TokenList> {
    let view = |token: Token| TokenView {
        id: token.id().to_string(),
        role: token.role().name().to_owned(),
        revoked: token.revoked,
        expires_ms: Some(token.expires_ms).filter(|end_ms| *end_ms != 0),
        valid: Some(state.is_valid(&token)),
        made_by: token.maker.map(|maker| maker.name),
        sources: [token.sources, token.used_sources].concat(),
        name: token.name,
    };
    Json(TokenList { tokens: state.rows::<Token>().map(view).collect() })
}

/// Creates an administrator's token.
#[utoipa::path(post, path = "/api/v1/tokens", tag = "access", request_body = NewToken,
    responses((status = 201, body = TokenMade), (status = 409, body = Problem)))]
pub(crate) async fn create_token(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewToken>,
) -> Result<Response, Problem> {
    let token = new_secret(TOKEN_PREFIX).ok_or_else(no_randomness)?;
    if !(1..=LIFE_S_MAX).contains(&new.life_s) {
        return Err(Problem::invalid(format!("`life_s` must be between 1 and {LIFE_S_MAX}")));
    }
    let role = AdminRole::from(new.role);
    let body = Body::CreateToken(CreateToken {
        name: new.name.clone(),
        role: role as i32,
        secret_sha256: sha256(&token).to_vec(),
        life_ms: new.life_s * 1_000,
        sources: new.sources,
    });
    let changed = context.change(&caller, &wanted, "token.create", &new.name, body).await.map_err(|mut problem| {
        if problem.detail.ends_with("already exists") {
            problem.detail.push_str(": to replace it, create a token with another name, then revoke the old one");
        }
        problem
    })?;
    let id = changed.done.ids.last().copied().unwrap_or_default();
    let row = changed.state(&context)?.by_id::<Token>(id);
    if row.as_ref().is_some_and(|row| row.secret_sha256 != sha256(&token)) {
        return Err(shown_before());
    }
    let expires_ms = row.map(|row| row.expires_ms).filter(|end_ms| *end_ms != 0);
    let (id, role) = (id.to_string(), role.name().to_owned());
    let made = TokenMade { id, name: new.name, role, token, expires_ms, changed: changed.info(&context) };
    Ok(changed.answer(StatusCode::CREATED, made))
}

/// Revokes an administrator's token.
#[utoipa::path(delete, path = "/api/v1/tokens/{id}", tag = "access",
    params(("id" = String, Path, description = "ID of the token")),
    responses((status = 200, body = ChangedMaker), (status = 404, body = Problem)))]
pub(crate) async fn revoke_token(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let body = Body::RevokeToken(RevokeToken { id: id_of(&id)? });
    let changed = context.change(&caller, &wanted, "token.revoke", &format!("token/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed_maker(&context, &caller, id_of(&id)?, changed.info(&context))))
}

/// Lists directories.
#[utoipa::path(get, path = "/api/v1/directories", tag = "access", responses((status = 200, body = DirectoryList)))]
pub(crate) async fn list_directories(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<DirectoryList> {
    selvedge_broker_scim::sync::gather(&context.scim).await;
    let view = |directory: Directory| DirectoryView {
        id: directory.id().to_string(),
        sync: selvedge_broker_scim::sync::status(&context.scim, &directory),
        provisioning: selvedge_broker_scim::provisioning::status(&context.scim, &state, &directory),
        has_token: !directory.token_sha256.is_empty(),
        generation: directory.generation,
        users: state.count_of::<User>(directory.id()),
        groups: state.count_of::<Group>(directory.id()),
        issuer: directory.login.map(|login| login.issuer),
        token_made_by: directory.token_maker.map(|maker| maker.name),
        local: directory.is_local,
        name: directory.name,
    };
    Json(DirectoryList { directories: state.rows::<Directory>().map(view).collect() })
}

/// Creates a directory, or replaces its SCIM token; the old token stops working at once.
#[utoipa::path(post, path = "/api/v1/directories", tag = "access", request_body = NewDirectory,
    responses((status = 201, body = DirectoryMade), (status = 422, body = Problem)))]
pub(crate) async fn put_directory(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewDirectory>,
) -> Result<Response, Problem> {
    let token = new_secret(DIRECTORY_PREFIX).ok_or_else(no_randomness)?;
    let body = Body::PutDirectory(PutDirectory { name: new.name.clone(), token_sha256: sha256(&token).to_vec() });
    let changed = context.change(&caller, &wanted, "directory.put", &new.name, body).await?;
    let id = changed.done.ids.last().copied().unwrap_or_default();
    let row = changed.state(&context)?.by_id::<Directory>(id).unwrap_or_default();
    if row.token_sha256 != sha256(&token) {
        return Err(shown_before());
    }
    let made = DirectoryMade {
        id: id.to_string(),
        name: row.name,
        generation: row.generation,
        token,
        scim_path: selvedge_broker_scim::BASE.to_owned(),
        changed: changed.info(&context),
    };
    Ok(changed.answer(StatusCode::CREATED, made))
}

/// Problem for a retry that finds what an earlier attempt created: its secret was shown then, or is lost.
pub(crate) fn shown_before() -> Problem {
    Problem::conflict(
        "already created by an earlier attempt of this request, or replaced by another caller; the secret \
         is shown only once",
    )
}
