//! Takes votes from brokers, and configures the autopilot.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::change::ChangedInfo;
use selvedge_api::cluster::AutopilotSettings;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_jobs::health::placement;
use selvedge_domain::command::{Body, SetAutopilot};
use selvedge_domain::placement::Tolerance;
use selvedge_domain::rows::BrokerRole;

use super::brokers::{membership_record, with_roles};
use crate::Context;
use crate::api::node_of;

/// Makes a voter a learner, and takes the role `voter` from it. If it is the leader, it hands over leadership first.
#[utoipa::path(post, path = "/api/v1/cluster/brokers/{node}/demote", tag = "cluster",
    params(("node" = String, Path, description = "node ID")),
    responses((status = 204), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn demote(
    State(context): State<Arc<Context>>,
    Path(node): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let number = node_of(&node)?;
    let state = context.newest().await?;
    let row = state.broker(number).filter(|row| !row.removed);
    let row = row.ok_or_else(|| Problem::not_found(format!("broker `{number}` not found")))?;
    let mut others = placement::members(&state, &context.cluster.status());
    others.retain(|member| member.node != number);
    let rest = Tolerance::of(&others);
    if !rest.has_quorum() {
        return Err(Problem::conflict(match rest.voters {
            0 => "cannot demote the last voter".to_owned(),
            _ => format!(
                "the cluster would lose its quorum: {} of the {} other voters respond",
                rest.responding, rest.voters
            ),
        }));
    }
    let result = context.cluster.demote(&caller.asker(), number).await.map_err(Problem::from);
    membership_record(&context, &caller, "broker.demote", &node, &result).await;
    result?;
    // Only now: a leader needs the role.
    if row.has(BrokerRole::Voter) {
        let roles = row.roles.iter().copied().filter(|role| *role != BrokerRole::Voter as i32).collect();
        let target = format!("broker/{node}");
        context.change(&caller, &wanted, "broker.withdraw_role", &target, with_roles(row, roles)).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Turns the autopilot on or off, or changes its settings.
#[utoipa::path(put, path = "/api/v1/cluster/autopilot", tag = "cluster", request_body = AutopilotSettings,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn autopilot(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(AutopilotSettings { voters, leader_region }): Input<AutopilotSettings>,
) -> Result<Response, Problem> {
    let body = Body::SetAutopilot(SetAutopilot { voters, leader_region: leader_region.unwrap_or_default() });
    let changed = context.change(&caller, &wanted, "cluster.autopilot", "cluster", body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}
