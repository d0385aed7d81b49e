//! What the author of a change should know about its end dates.

use std::collections::BTreeMap;

use super::{has_passed, text};
use crate::State;
use crate::rows::{Account, AdminRole, Group, Policy, Row, User};
use crate::words::some_of;

/// Warns of denies that will be lifted, of dates that have passed, and of a cluster without administrators.
pub fn warnings(before: &State, after: &State) -> Vec<String> {
    let mut all = Vec::from_iter(changed::<Policy>(before, after).iter().filter_map(|it| of_policy(after, it)));
    for group in changed::<Group>(before, after).iter().filter(|group| !group.is_pushed()) {
        all.extend(of_group(before, after, group));
    }
    let has_date = |user: &User| user.end_dates(after).next().is_some();
    if changed::<User>(before, after).iter().any(has_date) {
        all.extend(lock_out(after).filter(|warning| lock_out(before).as_ref() != Some(warning)));
    }
    all
}

fn changed<R: Row>(before: &State, after: &State) -> Vec<R> {
    after.snapshot_of(R::TABLE).rows_not_in(&before.snapshot_of(R::TABLE))
}

fn of_policy(after: &State, policy: &Policy) -> Option<String> {
    let name = &policy.name;
    let date = text(policy.expires_ms);
    if policy.expired {
        return Some(format!("policy `{name}` has no effect: it expired at {date}"));
    }
    if policy.expires_ms != 0 && policy.is_deny() {
        return Some(format!(
            "policy `{name}` expires at {date}, which lifts its deny: other policies may then allow access"
        ));
    }
    let denied = policy.references.iter().filter(|it| it.denies).flat_map(|it| after.restricted(it));
    let mut groups = denied.filter_map(|id| after.by_id::<Group>(id));
    groups.find_map(|group| lifted(name, &group, &after.member_end_dates(&group)))
}

fn of_group(before: &State, after: &State, group: &Group) -> Vec<String> {
    let old = before.by_id::<Group>(group.id()).map_or_else(BTreeMap::new, |old| before.member_end_dates(&old));
    let mut new = after.member_end_dates(group);
    new.retain(|name, date| old.get(name) != Some(&*date));
    let is_past = |date: &str| super::parse(date).is_ok_and(|at_ms| has_passed(at_ms, after.time_ms()));
    let past = Vec::from_iter(new.iter().filter(|(_, date)| is_past(date)).map(|(name, _)| name.clone()));
    let mut all = Vec::new();
    if !past.is_empty() {
        all.push(format!("group `{}`: the membership of {} has already expired", group.display_name, some_of(&past)));
    }
    if !new.is_empty() {
        all.extend(after.denying(group.id()).and_then(|policy| lifted(&policy, group, &new)));
    }
    all
}

fn lifted(policy: &str, group: &Group, dates: &BTreeMap<String, String>) -> Option<String> {
    let who = Vec::from_iter(dates.iter().map(|(name, date)| format!("{name} at {date}")));
    let group = &group.display_name;
    (!who.is_empty())
        .then(|| format!("leaving group `{group}` lifts the deny of policy `{policy}` for {}", some_of(&who)))
}

/// Tokens do not count: they expire too, and nobody may have kept one.
fn lock_out(state: &State) -> Option<String> {
    let end_ms = |expires_ms| super::given(expires_ms).unwrap_or(u64::MAX);
    let owners = state.rows::<Account>().filter(|it| it.is_owner).filter_map(|it| state.by_id::<User>(it.id()));
    // An invitation may never be accepted.
    let counts = |user: &User| user.is_enabled() && (user.expires_ms != 0 || !state.is_pending(user));
    let of_owners = owners.filter(counts).map(|user| end_ms(user.expires_ms)).max();
    let of_group = |group: Group| {
        let members = state.members_of(&group).into_iter().filter(User::is_enabled);
        members.map(|user| end_ms(user.expires_ms).min(end_ms(user.member_until_ms(group.number)))).max()
    };
    let of_admins = || state.rows::<Group>().filter(|it| it.role() == AdminRole::Admin).filter_map(of_group).max();
    let date = text(of_owners.or_else(of_admins).filter(|last_ms| *last_ms != u64::MAX)?);
    let role = if of_owners.is_some() { "owner" } else { "administrator" };
    Some(format!("no {role} can sign in after {date}: invite an owner without an end date before then"))
}
