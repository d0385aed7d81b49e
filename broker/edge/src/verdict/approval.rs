//! Access that only lacks an approval: who is told, and how it is requested.

use selvedge_broker_audit::{AccessRequested, Record};
use selvedge_domain::command::RequestAccess;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{AccessRequest, Answer, Segment};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::state::Shared;
use selvedge_domain::{Body, Id, State};
use selvedge_proto::control::Why;

use super::judge::Refusal;
use crate::Edge;
use crate::caller::standing::Caller;

/// What a user is told about access that needs an approval.
pub(crate) fn remedy(state: &State, caller: &Caller, segment: Id, host: &str) -> String {
    let Principal::User(user) = caller.principal else { return "only users can request an approval".to_owned() };
    let mut own: Vec<AccessRequest> = state.sharing(&Shared::Owner(user));
    own.retain(|row| row.is_for(state, segment, host));
    let answer = match own.last() {
        Some(row) if row.answer() == Answer::Open => return "your request is waiting for approval".to_owned(),
        Some(row) if matches!(row.answer(), Answer::Refused | Answer::Ended) => {
            let comment = if row.comment.is_empty() { String::new() } else { format!(" ({})", row.comment) };
            let what = if row.answer() == Answer::Ended { "revoked your access" } else { "denied your request" };
            Some(selvedge_domain::printable::line(&format!("{} {what}{comment}", row.answered_by)))
        }
        _ => None,
    };
    // A portal shows a form instead.
    let how = caller.visiting.is_none().then(|| HOW.to_owned());
    answer.into_iter().chain(how).collect::<Vec<_>>().join("; ")
}

const HOW: &str = "request it with `selvedge client why HOST:PORT --request REASON`, or in a browser";

/// Requests an approval, and tells the user what happened.
pub(crate) async fn request(edge: &Edge, caller: &Caller, endpoint: &Endpoint, ask: &Why) -> Option<String> {
    let state = edge.ground.state();
    let segment = match edge.decide(&state, caller, endpoint) {
        Err(Refusal::Unapproved(unapproved)) => unapproved.segment,
        Ok(_) => match edge.approves_accounts(&state, caller, endpoint) {
            Some(segment) => segment,
            None => return Some("you already have access: no request was created".to_owned()),
        },
        Err(_) => return None,
    };
    let Principal::User(user) = caller.principal else { return None };
    let target = format!("{}:{}", endpoint.host, endpoint.port);
    let body = RequestAccess { user, segment, target, reason: ask.reason.clone(), life_ms: ask.life_ms };
    if let Err(error) = edge.ground.propose(Body::RequestAccess(body)).await {
        return Some(format!("your request was not accepted: {error}"));
    }
    let record =
        AccessRequested::latest(&edge.ground.state(), user, segment, &endpoint.host.to_string(), &edge.public_url);
    let Some(record) = record else {
        return Some("requested, but nobody could be notified: tell the owner of the application".to_owned());
    };
    edge.audit.note(&Record::AccessRequested(Box::new(record)));
    let name = state.by_id::<Segment>(segment).map(|segment| segment.name).unwrap_or_default();
    Some(format!("requested: you may use it as soon as an owner of `{name}` has approved it"))
}
