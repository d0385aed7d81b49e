//! One user's roles in both states.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, Certainty, Direction, Effect, IndexedState, Target, at_each_date};
use crate::rows::{AdminRole, Delegation, User};
use crate::{Id, State};

/// Each role, with the groups that give it, and a lead's allotment.
type Roles = BTreeMap<Target, (BTreeSet<String>, Option<Delegation>)>;

pub(super) fn compare(sides: [&IndexedState<'_>; 2], user: Id, now_ms: u64) -> Vec<Effect> {
    let users = sides.map(|it| it.state.by_id::<User>(user));
    let end_dates = (0..2).flat_map(|at| users[at].iter().flat_map(move |user| user.end_dates(sides[at].state)));
    at_each_date(now_ms, end_dates, |at_ms| {
        let both = [0, 1].map(|at| users[at].clone().and_then(|user| roles(sides[at].state, &user.at(at_ms))));
        let mut effects = Vec::new();
        for (direction, lacking, having) in Direction::SIDES {
            for (target, (groups, allotment)) in both[having].iter().flatten() {
                let certainty = match both[lacking].as_ref().and_then(|roles| roles.get(target)) {
                    None => Certainty::Always,
                    Some((_, other)) if other != allotment => Certainty::Possible,
                    Some(_) => continue,
                };
                let cause = Cause { groups: groups.clone(), status: both[lacking].is_none(), ..Cause::default() };
                effects.push(Effect { direction, target: target.clone(), certainty, from_ms: None, cause });
            }
        }
        effects
    })
}

/// `None` if the user cannot sign in.
fn roles(state: &State, user: &User) -> Option<Roles> {
    if !user.is_enabled() || state.is_held(user.id(), user.vouched_epoch) {
        return None;
    }
    let groups = |gives: &dyn Fn(Id, AdminRole) -> bool| {
        let heads = state.group_ids_of(user).filter_map(|id| Some((id, state.group_head(id)?)));
        heads.filter(|(id, head)| gives(*id, head.role())).map(|(_, head)| head.display_name).collect()
    };
    let mut all = Roles::new();
    for role in state.roles_of(user).filter(|it| !matches!(it, AdminRole::Unspecified | AdminRole::Lead)) {
        all.insert(Target::Role(role.name().to_owned()), (groups(&|_, own| own == role), None));
    }
    for delegation in state.scope_of_user(user).into_iter().flat_map(|it| it.delegations) {
        let (name, groups) = (delegation.name.clone(), groups(&|id, _| delegation.names(id)));
        all.insert(Target::Delegation(name), (groups, Some(Delegation { leads: Vec::new(), ..delegation })));
    }
    Some(all)
}
