//! The credentials that an administrator made: listing them, and revoking or adopting them together.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::access::{ChangedMaker, MadeBy, MadeList, MadeView};
use selvedge_api::change::ChangedInfo;
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::{AdoptMade, Body, RevokeMade};
use selvedge_domain::credential::{CredentialKind, Issued};
use selvedge_domain::rows::{EnrolKey, Token};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, Permission, State as Applied};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::Context;

/// The answer to a change that concerns an administrator, with what they made.
pub(crate) fn changed_maker(context: &Context, caller: &Caller, maker: Id, changed: ChangedInfo) -> ChangedMaker {
    ChangedMaker { made: Some(made(context, &context.cluster.state(), caller, maker)), changed }
}

/// Which credentials to list.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct MadeParams {
    /// `user/NAME`, `token/NAME`, or the ID of either.
    maker: String,
    /// Maximum number of invitations among them; all if omitted.
    invitations_max: Option<usize>,
}

/// Lists the credentials that an administrator created. Only owners see tokens.
#[utoipa::path(get, operation_id = "list_made", path = "/api/v1/made", tag = "access", params(MadeParams),
    responses((status = 200, body = MadeList), (status = 404, body = Problem)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
    Params(which): Params<MadeParams>,
) -> Result<Json<MadeList>, Problem> {
    // Reads every account.
    let listed = tokio::task::spawn_blocking(move || -> Result<Json<MadeList>, Problem> {
        let mut list = made(&context, &state, &caller, find(&state, &which.maker)?);
        let mut room = 0..which.invitations_max.unwrap_or(usize::MAX);
        list.credentials.retain(|it| it.kind != "invitation" || room.next().is_some());
        Ok(Json(list))
    });
    listed.await.map_err(|error| Problem::internal(&error))?
}

/// Revokes the credentials that an administrator created, except the caller's own token. Anything already enrolled
/// stays.
#[utoipa::path(post, operation_id = "revoke_made", path = "/api/v1/made/revoke", tag = "access", request_body = MadeBy,
    responses((status = 200, body = ChangedMaker), (status = 404, body = Problem)))]
pub(crate) async fn revoke(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<MadeBy>,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let maker = find(&state, &which.maker)?;
    let made = made(&context, &state, &caller, maker);
    let changed =
        context.change(&caller, &wanted, "made.revoke", &which.maker, Body::RevokeMade(RevokeMade { maker })).await?;
    Ok(changed.answer(StatusCode::OK, ChangedMaker { made: Some(made), changed: changed.info(&context) }))
}

/// Transfers the tokens, join tokens, join rules and phone profiles that an administrator created to the caller. This lifts the
/// restrictions on an offboarded administrator's credentials. Their secrets stay the same. Pending invitations and
/// codes are revoked.
#[utoipa::path(post, operation_id = "adopt_made", path = "/api/v1/made/adopt", tag = "access", request_body = MadeBy,
    responses((status = 200, body = ChangedMaker), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn adopt(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<MadeBy>,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let maker = find(&state, &which.maker)?;
    let automation = state
        .made_by(maker, None, context.cluster.now_ms())
        .into_iter()
        .filter(|it| it.user.is_none() || it.kind == CredentialKind::Phone);
    let made = MadeList { maker: maker.to_string(), credentials: automation.map(view).collect() };
    let changed =
        context.change(&caller, &wanted, "made.adopt", &which.maker, Body::AdoptMade(AdoptMade { maker })).await?;
    Ok(changed.answer(StatusCode::OK, ChangedMaker { made: Some(made), changed: changed.info(&context) }))
}

pub(crate) fn view(credential: Issued) -> MadeView {
    let Issued { id, label, name, expires_ms, .. } = credential;
    MadeView { id: id.to_string(), kind: label, name, expires_ms }
}

fn made(context: &Context, state: &Applied, caller: &Caller, maker: Id) -> MadeList {
    let mut made = state.made_by(maker, Some(caller.id), context.cluster.now_ms());
    made.retain(|it| it.kind != CredentialKind::AdminToken || state.need(&caller.actor, Permission::Own).is_ok());
    MadeList { maker: maker.to_string(), credentials: made.into_iter().map(view).collect() }
}

/// Finds a maker. The name on a credential comes first: its maker may be gone, and a namesake be there.
fn find(state: &Applied, maker: &str) -> Result<Id, Problem> {
    if let Ok(id) = maker.parse::<Id>() {
        return Ok(id);
    }
    let (kind, name) = maker.split_once('/').unwrap_or(("", maker));
    // Includes expired credentials, whose maker is found with an empty list.
    let makers = state.credentials_with_makers(0).into_iter().flat_map(|it| state.makers(it.maker));
    let mut named: Vec<Id> =
        makers.filter(|known| known.name.eq_ignore_ascii_case(maker)).map(|known| known.id).collect();
    named.sort();
    named.dedup();
    if named.len() > 1 {
        let ids = named.iter().map(Id::to_string).collect::<Vec<_>>().join(", ");
        return Err(Problem::invalid(format!("several creators had this name: use one of the IDs {ids}")));
    }
    let existing = || match kind {
        "user" => state.user_named(name).ok().map(|user| user.id()),
        "token" => state.find::<Token>(IndexKey::name(name)).map(|token| token.id()),
        _ => None,
    };
    let of_revoked = || {
        let makers = state.rows::<Token>().map(|row| row.maker).chain(state.rows::<EnrolKey>().map(|row| row.maker));
        makers.flatten().find(|known| known.name.eq_ignore_ascii_case(maker)).map(|known| known.id)
    };
    let found = named.pop().or_else(existing).or_else(of_revoked).or_else(|| name.parse().ok());
    found.ok_or_else(|| {
        Problem::not_found(format!("`{}` not found: write `user/NAME`, `token/NAME` or an ID", clipped(maker)))
    })
}
