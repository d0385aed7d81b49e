//! Agents and their modes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_broker_audit::clipped;
use selvedge_domain::agent::TRIAL_MS;
use selvedge_domain::command::{Body, ConfirmMode, SetMode, Subject};
use selvedge_domain::rows::{Agent, Enforcement, Inventory, Mode, Overhead, Policy, Site};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State as Applied};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ends;
use super::machines::{Attached, MachineView};
use crate::auth::Caller;
use crate::change::{ChangedInfo, Wanted};
use crate::input::Input;
use crate::read::Seen;
use crate::{Context, Problem};

/// An agent.
#[derive(Serialize, ToSchema)]
pub(super) struct AgentView {
    #[serde(flatten)]
    pub machine: MachineView,
    /// Name of its site.
    site: String,
    /// Its own mode, or else that of its site.
    mode: Mode,
    /// Addresses of its host.
    addresses: Vec<String>,
    /// Paths of programs in use that differ from what their package installed.
    pub modified: Vec<String>,
    /// What it costs its host; null until it has reported that.
    overhead: Option<Overhead>,
}

/// A mode that was set.
#[derive(Serialize, ToSchema)]
pub(super) struct ModeView {
    /// What it was set for: `host/web-1`, `site/dc` or `policy/billing-db`.
    pub subject: String,
    /// The mode in force.
    mode: Mode,
    /// When it rolls back, or did: cluster time in milliseconds; null if it needs no confirmation.
    pub until_ms: Option<u64>,
    /// True if it was not confirmed in time.
    pub rolled_back: bool,
}

/// Agents, and the modes that were set.
#[derive(Serialize, ToSchema)]
pub(super) struct AgentList {
    /// Agents.
    pub agents: Vec<AgentView>,
    /// Modes of hosts, sites and policies.
    pub modes: Vec<ModeView>,
}

/// Lists agents, and the modes of hosts, sites and policies.
#[utoipa::path(get, operation_id = "list_agents", path = "/api/v1/agents", tag = "identity", responses((status = 200, body = AgentList)))]
pub(super) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<AgentList> {
    Json(listed(&context, &state))
}

pub(super) fn listed(context: &Context, state: &Applied) -> AgentList {
    let now_ms = context.cluster.now_ms();
    let attached = Attached::now(context);
    let up = context.routing.as_ref().map(|routing| routing.attached_agents()).unwrap_or_default();
    let agent = |row: Agent| {
        let Inventory { addresses, modified, overhead, .. } = state.by_id(row.id()).unwrap_or_default();
        AgentView {
            site: state.by_id::<Site>(row.site).map(|site| site.name).unwrap_or_default(),
            mode: state.mode_of(&row, now_ms),
            addresses,
            modified,
            overhead,
            machine: attached.view(state, up.contains(&row.id()), row.enrolled_ms, row.into()),
        }
    };
    let mode = |row: Enforcement| {
        let (until_ms, rolled_back) = (Some(row.until_ms).filter(|ms| *ms != 0), row.is_rolled_back(now_ms));
        let view = ModeView { subject: subject(state, row.id())?, mode: row.at(now_ms), until_ms, rolled_back };
        (view.mode != Mode::Inherit || until_ms.is_some()).then_some(view)
    };
    AgentList { agents: state.rows().map(agent).collect(), modes: state.rows().filter_map(mode).collect() }
}

/// A new mode.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewMode {
    /// `host/NAME`, `site/NAME` or `policy/NAME`.
    subject: String,
    /// The mode. That of a policy is `enforce` or `inherit`.
    mode: Mode,
    /// How long a change that begins to enforce lasts without a confirmation, in milliseconds; five minutes if omitted.
    confirm_within_ms: Option<u64>,
}

/// Sets the mode of a host, a site or a policy. A change that begins to enforce rolls back unless it is confirmed.
#[utoipa::path(post, path = "/api/v1/agents/mode", tag = "policy", request_body = NewMode,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(super) async fn set_mode(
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

/// What to confirm.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Confirmation {
    /// `host/NAME`, `site/NAME` or `policy/NAME`.
    subject: String,
}

/// Confirms a new enforcement, so that it does not roll back.
#[utoipa::path(post, operation_id = "confirm_mode", path = "/api/v1/agents/confirm", tag = "policy", request_body = Confirmation,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(super) async fn confirm(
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

fn subject(state: &Applied, id: Id) -> Option<String> {
    let host = state.by_id::<Agent>(id).map(|row| format!("host/{}", row.name));
    host.or_else(|| state.by_id::<Site>(id).map(|row| format!("site/{}", row.name)))
        .or_else(|| state.by_id::<Policy>(id).map(|row| format!("policy/{}", row.name)))
}
