//! Limits responses to what a team lead may see. `decide` limits what a lead may change.

use selvedge_api::cluster::ClusterView;
use selvedge_api::config::{ApplyRequest, ObjectChange};
use selvedge_api::sessions::SessionInfo;
use selvedge_broker_audit::RecordFilter;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::names::id_in;
use selvedge_domain::policy::Explanation;
use selvedge_domain::rows::{Delegation, Policy, Segment};
use selvedge_domain::scope::Scope;
use selvedge_domain::segment::{Endpoint, Fate};
use selvedge_domain::spec::{Kind, Object};
use selvedge_domain::{Id, State};

use crate::Context;

/// Refuses an option of a route that is otherwise open to leads.
pub(crate) fn refuse(scope: Option<&Scope>, is_used: bool, what: &str) -> Result<(), Problem> {
    if is_used && scope.is_some() {
        return Err(Problem::forbidden(format!("team leads cannot {what}: ask an administrator")));
    }
    Ok(())
}

/// Refuses and records a lead's change to other kinds of objects, before their validation can describe stored ones.
pub(crate) async fn check_change(
    context: &Context,
    caller: &Caller,
    request: &ApplyRequest,
    is_rollback: bool,
) -> Result<(), Problem> {
    let scope = caller.scope.as_ref();
    let other = request.objects.iter().map(Object::key).find(|key| !matches!(key.kind, Kind::Segment | Kind::Policy));
    let checked = refuse(scope, is_rollback, "roll back the configuration")
        .and_then(|()| refuse(scope, request.with_dependents, "use `with_dependents`"))
        .and_then(|()| refuse(scope, other.is_some(), "change objects other than applications and policies"));
    if checked.is_err() {
        let target = other.map_or_else(String::new, |key| format!("{:?}/{}", key.kind, key.name));
        context.record_direct(caller, "apply", &target, "forbidden").await;
    }
    checked
}

/// Drops the objects of others, which change when they refer to a renamed application.
pub(crate) fn limit_changes(scope: Option<&Scope>, after: &State, changed: &mut Vec<ObjectChange>) {
    if let Some(scope) = scope {
        changed.retain(|it| it.change != "changed" || it.key().is_some_and(|key| scope.manages(after, &key)));
    }
}

/// The filter for a caller's audit records; none if they may read all.
pub(crate) fn record_filter(state: &State, caller: &Caller) -> Option<RecordFilter> {
    caller.scope.as_ref().map(|scope| RecordFilter::new(state, scope, caller.label()))
}

/// Returns true if the caller may list or close a session. One without an application yet belongs to no lead.
pub fn has_session(state: &State, scope: Option<&Scope>, session: &SessionInfo) -> bool {
    scope.is_none_or(|scope| session.segment.as_deref().and_then(id_in).is_some_and(|id| has_segment(state, scope, id)))
}

/// Refuses a lead's question about an endpoint, in the same words whether it is another team's or nobody's.
pub(crate) fn check_endpoint(
    context: &Context,
    state: &State,
    caller: &Caller,
    endpoint: &Endpoint,
) -> Result<(), Problem> {
    let Some(scope) = &caller.scope else { return Ok(()) };
    let considered = context.decider.indexes(state).segments.considered(endpoint);
    let best = considered.iter().find(|it| it.fate == Fate::Matched).or(considered.first());
    if best.is_some_and(|it| has_segment(state, scope, it.segment)) {
        return Ok(());
    }
    Err(Problem::not_found("none of your applications matches this host and port"))
}

/// Leaves out others' applications and policies, except the names of the policies that decided.
pub(crate) fn limit_explanation(state: &State, scope: &Scope, why: &mut Explanation) {
    let is_own = |id: Id| state.by_id::<Policy>(id).is_some_and(|row| scope.has_policy(&row));
    let has_others = why.policies.iter().any(|it| !is_own(it.policy.id))
        || why.segments.iter().any(|it| !has_segment(state, scope, it.id));
    if has_others {
        // The advice may quote any of them.
        why.change = None;
    }
    why.segments.retain(|it| has_segment(state, scope, it.id));
    why.segment = why.segment.take().filter(|name| why.segments.iter().any(|it| it.name == *name));
    let count = why.policies.len();
    why.policies.retain(|it| it.deciding || is_own(it.policy.id));
    why.policies_left_out += count - why.policies.len();
    why.policies.iter_mut().filter(|it| !is_own(it.policy.id)).for_each(|it| it.unmet = None);
}

/// Leaves out brokers' internal addresses, builds and load. Leads need the list to ask each broker for their sessions.
pub(crate) fn limit_cluster(view: &mut ClusterView) {
    view.limits.clear();
    view.state_hash.clear();
    for broker in &mut view.brokers {
        broker.peer.clear();
        broker.build = None;
        broker.sessions = None;
        broker.sessions_cut = None;
        broker.lag_entries = None;
        broker.last_contact_ms = None;
    }
}

/// Tells the reviewer of an application which leads can give access to it.
pub(crate) fn review_notes(state: &State, segment: Id) -> Vec<String> {
    let Some(segment) = state.by_id::<Segment>(segment) else { return Vec::new() };
    let note = |row: Delegation| {
        let spec = row.spec(state);
        let groups = spec.groups.iter().map(|name| format!("the members of {name}"));
        let leads = Vec::from_iter(spec.users.iter().cloned().chain(groups)).join(", ");
        format!("The team leads of delegation {} can give anyone access, including themselves: {leads}.", row.name)
    };
    let rows = state.rows::<Delegation>();
    rows.filter(|row| !row.leads.is_empty() && segment.groups.contains(&row.segment_group)).map(note).collect()
}

fn has_segment(state: &State, scope: &Scope, id: Id) -> bool {
    state.by_id::<Segment>(id).is_some_and(|row| scope.has_segment(&row))
}
