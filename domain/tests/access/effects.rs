//! The comparison of two states reports every changed verdict and role, and nothing that did not change.

use std::collections::BTreeSet;

use selvedge_domain::State;
use selvedge_domain::name::Host;
use selvedge_domain::policy::effects::{Certainty, Direction, IndexedState, Target, compare};
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{AdminRole, Transport, User};
use selvedge_domain::segment::{Endpoint, SegmentIndex};

use crate::checks::{HOSTS, callers};

/// The targets to which anybody's access differs.
pub fn between(before: &State, after: &State) -> Vec<Target> {
    let sides = [before, after].map(|state| (state, SegmentIndex::build(state), PolicyIndex::build(state)));
    let [old, new] = sides.each_ref().map(|(state, segments, policies)| IndexedState::new(state, segments, policies));
    compare(&old, &new, after.time_ms(), &|| true).effects.into_keys().map(|effect| effect.target).collect()
}

pub fn violation(before: &State, after: &State, policies: &PolicyIndex) -> Option<String> {
    let now_ms = after.time_ms();
    let sides = [before, after].map(|state| (state, SegmentIndex::build(state), policies.rebuild(state)));
    let [old, new] = sides.each_ref().map(|(state, segments, policies)| IndexedState::new(state, segments, policies));
    let effects = compare(&old, &new, now_ms, &|| true).effects;
    let reported = |principal: Principal, direction, is_target: &dyn Fn(&Target) -> bool| {
        let own = effects.iter().filter(|(it, concerned)| {
            it.direction == direction && it.from_ms.is_none() && concerned.contains(&principal)
        });
        own.filter(|(it, _)| is_target(&it.target)).map(|(it, _)| it.certainty).min()
    };
    // The same request in both states: a sign-in that has ended or changed is no change of access.
    let earlier = callers(before);
    for (id, principal, context, _) in callers(after) {
        let is_new = before.by_id::<User>(id).is_none() && id == principal.id();
        let is_same = |old: &Context| old.is_same_but_later(&context);
        if !is_new && !earlier.iter().any(|(old, _, context, _)| *old == id && is_same(context)) {
            continue;
        }
        for host in HOSTS {
            let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp };
            let request = Request { principal, endpoint, context: Context { device: None, ..context.clone() } };
            let verdicts =
                sides.each_ref().map(|(state, segments, policies)| policy::decide(state, segments, policies, &request));
            for (direction, [lacking, having]) in [(Direction::Gain, [0, 1]), (Direction::Loss, [1, 0])] {
                let Some(application) = verdicts[having].matched.first() else { continue };
                let certainty =
                    reported(principal, direction, &|it| *it == Target::Application(application.name.clone()));
                let has_changed = verdicts[having].allowed && !verdicts[lacking].allowed;
                if certainty.map_or(has_changed, |it| it == Certainty::Always && !has_changed) {
                    return Some(format!(
                        "{direction:?} of {host} by {principal}: reported {certainty:?}, but {verdicts:?}"
                    ));
                }
            }
        }
    }
    for user in before.rows::<User>().chain(after.rows()).map(|it| it.id()) {
        let [old, new] = [before, after].map(|state| {
            let user = state.by_id::<User>(user).map(|it| it.at(now_ms)).filter(User::is_enabled);
            let roles = user.iter().flat_map(|it| state.roles_of(it)).filter(|it| *it != AdminRole::Unspecified);
            BTreeSet::from_iter(roles.map(|it| it.name()))
        });
        for (direction, roles) in [(Direction::Gain, &new - &old), (Direction::Loss, &old - &new)] {
            let is_role = |role: &str, target: &Target| match target {
                Target::Delegation(_) => role == AdminRole::Lead.name(),
                other => *other == Target::Role(role.to_owned()),
            };
            if let Some(role) =
                roles.iter().find(|role| reported(Principal::User(user), direction, &|it| is_role(role, it)).is_none())
            {
                return Some(format!("{direction:?} of the role {role:?} by user {user} is not reported"));
            }
        }
    }
    None
}
