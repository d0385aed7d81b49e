//! The credentials that an administrator made: listing them, and revoking them together.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::access::{ChangedMaker, MadeBy, MadeList, MadeView};
use selvedge_api::change::ChangedInfo;
use selvedge_broker_audit::clipped;
use selvedge_domain::command::{Body, RevokeMade};
use selvedge_domain::rows::{Directory, EnrolKey, PortalToken, Token, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, Permission, State as Applied};

use crate::auth::Caller;
use crate::change::Wanted;
use crate::input::{Input, Params};
use crate::read::Seen;
use crate::{Context, Problem};

/// The answer to a change that concerns an administrator, with what they made.
pub(super) fn changed_maker(context: &Context, caller: &Caller, maker: Id, changed: ChangedInfo) -> ChangedMaker {
    ChangedMaker { made: Some(made(context, &context.cluster.state(), caller, maker)), changed }
}

/// Lists the credentials that an administrator made. Only owners see tokens.
#[utoipa::path(get, operation_id = "list_made", path = "/api/v1/made", tag = "access", params(MadeBy),
    responses((status = 200, body = MadeList), (status = 404, body = Problem)))]
pub(super) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
    Params(which): Params<MadeBy>,
) -> Result<Json<MadeList>, Problem> {
    Ok(Json(made(&context, &state, &caller, find(&state, &which.maker)?)))
}

/// Revokes the credentials that an administrator made, except the caller's own token. Anything already enrolled stays.
#[utoipa::path(post, operation_id = "revoke_made", path = "/api/v1/made/revoke", tag = "access", request_body = MadeBy,
    responses((status = 200, body = ChangedMaker), (status = 404, body = Problem)))]
pub(super) async fn revoke(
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

fn made(context: &Context, state: &Applied, caller: &Caller, maker: Id) -> MadeList {
    let made = state.made_by(maker, Some(caller.id), context.cluster.now_ms());
    let view = |id: Id, kind: String, name: String| MadeView { id: id.to_string(), kind, name };
    let tokens = made.tokens.into_iter().filter(|_| state.need(&caller.actor, Permission::Own).is_ok());
    let tokens = tokens.map(|token| view(token.id(), format!("{} token", token.role().name()), token.name));
    let directories = made.directories.into_iter().map(|row| view(row.id(), "SCIM token".to_owned(), row.name));
    let keys = made.keys.into_iter().map(|key| view(key.id(), format!("{} key", key.kind().as_str()), key.name));
    let invited = made.invited.into_iter().filter_map(|account| state.by_id::<User>(account.id()));
    let invited = invited.map(|user| view(user.id(), "invitation".to_owned(), user.user_name));
    let portal_tokens =
        made.portal_tokens.into_iter().map(|token| view(token.id(), "portal token".to_owned(), token.name));
    let rules = made.join_rules.into_iter().map(|rule| view(rule.id(), "join rule".to_owned(), rule.spec.name));
    let credentials = tokens.chain(directories).chain(keys).chain(invited).chain(portal_tokens).chain(rules).collect();
    MadeList { maker: maker.to_string(), credentials }
}

/// Finds a maker. The name on a credential comes first: its maker may be gone, and a namesake be there.
fn find(state: &Applied, maker: &str) -> Result<Id, Problem> {
    let (kind, name) = maker.split_once('/').unwrap_or(("", maker));
    let makers =
        state.rows::<EnrolKey>().map(|key| key.maker).chain(state.rows::<Directory>().map(|row| row.token_maker));
    let makers = makers.chain(state.rows::<PortalToken>().map(|token| token.maker));
    let makers = makers.chain(state.rows::<selvedge_domain::rows::JoinRule>().map(|rule| rule.maker));
    let mut named: Vec<Id> =
        makers.flatten().filter(|known| known.name.eq_ignore_ascii_case(maker)).map(|known| known.id).collect();
    named.sort();
    named.dedup();
    if named.len() > 1 {
        let ids = named.iter().map(Id::to_string).collect::<Vec<_>>().join(", ");
        return Err(Problem::invalid(format!("several makers had this name: use one of the IDs {ids}")));
    }
    let existing = || match kind {
        "user" => state.user_named(name).ok().map(|user| user.id()),
        "token" => state.find::<Token>(IndexKey::name(name)).map(|token| token.id()),
        _ => None,
    };
    let found = named.pop().or_else(existing).or_else(|| name.parse().ok());
    found.ok_or_else(|| {
        Problem::not_found(format!("`{}` not found: write `user/NAME`, `token/NAME` or an ID", clipped(maker)))
    })
}
