//! What talks to what, as agents have reported it.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use selvedge_broker_audit::RecordedFlows;
use selvedge_domain::State as Applied;
use selvedge_domain::agent::{Edge, Flow, complete, map};
use selvedge_domain::state::Table;
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use super::usage::{ANSWER_TIMEOUT, Since};
use crate::ask::{Api, Ask, Refused};
use crate::auth::Caller;
use crate::input::Input;
use crate::{Context, Problem};

/// Returns the flows that agents have reported to the answering broker.
#[utoipa::path(post, operation_id = "recorded_flows", path = "/api/v1/flows/recorded", tag = "policy", request_body = Since,
    responses((status = 200, body = RecordedFlows)))]
pub(super) async fn recorded(
    State(context): State<Arc<Context>>,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<RecordedFlows>, Problem> {
    let task = tokio::task::spawn_blocking(move || RecordedFlows::read(context.audit.journal(), since_ms));
    task.await.map_err(|error| Problem::internal(&error))?.map(Json).map_err(|error| Problem::internal(&error))
}

/// What talks to what.
#[derive(Serialize, ToSchema)]
pub struct FlowMap {
    /// Everything since this time is included: cluster time in milliseconds.
    pub since_ms: u64,
    /// Brokers that did not answer; what only they have recorded is missing.
    pub missing: Vec<String>,
    /// Connections by program, the most used first.
    pub flows: Vec<Edge>,
}

/// Lists which programs have connected to which, on all hosts with an agent.
#[utoipa::path(post, operation_id = "list_flows", path = "/api/v1/flows", tag = "policy", request_body = Since,
    responses((status = 200, body = FlowMap)))]
pub(super) async fn list(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(Since { since_ms }): Input<Since>,
) -> Result<Json<FlowMap>, Problem> {
    Ok(Json(mapped(&caller.ask(&context, api), since_ms).await?))
}

/// The map of what all brokers have recorded.
pub async fn mapped(ask: &Ask, since_ms: u64) -> Result<FlowMap, Refused> {
    let (flows, since_ms, missing) = examined(ask, since_ms, map).await?;
    Ok(FlowMap { since_ms, missing, flows })
}

/// Examines the flows of all brokers. Also returns since when they are complete, and the brokers that did not answer.
pub(super) async fn examined<T: Default + Send + 'static>(
    ask: &Ask,
    mut since_ms: u64,
    examine: fn(&Applied, &[Flow]) -> T,
) -> Result<(T, u64, Vec<String>), Refused> {
    let state = ask.context.cluster.state();
    if state.count(Table::Agent) == 0 {
        return Ok((T::default(), since_ms, Vec::new()));
    }
    let question = json!({ "since_ms": since_ms });
    let answers = ask.send("POST", "/api/v1/flows/recorded", Some(&question), ANSWER_TIMEOUT).await?;
    let task = tokio::task::spawn_blocking(move || {
        let (mut flows, mut missing) = (Vec::new(), answers.missing);
        for (broker, answer) in answers.given {
            match serde_json::from_value::<RecordedFlows>(answer) {
                Ok(recorded) => {
                    since_ms = since_ms.max(recorded.since_ms);
                    flows.extend(recorded.flows());
                }
                Err(_) => missing.push(broker),
            }
        }
        complete(&state, &mut flows);
        (examine(&state, &flows), since_ms, missing)
    });
    task.await.map_err(|error| Refused { status: StatusCode::INTERNAL_SERVER_ERROR, why: error.to_string() })
}
