//! Tells callers who they are.

use axum::Json;
use selvedge_api::access::CallerView;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::read::Seen;
use selvedge_domain::Permission;
use selvedge_domain::rows::{AdminRole, Login, SegmentGroup, Token};

/// Shows the user or token that makes the request, with its roles.
#[utoipa::path(get, path = "/api/v1/whoami", tag = "access", responses((status = 200, body = CallerView)))]
pub(crate) async fn whoami(Seen(state): Seen, caller: Caller) -> Result<Json<CallerView>, Problem> {
    let as_token = || {
        let token = state.by_id::<Token>(caller.id).filter(|token| state.is_valid(token))?;
        Some(("token", vec![token.role()], token.expires_ms))
    };
    let as_user = || {
        let login = state.by_id::<Login>(caller.actor.id?)?;
        let user = state.user_in(&login)?;
        Some(("user", state.roles_in(&login, &user).collect(), login.expires_ms))
    };
    let (kind, roles, expires_ms) =
        as_token().or_else(as_user).ok_or_else(|| Problem::unauthenticated("the token has expired or was revoked"))?;
    // An error means that the caller may change nothing.
    let led =
        state.scope_of(&caller.actor, Permission::Manage).ok().flatten().into_iter().flat_map(|it| it.delegations);
    Ok(Json(CallerView {
        id: caller.id.to_string(),
        name: caller.name,
        kind: kind.to_owned(),
        roles: AdminRole::ALL
            .iter()
            .chain(&[AdminRole::Lead])
            .filter(|role| roles.contains(role))
            .map(|it| it.name().to_owned())
            .collect(),
        scopes: led.filter_map(|it| state.by_id::<SegmentGroup>(it.segment_group)).map(|row| row.name).collect(),
        expires_ms: Some(expires_ms).filter(|ms| *ms > 0),
        cluster: state.cluster().map(|row| row.trust_domain).unwrap_or_default(),
    }))
}
