//! Agents and their modes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::agents::{AgentList, Confirmation, NewMode};
use selvedge_api::change::ChangedInfo;
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_broker_jobs::health::agents::listed;
use selvedge_domain::agent::TRIAL_MS;
use selvedge_domain::command::{Body, ConfirmMode, SetMode, Subject};
use selvedge_domain::rows::{Policy, Site};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State as Applied};

use super::ends;
use crate::Context;

/// Lists agents, and the modes of hosts, sites and policies.
#[utoipa::path(get, operation_id = "list_agents", path = "/api/v1/agents", tag = "identity", responses((status = 200, body = AgentList)))]
pub(crate) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<AgentList> {
    Json(listed(&context.jobs, &state))
}

/// Sets the microsegmentation mode of a host, a site or a policy. New enforcement rolls back unless it is confirmed.
#[utoipa::path(post, path = "/api/v1/agents/mode", tag = "policy", request_body = NewMode,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn set_mode(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewMode>,
) -> Result<Response, Problem> {
    let target = target(&*context.newest().await?, &new.subject)?;
    let set = SetMode { target, mode: new.mode as i32, trial_ms: new.confirm_within_ms.unwrap_or(TRIAL_MS) };
    let changed = context.change(&caller, &wanted, "mode.put", &clipped(&new.subject), Body::SetMode(set)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Confirms a new enforcement, so that it does not roll back.
#[utoipa::path(post, operation_id = "confirm_mode", path = "/api/v1/agents/confirm", tag = "policy", request_body = Confirmation,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn confirm(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(Confirmation { subject }): Input<Confirmation>,
) -> Result<Response, Problem> {
    let body = Body::ConfirmMode(ConfirmMode { target: target(&*context.newest().await?, &subject)? });
    let changed = context.change(&caller, &wanted, "mode.confirm", &clipped(&subject), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

fn target(state: &Applied, subject: &str) -> Result<Id, Problem> {
    let found = match subject.split_once('/') {
        Some(("host", name)) => match ends::subject(state, &format!("agent/{name}"))? {
            Subject::Agent(id) => Some(id),
            _ => None,
        },
        Some(("site", name)) => state.find::<Site>(IndexKey::name(name)).map(|row| row.id()),
        Some(("policy", name)) => state.find::<Policy>(IndexKey::name(name)).map(|row| row.id()),
        _ => return Err(Problem::invalid("specify `host/NAME`, `site/NAME` or `policy/NAME`")),
    };
    found.ok_or_else(|| Problem::not_found(format!("`{}` not found", clipped(subject))))
}
