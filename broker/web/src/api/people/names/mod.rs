//! Lists the holders of names, and settles them.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::names::{EarlierHolder, HolderList, HolderView, NameKind, SettleRequest, Settled, Settlement};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::rows::{HolderKind, User};
use selvedge_domain::words::some_of;
use selvedge_domain::{Body, Command, Id, RejectedCode, State as Applied};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::Context;
use crate::api::ROWS_MAX;
use crate::api::policy::{effects, preview};

/// Earlier holders that are listed for each holder.
const EARLIER_MAX: usize = 10;

/// Which holders to list.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct WhichHolders {
    /// Everybody who has or had this name. By default, those who inherit from an earlier holder and are not settled.
    name: Option<String>,
    /// Only this kind.
    #[param(inline)]
    kind: Option<NameKind>,
}

/// Lists the users, groups and workloads whose names have changed hands.
#[utoipa::path(get, operation_id = "list_holders", path = "/api/v1/names", tag = "identity", params(WhichHolders),
    responses((status = 200, body = HolderList)))]
pub(crate) async fn list(Seen(state): Seen, Params(which): Params<WhichHolders>) -> Result<Json<HolderList>, Problem> {
    // May read the whole register.
    let listed = tokio::task::spawn_blocking(move || holders(&state, &which)).await;
    listed.map(Json).map_err(|error| Problem::internal(&error))
}

/// Says that the holders of a name are the same or different, and reports who gains and who loses access.
#[utoipa::path(post, operation_id = "settle_name", path = "/api/v1/names/settle", tag = "identity", request_body = SettleRequest,
    responses((status = 200, body = Settled), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 412, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn settle(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<SettleRequest>,
) -> Result<Response, Problem> {
    let before = context.newest().await?;
    let (state, actor, asked) = (before.clone(), caller.actor.clone(), request.clone());
    let (node, now_ms) = (context.cluster.node(), context.cluster.now_ms());
    let planned = tokio::task::spawn_blocking(move || {
        let plan = plan::Plan::new(&state, &asked)?;
        let command = Command::new(actor, node, None, Body::SettleNames(plan.command.clone()));
        let after = preview::after(&state, now_ms, &command).map(|(after, _)| Arc::new(after));
        Ok::<_, Problem>((plan, after))
    });
    let (plan, after) = planned.await.map_err(|error| Problem::internal(&error))??;
    let digest = plan.digest();
    if request.expect_digest.as_ref().is_some_and(|expected| *expected != digest) {
        let why = "the holders have changed since the preview: look at it again";
        return Err(selvedge_domain::Rejected::new(RejectedCode::VersionMismatch, why).into());
    }
    let mut changed = None;
    if !request.dry_run && plan.total() > 0 {
        let action = match request.settlement {
            Settlement::Same => "name.same",
            Settlement::Different => "name.different",
            Settlement::Released => "name.release",
        };
        let target = request.name.clone().unwrap_or_else(|| format!("{} pairs by externalId", plan.total()));
        changed =
            Some(context.change(&caller, &wanted, action, &target, Body::SettleNames(plan.command.clone())).await?);
    }
    let after = after?;
    let answer = Settled {
        pairs: plan.pairs(&before),
        total: plan.total(),
        notes: plan.notes(&before, &after),
        access: effects::of_preview(&context, &caller, before, after).await?,
        digest,
        changed: changed.as_ref().map(|changed| changed.info(&context)),
    };
    Ok(match changed {
        Some(changed) => changed.answer(StatusCode::OK, answer),
        None => Json(answer).into_response(),
    })
}

/// What a new user inherits from the earlier holders of their name; none if that makes no difference.
pub(crate) fn inheritance(state: &Applied, user: &User) -> Option<String> {
    let restrictions = state.inherited_restrictions(user);
    let name = &user.user_name;
    let Some(reuse) = state.reuse(user.id()) else {
        let cure = if user.disabled { ": see `selvedge user enable`" } else { "" };
        return (!restrictions.is_empty())
            .then(|| format!("the user `{name}` inherits {}{cure}", some_of(&restrictions)));
    };
    let how = state.succession(user.id(), *reuse.earlier.last()?);
    match &restrictions[..] {
        [] if state.named_by(&reuse.earlier.into_iter().collect()).is_empty() => None,
        [] => Some(format!("the user `{name}` {how}, and gets none of their access")),
        _ => {
            Some(format!("the user `{name}` {how}, and inherits {}, but none of their access", some_of(&restrictions)))
        }
    }
}

fn holders(state: &Applied, which: &WhichHolders) -> HolderList {
    let is_wanted = |kind: HolderKind| which.kind.is_none_or(|wanted| kind == wanted.into());
    let (mut ids, provisioned_again) = match &which.name {
        Some(name) => {
            let name = spelling::composed(name);
            let kinds = HolderKind::ALL.into_iter().filter(|kind| is_wanted(*kind));
            (Vec::from_iter(kinds.flat_map(|kind| state.holders_ever(kind, &name))), 0)
        }
        None => {
            let unsettled = state.reuses().filter(|reuse| is_wanted(reuse.kind));
            (unsettled.map(|reuse| reuse.id).collect(), state.provisioned_again(None).len())
        }
    };
    let total = ids.len();
    ids.sort();
    ids.truncate(ROWS_MAX);
    let earlier_of = |id: Id| state.reuse(id).into_iter().flat_map(|reuse| reuse.earlier).rev().take(EARLIER_MAX);
    let objects = state.named_by(&BTreeSet::from_iter(ids.iter().flat_map(|id| earlier_of(*id).chain([*id]))));
    let named_by = |id: Id| objects.get(&id).cloned().unwrap_or_default();
    let view = |id: Id| {
        let holder = state.holder_view(id)?;
        let earlier = |earlier: Id| EarlierHolder {
            id: earlier.to_string(),
            name: state.exact_name(holder.kind, earlier),
            how: state.succession(id, earlier),
            named_by: named_by(earlier),
        };
        Some(HolderView {
            id: id.to_string(),
            kind: holder.kind.noun().to_owned(),
            inherits_from: earlier_of(id).map(earlier).collect(),
            name: holder.exact_name,
            deleted: holder.is_deleted,
            former_names: holder.former_names,
            named_by: named_by(id),
        })
    };
    HolderList { holders: ids.into_iter().filter_map(view).collect(), total, provisioned_again }
}
