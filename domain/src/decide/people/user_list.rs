//! The lists of members of the groups that were created here.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::local_group;
use crate::command::{Rejected, RejectedCode};
use crate::decide::policy::rollback::Rollback;
use crate::decide::register::{self, binding};
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::end_date::{has_passed, is_later};
use crate::event::{Deleted, Event, MembersChanged};
use crate::id::Id;
use crate::limits::GROUP_USERS_MAX;
use crate::register::Usage;
use crate::rows::{AdminRole, Directory, Group, HolderKind, ListedUser, Members, Reference};
use crate::spec;
use crate::state::{IndexKey, Table, decoded};

/// Creates or replaces a group. `restored` has its users in the revision that a rollback returns to.
pub(crate) fn put(
    draft: &mut Draft,
    group: &spec::Group,
    restored: Option<Vec<Reference>>,
    rollback: Option<&Rollback>,
) -> Result<(), Rejected> {
    let then = rollback.and_then(|it| it.state().listed_group(&group.name));
    // In a rollback, a group that was there next to this one does not take its place.
    let is_other = |old: &Group| {
        then.as_ref().is_some_and(|then| then.id != old.id)
            && rollback.is_some_and(|it| it.state().group_head(old.id()).is_some())
    };
    let mut old = draft.state.listed_group(&group.name).filter(|old| !is_other(old));
    let name = &group.name;
    let migrated = old.as_ref().map_or(0, |old| old.users.len());
    if group.users.len() > GROUP_USERS_MAX.max(migrated) {
        let message = format!("group `{name}`: at most {GROUP_USERS_MAX} users; a directory can have larger groups");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let mut row = match &old {
        Some(old) => old.clone(),
        None => empty(draft, group, then.as_ref(), restored.is_some())?,
    };
    let mut users = listed(draft, group, &row.users, restored.as_deref())?;
    if let Some((old, respelt)) = old.as_mut().zip(binding::respelt(draft.state, &row.users, &users)) {
        old.users.clone_from(&respelt);
        row.users = respelt;
        draft.put_unrevised(old);
    }
    keep_end_dates(draft, &mut users, &row, rollback);
    let has_leads = !draft.loosens && draft.state.is_lead(row.id());
    if rollback.is_some() && (row.role() != AdminRole::Unspecified || has_leads) {
        keep_only_present(&mut users, &row.users);
    }
    // Invitations decide the order and spelling of such a group's members, and a file need not agree with them.
    if !row.is_kept || memberships(&users) != memberships(&row.users) {
        row.users = users;
    }
    let is_kept = group.prune.map(|prune| !prune);
    let was_kept = then.as_ref().map(|then| then.is_kept || row.role() != AdminRole::Unspecified);
    row.is_kept = was_kept.or(is_kept).unwrap_or(row.is_kept);
    if name.contains('/') && !row.is_kept && rollback.is_none() {
        // Pruning would look for the bare name in the files.
        return Err(invalid(format!("group `{name}` can be pruned, so write its name without the directory")));
    }
    if row.directory.is_none() && !name.contains('/') {
        row.display_name.clone_from(name);
    }
    draft.ids.push(row.id());
    if old.as_ref() == Some(&row) {
        return Ok(());
    }
    draft.need_role(row.role(), || format!("changing the members of `{name}`"))?;
    let row = local_group::placed(draft.state, row)?;
    store(draft, &row);
    if old.is_none() {
        then.inspect(|then| register::replace_group(draft, then.id(), row.id(), false));
        register::arrive_in_transaction(draft, HolderKind::Group, row.id(), None);
    }
    Ok(())
}

/// A new group without members. It belongs to the local directory if its name says so, or if it did `then`.
fn empty(draft: &mut Draft, group: &spec::Group, then: Option<&Group>, may_be_twin: bool) -> Result<Group, Rejected> {
    let state = &*draft.state;
    let name = state.without_local_prefix(&group.name);
    // An export may be applied to a cluster that has no local directory yet.
    let name = name.strip_prefix("local/").unwrap_or(name);
    if name.contains('/') && then.is_none() {
        return Err(invalid(format!("group `{name}`: the name must not contain `/`")));
    }
    if group.prune == Some(false) || then.is_some() {
        // Invitations allow more characters than files.
        super::group::check_characters(name)?;
    } else {
        check_name(name)?;
    }
    let is_taken = |directory: Id| state.is_taken::<Group>(IndexKey::scoped(directory, name), None);
    let is_qualified = name != group.name;
    let local = state.local_directory().filter(|local| !is_taken(local.id()));
    let directory = local.filter(|_| is_qualified || then.is_some_and(|it| it.is_local)).and_then(|local| local.id);
    if directory.is_none() && is_taken(Id::default()) {
        return Err(Rejected::new(RejectedCode::Conflict, format!("another group is called `{name}` now")));
    }
    // A rollback may bring back the twin of a directory's group.
    if directory.is_none()
        && !may_be_twin
        && let Some(directory) = state.rows::<Directory>().find(|directory| is_taken(directory.id()))
    {
        let message = format!("group `{name}`: directory `{}` already has a group of this name", directory.name);
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    let row = Group {
        id: Some(draft.next_id()),
        number: state.meta.group_number_next,
        directory,
        is_local: directory.is_some(),
        is_kept: is_qualified,
        display_name: name.to_owned(),
        created_ms: draft.now_ms(),
        ..Group::default()
    };
    draft.state.meta.group_number_next += 1;
    Ok(row)
}

/// A rollback never adds to a group with a role, and never extends a membership of it.
fn keep_only_present(users: &mut Vec<Reference>, present: &[Reference]) {
    let dates = BTreeMap::from_iter(present.iter().map(|it| (it.id, it.expires_ms)));
    users.retain_mut(|user| {
        let Some(&expires_ms) = dates.get(&user.id) else { return false };
        if is_later(user.expires_ms, expires_ms) {
            user.expires_ms = expires_ms;
        }
        true
    });
}

/// An omitted date stays, and a rollback extends no membership. Where a membership only denies, the later date is the stricter.
/// With `loosens`, only one that has ended still needs a new date.
fn keep_end_dates(draft: &Draft, users: &mut [Reference], present: &Group, rollback: Option<&Rollback>) {
    let key = |user: &Reference| user.id.ok_or_else(|| user.name.to_lowercase());
    let dates = LazyCell::new(|| BTreeMap::from_iter(present.users.iter().map(|user| (key(user), user.expires_ms))));
    let has_dates = present.users.iter().any(|user| user.expires_ms != 0);
    let denies = LazyCell::new(|| draft.state.denying(present.id()).is_some());
    let grants = LazyCell::new(|| !*denies || super::end_date::may_grant(draft.state, present));
    for user in users {
        let new_ms = if user.expires_ms == u64::MAX { 0 } else { user.expires_ms };
        let stored_ms = (has_dates || rollback.is_some()).then(|| dates.get(&key(user)).copied()).flatten();
        let old_ms = stored_ms.or_else(|| rollback?.last_member_date(&present.display_name, user.id?));
        let is_kept = |old_ms: &u64| match rollback {
            _ if *old_ms == new_ms => false,
            Some(_) if draft.loosens => false,
            Some(_) if is_later(new_ms, *old_ms) => *grants,
            Some(_) => *denies,
            None if user.expires_ms != 0 => false,
            None => (!draft.loosens || has_passed(*old_ms, draft.now_ms())) && *grants,
        };
        user.expires_ms = old_ms.filter(is_kept).unwrap_or(new_ms);
    }
}

/// Who is listed and until when, without order and spelling.
fn memberships(users: &[Reference]) -> BTreeSet<(Result<Id, &str>, &[Id], u64)> {
    users.iter().map(|it| (it.id.ok_or(it.name.as_str()), &it.namesakes[..], it.expires_ms)).collect()
}

/// Writes a list that has changed, and its members.
pub(crate) fn store(draft: &mut Draft, list: &Group) {
    draft.emit(Event::GroupPut(Group { modified_ms: draft.now_ms(), version: list.version + 1, ..list.clone() }));
    let removed = update_members(draft, list);
    if !removed.is_empty() {
        let listed = BTreeSet::from_iter(list.users.iter().filter_map(|it| it.id));
        let ids = removed.into_iter().filter_map(|number| draft.state.find_id(Table::User, &IndexKey::Number(number)));
        let unlisted = Vec::from_iter(ids.filter(|id| !listed.contains(id)));
        super::end_date::forget_members(draft, list, &unlisted);
    }
}

/// Deletes a group that was created here.
pub(crate) fn delete(draft: &mut Draft, name: &str) -> Result<(), Rejected> {
    let group = draft.state.listed_group(name).ok_or_else(|| not_found("Group", name))?;
    draft.need_role(group.role(), || format!("deleting the group `{name}`"))?;
    register::give_up(draft, HolderKind::Group, group.id(), None);
    draft.emit(Event::Deleted(Deleted { table: Table::Group as u32, id: group.id, name: group.display_name }));
    Ok(())
}

/// The entries of a list, each user once.
fn listed(
    draft: &mut Draft,
    group: &spec::Group,
    stored: &[Reference],
    restored: Option<&[Reference]>,
) -> Result<Vec<Reference>, Rejected> {
    let names = group.users.iter().map(|name| (HolderKind::User, name));
    let resolved =
        binding::resolve_all(draft, &format!("group `{}`", group.name), names, Usage::Both, stored, restored)?;
    let dates = super::end_date::of_members(group)?;
    let mut users: Vec<Reference> = Vec::new();
    let mut places = BTreeMap::new();
    for user in resolved {
        let expires_ms = dates[user.name.as_str()];
        let at = *places.entry(user.id.ok_or_else(|| user.name.to_lowercase())).or_insert(users.len());
        match users.get_mut(at) {
            None => users.push(Reference { expires_ms, ..user }),
            Some(_) if expires_ms != 0 => {
                return Err(invalid(format!(
                    "group `{}`: `{}` has an end date, and is listed twice",
                    group.name, user.name
                )));
            }
            Some(first) => {
                first.namesakes.extend(user.namesakes);
                first.replace_holders(|id| id);
            }
        }
    }
    Ok(users)
}

/// Makes the members of a group those of its list. Returns the numbers of those who have left.
fn update_members(draft: &mut Draft, group: &Group) -> Vec<u32> {
    let mut will = BTreeSet::new();
    for listed in &group.users {
        let Some(row) = listed.id.and_then(|id| draft.state.stored(Table::User, &id.key())) else { continue };
        let user: ListedUser = decoded(row);
        if !has_passed(listed.expires_ms, draft.now_ms()) {
            will.insert(user.number);
        }
        if listed.expires_ms != 0 || !user.membership_ends.is_empty() {
            let user = decoded(row);
            super::end_date::put_membership(draft, user, group, listed.expires_ms);
        }
    }
    let is: BTreeSet<u32> =
        draft.state.rows_under::<Members>(&group.number.to_be_bytes()).flat_map(|chunk| chunk.users).collect();
    let (added, removed): (Vec<u32>, Vec<u32>) =
        (will.difference(&is).copied().collect(), is.difference(&will).copied().collect());
    if !added.is_empty() || !removed.is_empty() {
        draft.emit(MembersChanged::event(draft.state, group.id(), added, removed.clone()));
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Apply, Body, DeleteUser, GroupFields, ReplaceUser, SetGroupRole};
    use crate::rows::{AdminRole, Policy, User};
    use crate::testing::{Replica, apply, user};

    fn group(name: &str, users: &[&str]) -> Body {
        let users = users.iter().map(|&user| user.to_owned()).collect();
        let group = spec::Object::Group(spec::Group { name: name.to_owned(), users, ..Default::default() });
        apply(vec![crate::command::ApplyPut::new(group, None)])
    }

    fn members(replica: &Replica, name: &str) -> Vec<Id> {
        let group = replica.state.group_named(name).expect("the group exists");
        replica.state.rows::<User>().filter(|user| user.groups.contains(&group.number)).map(|user| user.id()).collect()
    }

    #[test]
    fn a_list_admits_who_has_a_name_or_gets_it_first_and_never_a_successor() {
        let mut replica = Replica::new();
        let (owner, directory) = (replica.owner(), replica.directory());
        let ann = replica.user("ann");
        replica.done(owner.clone(), group("oncall", &["ann", "demo/bob", "Ann"]));
        assert_eq!(members(&replica, "oncall"), [ann]);
        let bob = replica.user("bob");
        assert_eq!(members(&replica, "oncall"), [ann, bob]);

        let renamed = ReplaceUser { id: ann, version: None, keeps_active: false, fields: user("anna") };
        replica.done(directory.clone(), Body::ReplaceUser(renamed));
        replica.done(owner.clone(), group("oncall", &["anna", "demo/bob"]));
        assert_eq!(members(&replica, "oncall"), [ann, bob]);
        replica.done(directory.clone(), Body::DeleteUser(DeleteUser { id: ann, version: None }));
        let other = replica.user("anna");
        replica.done(owner.clone(), group("oncall", &["anna", "demo/bob"]));
        assert_eq!(members(&replica, "oncall"), [bob], "a namesake is somebody else");
        replica.done(owner.clone(), group("oncall", &["demo/bob"]));
        assert_eq!(replica.refused(owner.clone(), group("oncall", &["anna", "demo/bob"])), RejectedCode::Invalid);
        replica.done(owner, group("oncall", &[&format!("anna#{other}"), "demo/bob"]));
        assert_eq!(members(&replica, "oncall"), [bob, other]);
    }

    #[test]
    fn policies_follow_a_group_that_is_deleted_and_made_again() {
        let mut replica = Replica::new();
        let (owner, directory) = (replica.owner(), replica.directory());
        let cedar = "permit(principal in Group::\"oncall\", action, resource);".to_owned();
        let policy = spec::Policy { name: "p".to_owned(), cedar, ..spec::Policy::default() };
        let compiled = crate::policy::compile(&policy).ok();
        let policy = crate::command::ApplyPut::new(spec::Object::Policy(policy), compiled);
        replica.done(owner.clone(), apply(vec![policy]));
        let bound = |replica: &Replica| replica.state.rows::<Policy>().next().expect("applied").references[0].id;
        let revision = |replica: &Replica| crate::policy::revision(&replica.state);
        let before = revision(&replica);
        let id = replica.done(owner.clone(), group("oncall", &[]))[0];
        assert_eq!((bound(&replica), revision(&replica)), (Some(id), before + 1));
        let delete = spec::Key { kind: spec::Kind::Group, name: "OnCall".to_owned() };
        replica.done(owner.clone(), Body::Apply(Apply { deletes: vec![delete.into()], ..Apply::default() }));
        assert_eq!((bound(&replica), revision(&replica)), (Some(id), before + 2));
        let id = replica.done(owner.clone(), group("oncall", &["ann"]))[0];
        assert_eq!(bound(&replica), Some(id));

        let role = SetGroupRole { group: id, role: AdminRole::Admin as i32 };
        assert_eq!(replica.refused(owner.clone(), Body::SetGroupRole(role)), RejectedCode::Invalid);
        let fields = |name: &str| GroupFields { display_name: name.to_owned(), ..GroupFields::default() };
        replica.done(directory.clone(), Body::CreateGroup(fields("sales")));
        assert_eq!(replica.refused(owner, group("Sales", &[])), RejectedCode::Conflict);
        replica.done(directory, Body::CreateGroup(fields("oncall")));
        assert_eq!(replica.state.group_named("oncall").map(|group| group.id()), Ok(id), "it cannot be taken over");
    }
}
