//! Explains a verdict about two programs.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::explain::TalkExplained;
use selvedge_broker_context::Problem;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::read::Seen;
use selvedge_domain::agent::{Protocol, review};
use selvedge_domain::rows::Software;
use selvedge_domain::state::IndexKey;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::Context;
use crate::api::audit::past;

/// A connection between two programs.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct TalkQuestion {
    /// Name of the software that connects.
    software: String,
    /// Name of the software that listens.
    to: String,
    /// Its port.
    port: u16,
    /// `tcp` (default) or `udp`.
    transport: Option<Protocol>,
    /// As of this time: RFC 3339, or a day for its end in UTC. By default now.
    at: Option<String>,
}

/// Explains whether one software identity may connect to another, and on how many hosts that is enforced.
#[utoipa::path(get, operation_id = "explain_talk", path = "/api/v1/explain/talk", tag = "policy", params(TalkQuestion),
    responses((status = 200, body = TalkExplained), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn explain(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: selvedge_broker_context::auth::Caller,
    Params(asked): Params<TalkQuestion>,
) -> Result<Json<TalkExplained>, Problem> {
    let state = past::state(&context, caller.scope.as_ref(), state, asked.at.as_deref()).await?;
    let now_ms = past::now_ms(&context, &state);
    let id = |name: &str| {
        let found = state.find::<Software>(IndexKey::name(name)).map(|row| row.id());
        found.ok_or_else(|| Problem::not_found(format!("software `{name}` not found")))
    };
    let (ends, transport) = ([id(&asked.software)?, id(&asked.to)?], asked.transport.unwrap_or(Protocol::Tcp));
    let explain = move || review::explain(&state, ends, transport.into(), asked.port, now_ms);
    let review::Explained { talk, software: [from, to], hosts: (hosts_enforcing, hosts) } =
        tokio::task::spawn_blocking(explain).await.map_err(|error| Problem::internal(&error))?;
    let policies = talk.deciding.iter().map(|policy| policy.name.clone()).collect();
    let (allowed, why, simulated) = (talk.allowed, talk.why(), talk.simulated);
    Ok(Json(TalkExplained { allowed, why, policies, simulated, from, to, hosts_enforcing, hosts }))
}
