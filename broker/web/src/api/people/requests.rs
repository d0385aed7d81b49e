//! Requests for access that somebody has to approve.
//!
//! Any user may make them, see their own, and answer those for applications that they own or lead.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::requests::{AnswerRequest, NewRequest, RequestList, RequestView, Requested};
use selvedge_broker_audit::{AccessRequested, Record};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::{AnswerAccess, RequestAccess};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Context as Circumstances, Principal, holds_until_ms};
use selvedge_domain::rows::{AccessRequest, Segment, Transport, User};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{ActorKind, Asker, Body, Id, Permission, State as Applied};

use crate::Context;
use crate::api::policy::situation::{on_each_device, outlook};
use crate::api::{ROWS_MAX, id_of};

/// Lists the caller's own access requests and those that the caller may approve; administrators see all.
#[utoipa::path(get, operation_id = "list_requests", path = "/api/v1/requests", tag = "policy",
    responses((status = 200, body = RequestList)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
) -> Result<Json<RequestList>, Problem> {
    let task = tokio::task::spawn_blocking(move || visible(&context, &state, &caller));
    Ok(Json(RequestList { requests: task.await.map_err(|error| Problem::internal(&error))? }))
}

fn visible(context: &Context, state: &Applied, caller: &Caller) -> Vec<RequestView> {
    let now_ms = context.cluster.now_ms();
    let may = |permission| {
        context.admits_administrators_from(caller.source.ip()) && state.need(&caller.actor, permission).is_ok()
    };
    let (sees_all, manages) = (may(Permission::Read), may(Permission::Manage));
    let reader = user_of(caller).and_then(|id| state.by_id::<User>(id));
    let lead = reader.as_ref().filter(|_| may(Permission::Lead));
    let scope = lead.and_then(|lead| state.scope_of_user(lead));
    let answered_as_lead = lead.map(|lead| state.answered_as_lead(lead));
    let view = |row: AccessRequest| {
        let segment = state.by_id::<Segment>(row.segment?)?;
        let own = reader.as_ref().is_some_and(|reader| row.user == Some(reader.id()));
        let owns = reader.as_ref().is_some_and(|reader| state.owns(reader, &segment));
        let leads = scope.as_ref().is_some_and(|scope| scope.has_segment(&segment));
        let may_answer = manages || owns || answered_as_lead.as_ref().is_some_and(|is_answered| is_answered(&segment));
        (sees_all || own || owns || leads).then(|| RequestView {
            id: row.id().to_string(),
            user: row.user.and_then(|id| state.by_id::<User>(id)).map(|user| user.user_name).unwrap_or_default(),
            segment: segment.name,
            asked_ms: row.asked_ms,
            life_ms: row.life_ms,
            answer: row.answer().name().to_owned(),
            answered_ms: row.answered_ms,
            until_ms: row.until_ms,
            in_force: row.is_in_force(now_ms),
            can_revoke: row.is_in_force(now_ms) && may_answer && !own,
            own,
            can_answer: may_answer && !own,
            target: row.target,
            reason: row.reason,
            answered_by: row.answered_by,
            comment: row.comment,
        })
    };
    let mut requests: Vec<RequestView> = state.rows::<AccessRequest>().filter_map(view).collect();
    requests.sort_by_key(|request| std::cmp::Reverse(request.asked_ms));
    requests.truncate(ROWS_MAX);
    for request in requests.iter_mut().filter(|request| request.in_force) {
        let row = request.id.parse().ok().and_then(|id| state.by_id::<AccessRequest>(id));
        if let Some(until_ms) = row.and_then(|row| accepted_until_ms(context, state, &row)) {
            request.until_ms = until_ms;
            request.in_force = now_ms < until_ms;
        }
    }
    requests
}

/// When policies stop accepting an approval, if their `approved_within` ends it early.
fn accepted_until_ms(context: &Context, state: &Applied, request: &AccessRequest) -> Option<u64> {
    let (principal, segment, endpoint) =
        (Principal::User(request.user?), request.segment?, endpoint_of(&request.target)?);
    let each = on_each_device(context, state, principal).ok()?;
    let access = |age_ms: Option<u64>| {
        let at_best = |known: &Circumstances| {
            let mut known = known.with_approval(segment);
            match age_ms {
                Some(age_ms) => known.approvals[0].at_ms = known.now_ms.saturating_sub(age_ms),
                None => known.approvals.clear(),
            }
            outlook(context, state, principal, &endpoint, &known).allowed_in
        };
        let allowed = Vec::from_iter(each.iter().filter_map(at_best));
        (allowed.len(), crate::api::policy::reach::granted(context, state, principal, &endpoint, &allowed))
    };
    let without = access(None);
    let counts_at = |age_ms| access(Some(age_ms)) != without;
    let life_ms = request.until_ms.saturating_sub(request.answered_ms);
    counts_at(0).then(|| request.answered_ms + holds_until_ms(0, life_ms, counts_at))
}

fn endpoint_of(target: &str) -> Option<Endpoint> {
    let (host, port) = target.trim().rsplit_once(':')?;
    Some(Endpoint { host: Host::parse(host).ok()?, port: port.parse().ok()?, transport: Transport::Tcp })
}

/// The user behind a login.
pub(super) fn user_of(caller: &Caller) -> Option<Id> {
    (caller.actor.kind == ActorKind::Login).then_some(caller.id)
}

/// Requests access to an application that requires approval.
#[utoipa::path(post, operation_id = "request_access", path = "/api/v1/requests", tag = "policy",
    request_body = NewRequest, responses((status = 200, body = Requested), (status = 404, body = Problem)))]
pub(crate) async fn create(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(NewRequest { target, reason, life_ms }): Input<NewRequest>,
) -> Result<Json<Requested>, Problem> {
    let user = user_of(&caller).ok_or_else(|| Problem::invalid("only users can request access, not tokens"))?;
    let endpoint = endpoint_of(&target).ok_or_else(|| Problem::invalid("`target` must be `HOST:PORT`"))?;
    let state = context.newest().await?;
    let each = on_each_device(&context, &state, Principal::User(user))?;
    let segment = lacks_approval(&context, &state, user, &each, &endpoint);
    // The same for denied and unknown applications.
    let segment =
        segment.ok_or_else(|| Problem::not_found("application not found, or you cannot request access to it"))?;
    let target = format!("{}:{}", endpoint.host, endpoint.port);
    let body = Body::RequestAccess(RequestAccess { user, segment, target, reason, life_ms });
    context.propose_checked(Asker::BROKER, body, None).await?;
    let state = context.newest().await?;
    let record = AccessRequested::latest(&state, user, segment, &endpoint.host.to_string(), &context.public_url);
    let record = record.ok_or_else(|| Problem::conflict("the application was removed in the meantime"))?;
    let request = record.request.clone();
    context.audit.note(&Record::AccessRequested(Box::new(record)));
    Ok(Json(Requested { request }))
}

/// The segment whose owners have to approve a user's access; none if access lacks something else, or nothing.
pub(super) fn lacks_approval(
    context: &Context,
    state: &Applied,
    user: Id,
    each: &[Circumstances],
    endpoint: &Endpoint,
) -> Option<Id> {
    let matched = context.decider.indexes(state).segments.matched(endpoint).into_iter().next()?;
    let allows =
        |one: &Circumstances| outlook(context, state, Principal::User(user), endpoint, one).allowed_in.is_some();
    let approved = Vec::from_iter(each.iter().map(|one| one.with_approval(matched.segment)));
    let accounts = |each| crate::api::policy::reach::granted(context, state, Principal::User(user), endpoint, each);
    let adds_access = each.iter().zip(&approved).any(|(one, approved)| !allows(one) && allows(approved));
    (adds_access || !accounts(&approved).is_subset(&accounts(each))).then_some(matched.segment)
}

/// Approves or denies an access request, or revokes an approval.
#[utoipa::path(post, operation_id = "answer_request", path = "/api/v1/requests/answer", tag = "policy",
    request_body = AnswerRequest, responses((status = 200, body = ChangedInfo), (status = 403, body = Problem),
        (status = 404, body = Problem)))]
pub(crate) async fn answer(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(AnswerRequest { request, approved, life_ms, comment }): Input<AnswerRequest>,
) -> Result<Response, Problem> {
    let id = id_of(&request)?;
    if !context.admits_administrators_from(caller.source.ip()) && !is_owner(&*context.newest().await?, &caller, id) {
        context.record_direct(&caller, "access.answer", &format!("request/{id}"), "forbidden").await;
        return Err(Problem::forbidden(
            "only the application's owners can approve or deny requests from your address: it is not in \
             `web.admin_from`",
        ));
    }
    let action = if approved { "access.approve" } else { "access.refuse" };
    let body = Body::AnswerAccess(AnswerAccess { request: id, approved, life_ms, comment });
    let changed = context.change(&caller, &wanted, action, &format!("request/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Returns true if the caller owns the application of a request.
fn is_owner(state: &Applied, caller: &Caller, request: Id) -> bool {
    let segment = state.by_id::<AccessRequest>(request).and_then(|row| state.by_id::<Segment>(row.segment?));
    let user = user_of(caller).and_then(|id| state.by_id::<User>(id));
    user.zip(segment).is_some_and(|(user, segment)| state.owns(&user, &segment))
}
