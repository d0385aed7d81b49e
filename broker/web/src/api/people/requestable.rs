//! What a user can request access to.
//!
//! **Invariant:** it names only hosts for which the user's request would be accepted, so it reveals no others.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::requests::{Requestable, RequestableList};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::read::Seen;
use selvedge_broker_core::background;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Principal, might_be_reached};
use selvedge_domain::rows::{Segment, Transport};
use selvedge_domain::segment::{Endpoint, parse_network};
use selvedge_domain::{Id, State as Applied};

use super::requests::{lacks_approval, user_of};
use crate::Context;
use crate::api::ROWS_MAX;
use crate::api::policy::reach::samples;
use crate::api::policy::situation::on_each_device;

/// Lists the hosts that the caller could reach with an approval. It is empty for a token.
#[utoipa::path(get, operation_id = "list_requestable", path = "/api/v1/requests/available", tag = "policy",
    responses((status = 200, body = RequestableList)))]
pub(crate) async fn list(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
) -> Result<Json<RequestableList>, Problem> {
    let mut applications = Vec::new();
    if let Some(user) = user_of(&caller)
        && context.decider.indexes(&state).policies.asks_for_approvals()
    {
        let found = background::scan(move || of_user(&context, &state, user)).await;
        applications = found.map_err(|error| Problem::internal(&error))??;
    }
    Ok(Json(RequestableList { applications }))
}

fn of_user(context: &Context, state: &Applied, user: Id) -> Result<Vec<Requestable>, Problem> {
    let each = on_each_device(context, state, Principal::User(user))?;
    let permitted = might_be_reached(state, &context.decider.indexes(state).policies, Principal::User(user));
    let is_candidate = |segment: &Segment| {
        permitted.as_ref().is_none_or(|ids| segment.groups.iter().chain(&segment.id).any(|id| ids.contains(id)))
    };
    let mut found = Vec::new();
    for segment in state.rows::<Segment>().filter(is_candidate) {
        let tcp = segment.ports.iter().filter(|range| range.transport() == Transport::Tcp);
        let ports = Vec::from_iter(tcp.filter_map(|range| u16::try_from(range.first).ok()));
        for (written, host) in samples(&segment) {
            let is_lacking = |port: &&u16| {
                let endpoint = Endpoint { host: host.clone(), port: **port, transport: Transport::Tcp };
                lacks_approval(context, state, user, &each, &endpoint) == segment.id
            };
            // An approval covers all ports of the host.
            let Some(port) = ports.iter().find(is_lacking) else { continue };
            let is_range = match host {
                Host::Name(_) => written.contains('*'),
                Host::Address(_) => parse_network(&written).is_some_and(|it| it.prefix_len() < it.max_prefix_len()),
            };
            let host = if is_range { written } else { host.to_string() };
            found.push(Requestable { segment: segment.name.clone(), target: format!("{host}:{port}"), is_range });
        }
        if found.len() >= ROWS_MAX {
            break;
        }
    }
    found.truncate(ROWS_MAX);
    found.sort_by_cached_key(|it| it.segment.to_lowercase());
    Ok(found)
}
