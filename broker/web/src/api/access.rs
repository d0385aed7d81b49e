//! Administrators' tokens and directories.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_domain::command::{Body, CreateToken, PutDirectory, RevokeToken};
use selvedge_domain::rows::{AdminRole, Directory, Group, Token, User};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::made::ChangedMaker;
use super::{id_of, no_randomness};
use crate::auth::Caller;
use crate::change::{ChangedInfo, Wanted};
use crate::input::Input;
use crate::read::Seen;
use crate::{Context, DIRECTORY_PREFIX, Problem, TOKEN_PREFIX, new_secret, sha256};

/// What an administrator may do.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    /// Reads everything except secrets.
    Auditor,
    /// Also disables and re-enables users and devices.
    Helpdesk,
    /// Creates one-time codes and provisioning keys, and nothing else.
    Enroller,
    /// Reports facts about devices, and does nothing else.
    Reporter,
    /// Reads everything except secrets, and changes policies, identities and keys.
    Admin,
    /// Also creates and revokes administrators' tokens, and changes the cluster.
    Owner,
}

impl From<Role> for AdminRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Auditor => Self::Auditor,
            Role::Helpdesk => Self::Helpdesk,
            Role::Enroller => Self::Enroller,
            Role::Reporter => Self::Reporter,
            Role::Admin => Self::Admin,
            Role::Owner => Self::Owner,
        }
    }
}

/// A token to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    /// Unique name.
    name: String,
    /// Role of the token.
    role: Role,
    /// How long the token is valid, in seconds; a year by default. The owner's token that expires last stays valid.
    #[serde(default = "year")]
    life_s: u64,
    /// For a reporter: the only sources that it may report for. Without them, it gets each source that it is the first to use.
    #[serde(default)]
    sources: Vec<String>,
}

fn year() -> u64 {
    365 * 24 * 3_600
}

/// Longest lifetime of a token, in seconds.
const LIFE_S_MAX: u64 = 400 * 24 * 3_600;

/// A new token.
#[derive(Serialize, ToSchema)]
pub(super) struct TokenMade {
    /// ID of the token.
    id: String,
    /// Name of the token.
    name: String,
    /// Role of the token.
    role: &'static str,
    /// The token. It is shown only once.
    token: String,
    /// When it expires: cluster time in milliseconds; null if it does not.
    expires_ms: Option<u64>,
    #[serde(flatten)]
    changed: ChangedInfo,
}

/// A token, without the secret itself.
#[derive(Serialize, ToSchema)]
pub(super) struct TokenView {
    /// ID of the token.
    id: String,
    /// Name of the token.
    name: String,
    /// Role of the token.
    role: &'static str,
    /// True if it was revoked.
    revoked: bool,
    /// When it expires: cluster time in milliseconds; null if it does not.
    expires_ms: Option<u64>,
    /// False if it was revoked or has expired. The owner's token that expires last stays valid.
    valid: bool,
    /// Who made it, as `token/NAME`; null for the first token, and for those from before rules version 3.
    made_by: Option<String>,
    /// For a reporter: the sources that belong to it.
    sources: Vec<String>,
}

/// Tokens.
#[derive(Serialize, ToSchema)]
pub(super) struct TokenList {
    /// Tokens.
    tokens: Vec<TokenView>,
}

/// Lists administrators' tokens, without the secrets themselves.
#[utoipa::path(get, path = "/api/v1/tokens", tag = "access", responses((status = 200, body = TokenList)))]
pub(super) async fn list_tokens(Seen(state): Seen) -> Json<TokenList> {
    let view = |token: Token| TokenView {
        id: token.id().to_string(),
        role: token.role().name(),
        revoked: token.revoked,
        expires_ms: Some(token.expires_ms).filter(|end_ms| *end_ms != 0),
        valid: state.is_valid(&token),
        made_by: token.maker.map(|maker| maker.name),
        sources: [token.sources, token.used_sources].concat(),
        name: token.name,
    };
    Json(TokenList { tokens: state.rows::<Token>().map(view).collect() })
}

/// Creates an administrator's token.
#[utoipa::path(post, path = "/api/v1/tokens", tag = "access", request_body = NewToken,
    responses((status = 201, body = TokenMade), (status = 409, body = Problem)))]
pub(super) async fn create_token(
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
    // Under rules version 1, tokens do not expire.
    let expires = context.cluster.state().version() >= 2;
    let body = Body::CreateToken(CreateToken {
        name: new.name.clone(),
        role: role as i32,
        secret_sha256: sha256(&token).to_vec(),
        life_ms: if expires { new.life_s * 1_000 } else { 0 },
        sources: new.sources,
    });
    let changed = context.change(&caller, &wanted, "token.create", &new.name, body).await?;
    let id = changed.done.ids.last().copied().unwrap_or_default();
    let row = changed.state(&context)?.by_id::<Token>(id);
    if row.as_ref().is_some_and(|row| row.secret_sha256 != sha256(&token)) {
        return Err(shown_before());
    }
    let expires_ms = row.map(|row| row.expires_ms).filter(|end_ms| *end_ms != 0);
    let (id, role) = (id.to_string(), role.name());
    let made = TokenMade { id, name: new.name, role, token, expires_ms, changed: changed.info(&context) };
    Ok(changed.answer(StatusCode::CREATED, made))
}

/// Revokes an administrator's token.
#[utoipa::path(delete, path = "/api/v1/tokens/{id}", tag = "access",
    params(("id" = String, Path, description = "ID of the token")),
    responses((status = 200, body = ChangedMaker), (status = 404, body = Problem)))]
pub(super) async fn revoke_token(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let body = Body::RevokeToken(RevokeToken { id: id_of(&id)? });
    let changed = context.change(&caller, &wanted, "token.revoke", &format!("token/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, ChangedMaker::new(&context, &caller, id_of(&id)?, changed.info(&context))))
}

/// A directory that provides users and groups.
#[derive(Serialize, ToSchema)]
pub(super) struct DirectoryView {
    /// ID of the directory.
    id: String,
    /// Name of the directory.
    name: String,
    /// Increases each time the directory's token is replaced.
    generation: u64,
    /// Number of users that it has pushed.
    users: usize,
    /// Number of groups that it has pushed.
    groups: usize,
    /// Issuer URL of its identity provider; null if its users cannot sign in through one.
    issuer: Option<String>,
    /// Who made its SCIM token; null if it has none, or one from before rules version 3.
    token_made_by: Option<String>,
    /// True for the local directory, whose users administrators invite.
    local: bool,
}

/// Directories.
#[derive(Serialize, ToSchema)]
pub(super) struct DirectoryList {
    /// Directories.
    directories: Vec<DirectoryView>,
}

/// Lists directories.
#[utoipa::path(get, path = "/api/v1/directories", tag = "access", responses((status = 200, body = DirectoryList)))]
pub(super) async fn list_directories(Seen(state): Seen) -> Json<DirectoryList> {
    let view = |directory: Directory| DirectoryView {
        id: directory.id().to_string(),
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

/// A directory to create, or whose token is to be replaced.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewDirectory {
    /// Unique name.
    name: String,
}

/// A directory's new token.
#[derive(Serialize, ToSchema)]
pub(super) struct DirectoryMade {
    /// ID of the directory.
    id: String,
    /// Name of the directory.
    name: String,
    /// Generation of the token.
    generation: u64,
    /// The SCIM token. It is shown only once.
    token: String,
    /// Path of the SCIM endpoint on this broker.
    scim_path: &'static str,
    #[serde(flatten)]
    changed: ChangedInfo,
}

/// Creates a directory, or replaces its SCIM token; the old token stops working at once.
#[utoipa::path(post, path = "/api/v1/directories", tag = "access", request_body = NewDirectory,
    responses((status = 201, body = DirectoryMade), (status = 422, body = Problem)))]
pub(super) async fn put_directory(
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
        scim_path: crate::scim::BASE,
        changed: changed.info(&context),
    };
    Ok(changed.answer(StatusCode::CREATED, made))
}

/// Problem for a retry that finds what an earlier attempt created: its secret was shown then, or is lost.
pub(super) fn shown_before() -> Problem {
    Problem::conflict(
        "an earlier attempt with this key created it, or another caller replaced it; the secret is shown only once",
    )
}
