//! Sets end dates, and applies those that have passed.
//!
//! A membership's date is in its user's row, where decisions read it. A list has it too, for names that wait and for rollbacks.
//!
//! **Invariant:** no directory sets, extends or removes an end date.

use std::collections::{BTreeMap, BTreeSet};

use super::local::conflict;
use super::{bar, local_group, user_list};
use crate::command::{GroupChanges, SetEndDate};
use crate::decide::policy::{approval, revision};
use crate::decide::{Draft, invalid, not_found};
use crate::end_date::{Saved, given, has_passed, is_later, parse, text};
use crate::event::MembersChanged;
use crate::rows::{AdminRole, Group, MembershipEnd, Policy, User};
use crate::state::{IndexKey, Table};
use crate::{ActorKind, Event, Id, Permission, Rejected, spec};

pub(crate) fn set(draft: &mut Draft, set: &SetEndDate) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    check_is_ahead(draft, set.expires_ms)?;
    // A new date must not revive the credentials that ended with the old one.
    expire_user(draft, set.user);
    let user = draft.state.by_id::<User>(set.user).ok_or_else(|| not_found("user", set.user))?;
    for role in draft.state.roles_of(&user) {
        draft.need_role(role, || format!("changing the administrator `{}`", user.user_name))?;
    }
    match &set.group {
        Some(group) => set_on_membership(draft, &user, group, set),
        None if set.add => Err(invalid("`add` needs a group")),
        None => set_on_user(draft, user, set.expires_ms),
    }
}

/// Gives a user who was just created their end date.
pub(crate) fn set_on_new(draft: &mut Draft, id: Id, expires_ms: u64) -> Result<(), Rejected> {
    check_is_ahead(draft, expires_ms)?;
    if let Some(user) = given(expires_ms).and_then(|_| draft.state.by_id::<User>(id)) {
        draft.emit(Event::UserPut(User { expires_ms, ..user }));
    }
    Ok(())
}

pub(crate) fn expire(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need_broker()?;
    expire_user(draft, id);
    if let Some(policy) = draft.state.by_id::<Policy>(id)
        && !policy.expired
        && has_passed(policy.expires_ms, draft.now_ms())
    {
        draft.emit(Event::PolicyPut(Policy { expired: true, ..policy }));
        revision::next(draft, "the policy expired");
    }
    Ok(())
}

/// The end date of a policy in a file.
pub(crate) fn of_policy(policy: &spec::Policy) -> Result<u64, Rejected> {
    match policy.expires.as_str() {
        "" => Ok(0),
        date => parse(date).map_err(|error| invalid(format!("policy `{}`: {error}", policy.name))),
    }
}

/// The end date of each member of a group in a file: 0 if it is omitted, and `u64::MAX` for `never`.
pub(crate) fn of_members(group: &spec::Group) -> Result<BTreeMap<&str, u64>, Rejected> {
    let wrong = |why: String| invalid(format!("group `{}`: {why}", group.name));
    let mut dates: BTreeMap<&str, u64> = group.users.iter().map(|name| (name.as_str(), 0)).collect();
    for (name, date) in &group.expires {
        let stray = || wrong(format!("`{name}` has an end date, but is not in `users`"));
        let parsed = if date == crate::end_date::NEVER { Ok(u64::MAX) } else { parse(date) };
        *dates.get_mut(name.as_str()).ok_or_else(stray)? = parsed.map_err(|error| wrong(error.to_string()))?;
    }
    Ok(dates)
}

/// Stores the date of a membership in the user's row.
pub(crate) fn put_membership(draft: &mut Draft, mut user: User, group: &Group, expires_ms: u64) {
    if user.member_until_ms(group.number) == expires_ms {
        return;
    }
    let exists = |id: Id| draft.state.stored(Table::Group, &id.key()).is_some();
    user.membership_ends.retain(|end| end.number != group.number && exists(end.group));
    if expires_ms != 0 {
        user.membership_ends.push(MembershipEnd { group: group.id(), number: group.number, expires_ms });
    }
    draft.emit(Event::UserPut(user));
}

/// Drops the dates of users who are no longer members: taking cluster time back would otherwise add them again.
pub(crate) fn forget_members(draft: &mut Draft, group: &Group, users: &[Id]) {
    for id in users {
        if let Some(user) = draft.state.by_id::<User>(*id) {
            put_membership(draft, user, group, 0);
        }
    }
}

/// An administrator who adds or removes a member drops the old date. A directory that has taken the group over is bound by it.
pub(crate) fn members_change(draft: &mut Draft, group: &Group, added: &mut Vec<u32>, removed: &[u32]) {
    if !group.directory.and_then(|id| draft.state.directory_label(id)).is_some_and(|it| it.is_local) {
        return;
    }
    let mut expired = BTreeSet::new();
    for number in [added.as_slice(), removed].concat() {
        let Some(user) = draft.state.find::<User>(IndexKey::Number(number)) else { continue };
        if draft.actor.kind != ActorKind::Directory {
            put_membership(draft, user, group, 0);
        } else if has_passed(user.member_until_ms(group.number), draft.now_ms()) {
            expired.insert(number);
        }
    }
    added.retain(|number| !expired.contains(number));
}

/// After a restore: of the restored date and the later ones, keeps the one that allows least.
pub(crate) fn restore(draft: &mut Draft, dates: &[Saved]) {
    let mut is_revised = false;
    for &Saved { id, group, expires_ms } in dates {
        let restricts = |old_ms: u64, denies: bool| {
            if denies { is_later(expires_ms, old_ms) } else { is_later(old_ms, expires_ms) }
        };
        if let Some(policy) = draft.state.by_id::<Policy>(id).filter(|it| restricts(it.expires_ms, it.is_deny())) {
            draft.emit(Event::PolicyPut(Policy { expires_ms, expired: false, ..policy }));
            is_revised = true;
        }
        let Some(user) = draft.state.by_id::<User>(id) else { continue };
        if let Some(group) = group.and_then(|id| draft.state.by_id::<Group>(id)) {
            let is_denied = draft.state.denying(group.id()).is_some();
            // If the group also grants access, neither date allows less, so the administrator's later choice counts.
            let counts = restricts(user.member_until_ms(group.number), is_denied)
                || (is_denied && may_grant(draft.state, &group));
            if counts && user.groups.contains(&group.number) {
                put_membership(draft, user, &group, expires_ms);
                put_listed(draft, group, id, expires_ms);
                is_revised = true;
            }
        } else if group.is_none() && restricts(user.expires_ms, false) {
            draft.emit(Event::UserPut(User { expires_ms, ..user }));
        }
    }
    if is_revised {
        revision::next(draft, "end dates that were set after the backup");
    }
}

/// After cluster time was taken back: end dates are calendar dates, so what has expired too early returns. Credentials stay void.
pub(crate) fn rewind(draft: &mut Draft, from_ms: u64) {
    let early = draft.now_ms() + 1..=from_ms;
    // For each group that was read: the users that it lists.
    let mut groups: BTreeMap<Id, BTreeSet<Option<Id>>> = BTreeMap::new();
    for user in Vec::from_iter(draft.state.rows::<User>().filter(|it| it.expired || !it.membership_ends.is_empty())) {
        if user.expired && early.contains(&user.expires_ms) {
            draft.emit(Event::UserPut(User { expired: false, ..user.clone() }));
        }
        for end in user.membership_ends.iter().filter(|end| early.contains(&end.expires_ms)) {
            let listed = groups.entry(end.group).or_insert_with(|| {
                let group = draft.state.by_id::<Group>(end.group).unwrap_or_default();
                group.users.iter().map(|listed| listed.id).collect()
            });
            if !user.groups.contains(&end.number) && listed.contains(&user.id) {
                draft.emit(MembersChanged::event(draft.state, end.group, vec![user.number], Vec::new()));
            }
        }
    }
    let policies =
        Vec::from_iter(draft.state.rows::<Policy>().filter(|it| it.expired && early.contains(&it.expires_ms)));
    if !policies.is_empty() {
        policies.into_iter().for_each(|policy| draft.emit(Event::PolicyPut(Policy { expired: false, ..policy })));
        revision::next(draft, "cluster time was taken back");
    }
}

/// Returns true if a policy may give access to a group's members, by the group or by the attribute `groups`.
pub(crate) fn may_grant(state: &crate::State, group: &Group) -> bool {
    state.grants_by_attribute(group)
        || state.rows::<Policy>().filter(|policy| !policy.expired).any(|policy| {
            let effects = crate::policy::Effects::of(&policy.template);
            policy.references.iter().enumerate().any(|(at, it)| it.id == group.id && !effects.excludes(at))
        })
}

fn check_is_ahead(draft: &Draft, expires_ms: u64) -> Result<(), Rejected> {
    if has_passed(expires_ms, draft.now_ms()) {
        return Err(invalid(format!("`expires` must be in the future, but is {}", text(expires_ms))));
    }
    Ok(())
}

fn set_on_user(draft: &mut Draft, user: User, expires_ms: u64) -> Result<(), Rejected> {
    if is_later(expires_ms, user.expires_ms) && draft.state.roles_of(&user).any(|role| role.permits(Permission::Manage))
    {
        draft.need_role(AdminRole::Owner, || "extending an administrator's access".to_owned())?;
    }
    if user.expires_ms != expires_ms {
        bar::forget_end_dates(draft, &user);
        draft.emit(Event::UserPut(User { expires_ms, expired: false, ..user }));
    }
    Ok(())
}

fn set_on_membership(draft: &mut Draft, user: &User, name: &str, set: &SetEndDate) -> Result<(), Rejected> {
    let is_editable = |group: &Group| !group.is_pushed() || user.member_until_ms(group.number) != 0;
    let id = match &draft.state.editable_groups(name)[..] {
        [.., group] if is_editable(group) => group.id(),
        [] if draft.state.all_named(Table::Group, name).is_empty() && draft.state.group_named(name).is_err() => {
            return Err(not_found("group", name));
        }
        _ => return Err(conflict(format!("a directory manages the members of `{name}`: use a local group"))),
    };
    if set.add {
        local_group::regroup(draft, user, &GroupChanges { add: vec![name.to_owned()], remove: Vec::new() })?;
    }
    let group = draft.state.by_id::<Group>(id).ok_or_else(|| not_found("group", name))?;
    let member = draft.state.by_id::<User>(set.user).filter(|user| user.groups.contains(&group.number));
    let member = member.ok_or_else(|| conflict(format!("the user is not a member of `{name}`: add them too")))?;
    if member.member_until_ms(group.number) == set.expires_ms {
        return Ok(());
    }
    if group.is_pushed() {
        put_membership(draft, member, &group, set.expires_ms);
        if !draft.since_revision().any(|(row, _)| row.table == Table::Group as u8 && row.key == id.key()) {
            draft.emit(Event::GroupPut(Group { version: group.version + 1, modified_ms: draft.now_ms(), ..group }));
        }
    } else {
        put_listed(draft, group, set.user, set.expires_ms);
    }
    revision::next(draft, &format!("changed an end date of `{}`", user.user_name));
    Ok(())
}

fn put_listed(draft: &mut Draft, mut list: Group, user: Id, expires_ms: u64) {
    if let Some(listed) = list.users.iter_mut().find(|listed| listed.id == Some(user)) {
        listed.expires_ms = expires_ms;
        user_list::store(draft, &list);
    }
}

/// The first event names the audit record: see [`crate::end_date::expiry_in`].
fn expire_user(draft: &mut Draft, id: Id) {
    let Some(user) = draft.state.by_id::<User>(id) else { return };
    let now_ms = draft.now_ms();
    if !user.expired && has_passed(user.expires_ms, now_ms) {
        // Counted as a sign-out, because a restore replays the date itself.
        let signed_out = User { generation: user.generation + 1, sign_outs: user.sign_outs + 1, ..user.clone() };
        draft.emit(Event::UserPut(User { expired: true, ..signed_out }));
        approval::end_all(draft, id, "the user expired");
        super::twin::shut_out(draft, &user);
    }
    for end in user.membership_ends.iter().filter(|end| end.expires_ms <= now_ms && user.groups.contains(&end.number)) {
        if draft.state.stored(Table::Group, &end.group.key()).is_some() {
            draft.emit(MembersChanged::event(draft.state, end.group, Vec::new(), vec![user.number]));
        }
    }
}
