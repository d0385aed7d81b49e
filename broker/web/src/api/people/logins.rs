//! Where a user is signed in, and signing them out everywhere.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::access::{LoginList, LoginsOf};
use selvedge_api::change::ChangedInfo;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_domain::Body;
use selvedge_domain::command::SignOutUser;

use crate::Context;
use crate::api::policy::explain::user_id;

/// Lists the sign-ins, portal tokens, codes and invitations that act as a user.
#[utoipa::path(get, operation_id = "list_logins", path = "/api/v1/users/logins", tag = "identity", params(LoginsOf),
    responses((status = 200, body = LoginList), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    Params(which): Params<LoginsOf>,
) -> Result<Json<LoginList>, Problem> {
    let credentials = state.credentials_of(user_id(&state, &which.user)?, context.cluster.now_ms());
    Ok(Json(LoginList { credentials: credentials.into_iter().map(super::made::view).collect() }))
}

/// Signs a user out everywhere: revokes their sign-ins, portal tokens, codes and invitations, and terminates their
/// sessions. The user can sign in again.
#[utoipa::path(post, operation_id = "sign_out_user", path = "/api/v1/users/sign-out", tag = "identity", request_body = LoginsOf,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn sign_out(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<LoginsOf>,
) -> Result<Response, Problem> {
    let user = user_id(&*context.newest().await?, &which.user)?;
    let body = Body::SignOutUser(SignOutUser { user });
    let changed = context.change(&caller, &wanted, "user.sign_out", &format!("user/{user}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
