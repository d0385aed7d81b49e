//! Live sessions on the answering broker, and how an administrator closes them.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use selvedge_api::sessions::{Cut, SessionInfo, SessionList, SessionView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::names::{id_in, name_of};
use selvedge_domain::command::CutSessions;
use selvedge_domain::{Asker, Body, State as Applied};

use crate::Context;
use crate::api::people::leads::has_session;
use crate::api::policy::explain::user_id;

/// Cutting sessions does not depend on a quorum, so its answer waits no longer than this for one.
const REMEMBER_TIMEOUT: Duration = Duration::from_secs(3);

fn view(state: &Applied, session: SessionInfo) -> SessionView {
    let name = |text: &str| {
        let name = name_of(state, id_in(text)?)?;
        Some(if text.starts_with("anonymous/") { format!("anonymous ({name})") } else { name })
    };
    SessionView {
        principal_name: name(&session.principal),
        presenter_name: name(&session.presenter),
        segment_name: session.segment.as_deref().and_then(name),
        connector_name: session.connector.as_deref().and_then(name),
        session,
    }
}

/// Lists the sessions that this broker is relaying.
#[utoipa::path(get, path = "/api/v1/sessions", tag = "sessions", responses((status = 200, body = SessionList)))]
pub(crate) async fn sessions(State(context): State<Arc<Context>>, caller: Caller) -> Json<SessionList> {
    let state = context.cluster.state();
    let mut sessions = context.edge.as_ref().map(|edge| edge.sessions()).unwrap_or_default();
    sessions.retain(|session| has_session(&state, caller.scope.as_ref(), session));
    Json(list(&context, sessions))
}

fn list(context: &Context, sessions: Vec<SessionInfo>) -> SessionList {
    let state = context.cluster.state();
    SessionList { sessions: sessions.into_iter().map(|session| view(&state, session)).collect() }
}

/// Closes sessions on the responding broker, and returns them; the list is empty if there are none.
///
/// This does not prevent new sessions: for that, revoke the device, disable the user or change the policies.
#[utoipa::path(post, path = "/api/v1/sessions/cut", tag = "sessions", request_body = Cut,
    responses((status = 200, body = SessionList), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn cut_sessions(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(cut): Input<Cut>,
) -> Result<Json<SessionList>, Problem> {
    let target = match cut {
        Cut { session: Some(session), user: None } => format!("session/{session}"),
        Cut { session: None, user: Some(user) } => format!("user/{}", user_id(&context.cluster.state(), &user)?),
        _ => return Err(Problem::invalid("specify either `session` or `user`")),
    };
    let state = context.cluster.state();
    let is_meant = |session: &SessionInfo| {
        (session.principal == target || format!("session/{}", session.session) == target)
            && has_session(&state, caller.scope.as_ref(), session)
    };
    let sessions = context.edge.as_ref().map(|edge| edge.cut(is_meant)).unwrap_or_default();
    if !sessions.is_empty() {
        context.record_direct(&caller, "session.cut", &target, "done").await;
        remember(&context, &sessions).await;
    }
    Ok(Json(list(&context, sessions)))
}

/// Has every broker refuse to resume these sessions, in case this one stops before their connectors have heard of the cut.
async fn remember(context: &Context, sessions: &[SessionInfo]) {
    let sessions = sessions.iter().filter_map(|session| hex::decode(&session.session).ok()).collect();
    let proposal = context.cluster.propose(Asker::BROKER, Body::CutSessions(CutSessions { sessions }), None);
    if !matches!(tokio::time::timeout(REMEMBER_TIMEOUT, proposal).await, Ok(Ok(_))) {
        tracing::info!(
            "the session termination is not replicated; this broker retries until the connector confirms it"
        );
    }
}
