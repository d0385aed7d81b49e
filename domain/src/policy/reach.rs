//! Whom an application may be open to, without asking about everybody.

use std::collections::BTreeSet;

use cedar_policy::Effect;

use super::entity::EntityKind;
use super::evaluate::resource_scopes;
use super::loaded::Scope;
use super::subject::Subject;
use super::{Context, PolicyIndex, Principal, Request, Verdict};
use crate::id::Id;
use crate::rows::{Members, User, WebApplication, Workload};
use crate::segment::{Endpoint, SegmentIndex};
use crate::state::{IndexKey, State};

/// Users, workloads and anonymous callers that a policy might permit to reach an endpoint. [`decide`](super::decide) denies everybody else.
pub fn might_reach(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    endpoint: &Endpoint,
) -> BTreeSet<Principal> {
    let mut found = BTreeSet::new();
    let users = || state.rows::<User>().map(|user| Principal::User(user.id()));
    let workloads = || state.rows::<Workload>().map(|workload| Principal::Workload(workload.id()));
    for scope in permitted(segments, policies, endpoint) {
        match scope {
            Scope::Any => found.extend(users().chain(workloads())),
            Scope::Kind(EntityKind::User) => found.extend(users()),
            Scope::Kind(EntityKind::Workload) => found.extend(workloads()),
            Scope::Kind(EntityKind::Anonymous) => {
                let is_open = |row: &WebApplication| {
                    !row.spec.open_paths.is_empty() && row.endpoint(state).as_ref() == Ok(endpoint)
                };
                found.extend(state.rows().filter(is_open).map(|row| Principal::Anonymous(row.id())));
            }
            Scope::Entity(id, EntityKind::Group) => found.extend(members(state, *id).map(Principal::User)),
            Scope::Entity(id, EntityKind::User) => drop(found.insert(Principal::User(*id))),
            Scope::Entity(id, EntityKind::Workload) => drop(found.insert(Principal::Workload(*id))),
            Scope::Kind(_) | Scope::Entity(..) => {}
        }
    }
    found
}

/// Those of some workloads that a policy might permit to reach an endpoint.
pub fn workloads_that_might_reach(
    workloads: impl Iterator<Item = Id>,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    endpoint: &Endpoint,
) -> Vec<Id> {
    let scopes = permitted(segments, policies, endpoint);
    let all = scopes.contains(&Scope::Any) || scopes.contains(&Scope::Kind(EntityKind::Workload));
    workloads.filter(|id| all || scopes.contains(&Scope::Entity(*id, EntityKind::Workload))).collect()
}

/// Returns true if a policy might let some user reach an endpoint on the internet.
pub fn has_user_egress(segments: &SegmentIndex, policies: &PolicyIndex, endpoint: &Endpoint) -> bool {
    let about = policies.about(&resource_scopes(&segments.matched(endpoint)));
    about.iter().any(|it| it.body().is_ok_and(|body| body.effect == Effect::Permit && body.names_user_egress))
}

/// The segments and segment groups outside which no policy permits a principal anything; `None` if one might anywhere.
pub fn might_be_reached(state: &State, policies: &PolicyIndex, principal: Principal) -> Option<BTreeSet<Id>> {
    let scopes = Subject::find(state, principal).map(|(subject, _)| subject.scopes()).unwrap_or_default();
    policies.applications_permitted_to(&scopes)
}

/// Tells, without evaluating anything, whether only permits without conditions bear on a user and an endpoint, so that
/// [`decide`](super::decide) would allow it. False says nothing. This is for lists of names; no session is admitted by it.
pub fn surely_reached(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    principal: Principal,
    context: Context,
) -> impl Fn(&Endpoint) -> bool {
    let user = Subject::standing(state, principal, &context).ok().filter(|subject| subject.kind == EntityKind::User);
    move |endpoint| {
        let Some(user) = &user else { return false };
        let request = Request { principal, endpoint: endpoint.clone(), context: context.clone() };
        let verdict = Verdict::denial(segments, policies, &request);
        let candidates = user.candidates(policies, &verdict);
        verdict.matched.first().is_some_and(|segment| !segment.internet && !segment.disabled)
            && verdict.matched.iter().all(|segment| user.can_use(segment))
            && user.until_ms.is_none()
            && candidates.iter().all(|loaded| loaded.row.expires_ms == 0)
            && candidates.iter().any(|loaded| !loaded.is_simulated())
            && candidates.iter().all(|loaded| loaded.body().is_ok_and(|body| body.is_unconditional))
    }
}

/// Whom the permits about an endpoint name.
fn permitted<'a>(segments: &SegmentIndex, policies: &'a PolicyIndex, endpoint: &Endpoint) -> BTreeSet<&'a Scope> {
    let permits = policies.about(&resource_scopes(&segments.matched(endpoint))).into_iter();
    let permits = permits.filter(|loaded| loaded.body().is_ok_and(|body| body.effect == Effect::Permit));
    permits.flat_map(|loaded| loaded.principals()).collect()
}

pub(crate) fn members(state: &State, group: Id) -> impl Iterator<Item = Id> {
    let number = state.group_without_users(group).map(|group| group.number.to_be_bytes());
    let chunks = number.into_iter().flat_map(|number| state.rows_under::<Members>(&number).collect::<Vec<_>>());
    let numbers = chunks.flat_map(|chunk| chunk.users);
    numbers.filter_map(|number| state.find::<User>(IndexKey::Number(number))).map(|user| user.id())
}
