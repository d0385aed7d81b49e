//! What talks to what, as agents have reported it.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use selvedge_api::flows::FlowMap;
use selvedge_api::usage::Since;
use selvedge_broker_audit::RecordedFlows;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_domain::State as Applied;
use selvedge_domain::agent::{Flow, complete, map};
use selvedge_domain::state::Table;

use crate::Context;
use crate::api::policy::usage::ANSWER_TIMEOUT;
use crate::ask::{Api, Ask, Refused};

/// Returns the flows that agents have reported to the responding broker.
#[utoipa::path(post, operation_id = "recorded_flows", path = "/api/v1/flows/recorded", tag = "policy", request_body = Since,
    responses((status = 200, body = RecordedFlows)))]
pub(crate) async fn recorded(
    State(context): State<Arc<Context>>,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<RecordedFlows>, Problem> {
    let task = tokio::task::spawn_blocking(move || RecordedFlows::read(context.audit.journal(), since_ms));
    task.await.map_err(|error| Problem::internal(&error))?.map(Json).map_err(|error| Problem::internal(&error))
}

/// Lists which programs have connected to which, on all hosts with an agent.
#[utoipa::path(post, operation_id = "list_flows", path = "/api/v1/flows", tag = "policy", request_body = Since,
    responses((status = 200, body = FlowMap)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<FlowMap>, Problem> {
    let (edges, since_ms, missing) = examined(&Ask::for_caller(&caller, &context, api), since_ms, map).await?;
    Ok(Json(FlowMap { since_ms, missing, flows: edges.into_iter().map(Into::into).collect() }))
}

/// Examines the flows of all brokers. Also returns since when they are complete, and the brokers that did not answer.
pub async fn examined<T: Default + Send + 'static>(
    ask: &Ask,
    mut since_ms: u64,
    examine: fn(&Applied, &[Flow]) -> T,
) -> Result<(T, u64, Vec<String>), Refused> {
    let state = ask.context.cluster.state();
    if state.count(Table::Agent) == 0 {
        return Ok((T::default(), since_ms, Vec::new()));
    }
    let question = Since { since_ms };
    let answers = ask.send::<RecordedFlows>("POST", "/api/v1/flows/recorded", &question, ANSWER_TIMEOUT).await?;
    let task = tokio::task::spawn_blocking(move || {
        let mut flows = Vec::new();
        for (_, recorded) in answers.given {
            since_ms = since_ms.max(recorded.since_ms);
            flows.extend(recorded.flows());
        }
        complete(&state, &mut flows);
        (examine(&state, &flows), since_ms, answers.missing)
    });
    task.await
        .map_err(|error| Refused { status: StatusCode::INTERNAL_SERVER_ERROR, why: Problem::internal(&error).detail })
}
