//! Groups that were created here, as one kind for every command.
//!
//! They are stored in two ways. A *list* is a configuration object, and can have users of any directory. A *local group*
//! belongs to the local directory, and only it can have a role, so that neither a rollback nor another directory decides who
//! is an administrator. A group moves from one to the other when it has to, and keeps its ID.

use std::collections::{BTreeMap, BTreeSet};

use super::local::{self, conflict};
use super::{group, user_list};
use crate::command::{ChangeGroup, GroupChanges, GroupFields, GroupMembers};
use crate::decide::policy::revision;
use crate::decide::policy::rollback::Rollback;
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::end_date::{has_passed, is_later};
use crate::limits::{GROUP_CHANGES_MAX, LISTED_USERS_MAX};
use crate::rows::{AdminRole, Group, Reference, User};
use crate::state::{IndexKey, Table, Unnamed};
use crate::{Event, Feature, Id, Rejected, RejectedCode, State, spec};

/// Adds a user to groups, which are created if they are missing, and removes the user from others.
pub(crate) fn regroup(draft: &mut Draft, user: &User, changes: &GroupChanges) -> Result<(), Rejected> {
    if changes.add.len() + changes.remove.len() > GROUP_CHANGES_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("at most {GROUP_CHANGES_MAX} groups at once")));
    }
    for written in &changes.add {
        match draft.state.editable_groups(written).into_iter().next() {
            Some(group) => set_member(draft, group, user, true)?,
            None => create(draft, written, user)?,
        }
    }
    for written in &changes.remove {
        let groups = draft.state.editable_groups(written);
        if groups.is_empty() {
            return Err(not_found("local group", written));
        }
        groups.into_iter().try_for_each(|group| set_member(draft, group, user, false))?;
    }
    Ok(())
}

/// Adds new local users to a group, which is created if it is missing. The caller begins the next revision.
pub(crate) fn add_new_users(draft: &mut Draft, written: &str, users: &[&User]) -> Result<(), Rejected> {
    let Some((first, others)) = users.split_first() else { return Ok(()) };
    let Some(mut group) = draft.state.editable_groups(written).into_iter().next() else {
        create(draft, written, first)?;
        return add_new_users(draft, written, others);
    };
    if let Some(directory) = group.directory {
        draft.need_role(group.role(), || format!("adding a member to `{}`", group.display_name))?;
        let add = users.iter().map(|user| user.id()).collect();
        return group::change_in(draft, directory, &ChangeGroup { id: group.id(), add, ..Default::default() });
    }
    // Each takes the place of a deleted user of the same name.
    let names: BTreeSet<String> = users.iter().map(|user| user.user_name.to_ascii_lowercase()).collect();
    group.users.retain(|it| {
        it.directory != first.directory
            || !names.contains(&it.awaited().to_ascii_lowercase())
            || crate::policy::is_there(draft.state, it)
    });
    let mut members: BTreeSet<_> = group.users.iter().map(|it| it.id).collect();
    group.users.extend(users.iter().copied().filter(|user| members.insert(user.id)).map(listed));
    store_list(draft, &group)
}

/// Applies a `kind: Group` that has the name of a local group.
pub(crate) fn put(draft: &mut Draft, old: Group, new: &spec::Group) -> Result<(), Rejected> {
    let directory = local::directory(draft).id();
    let local_user =
        |name: &String| draft.state.user_named(name).ok().filter(|user| user.directory == old.directory)?.id;
    let Some(ids) = new.users.iter().map(local_user).collect::<Option<Vec<Id>>>() else {
        let name = into_list(draft, old)?.display_name;
        return user_list::put(draft, &spec::Group { name, ..new.clone() }, None);
    };
    draft.need_role(old.role(), || format!("changing the members of `{}`", old.display_name))?;
    draft.ids.push(old.id());
    let written = super::end_date::of_members(new)?;
    let mut dates = BTreeMap::new();
    for (id, name) in ids.into_iter().zip(&new.users) {
        // A user may be listed under two spellings.
        let date = dates.entry(id).or_insert(0);
        if is_later(*date, written[name.as_str()]) {
            *date = written[name.as_str()];
        }
    }
    let ids = dates.iter().filter(|(_, date)| !has_passed(**date, draft.now_ms())).map(|(id, _)| *id).collect();
    group::change_in(
        draft,
        directory,
        &ChangeGroup { id: old.id(), members: Some(GroupMembers { ids }), ..Default::default() },
    )?;
    super::end_date::put_local(draft, old.id(), &dates)
}

/// Returns to a list whose name a local group has now.
pub(crate) fn roll_back(
    draft: &mut Draft,
    old: Group,
    then: &spec::Group,
    rollback: &Rollback,
) -> Result<(), Rejected> {
    if old.role() == AdminRole::Unspecified {
        let restored = rollback.list(draft.state, &then.name);
        into_list(draft, old)?;
        return user_list::put(draft, then, restored);
    }
    let message = format!("another group is called `{}` now, and has a role: remove the role first", then.name);
    if rollback.has_list(&old) { Ok(()) } else { Err(conflict(message)) }
}

/// Moves a list to the local directory, so that it can have a role.
pub(crate) fn into_local(draft: &mut Draft, list: Group) -> Result<Group, Rejected> {
    check_has_no_twin(draft.state, &list)?;
    let directory = local::directory(draft).id;
    let is_local = |listed: &Reference| listed.id.and_then(|id| draft.state.by_id::<User>(id)?.directory) == directory;
    if let Some(other) = list.users.iter().find(|listed| !is_local(listed)) {
        return Err(only_local_users(&list, &format!("`{}` is not a local user", other.name)));
    }
    let dated = draft.state.rows::<User>().filter(|user| user.member_until_ms(list.number) != 0).map(|user| user.id());
    let members = BTreeSet::from_iter(list.users.iter().filter_map(|listed| listed.id));
    let removed = Vec::from_iter(dated.filter(|id| !members.contains(id)));
    super::end_date::forget_members(draft, &list, &removed);
    let group = Group { directory, is_local: true, users: Vec::new(), ..list };
    draft.emit(Event::GroupPut(group.clone()));
    revision::next(draft, "the group was given a role");
    Ok(group)
}

/// Makes a list of a local group, so that it can have users of other directories.
fn into_list(draft: &mut Draft, group: Group) -> Result<Group, Rejected> {
    if group.is_pushed() {
        return Err(is_pushed(&group.display_name));
    }
    if group.role() != AdminRole::Unspecified {
        return Err(only_local_users(&group, "add each with `selvedge user create` first"));
    }
    check_has_no_twin(draft.state, &group)?;
    check_name(&group.display_name)?;
    let dated = |user: &User| Reference { expires_ms: user.member_until_ms(group.number), ..listed(user) };
    let users = draft.state.members_of(&group).iter().map(dated).collect();
    let list = Group { directory: None, is_local: false, users, ..group };
    draft.emit(Event::GroupPut(list.clone()));
    Ok(list)
}

fn set_member(draft: &mut Draft, group: Group, user: &User, joins: bool) -> Result<(), Rejected> {
    if let Some(directory) = group.directory.filter(|_| group.directory == user.directory || !joins) {
        if joins {
            draft.need_role(group.role(), || format!("adding a member to `{}`", group.display_name))?;
        }
        let (add, remove) = if joins { (vec![user.id()], Vec::new()) } else { (Vec::new(), vec![user.id()]) };
        let before = draft.state.position();
        group::change_in(draft, directory, &ChangeGroup { id: group.id(), add, remove, ..Default::default() })?;
        // Around an expiry, the member list may already be as requested.
        if has_passed(user.member_until_ms(group.number), draft.now_ms()) {
            super::end_date::forget_members(draft, &group, &[user.id()]);
        }
        // Otherwise an edit of the group that was reviewed earlier would undo this.
        if group.is_local && draft.state.position() != before {
            revision::next(draft, &format!("changed the groups of `{}`", user.user_name));
        }
        return Ok(());
    }
    let mut list = if group.directory.is_some() { into_list(draft, group)? } else { group };
    if joins {
        list.users.retain(|listed| listed.id != user.id || !has_passed(listed.expires_ms, draft.now_ms()));
    }
    if list.users.iter().any(|listed| listed.id == user.id) == joins {
        return Ok(());
    }
    // The user takes the place of a deleted one of the same name.
    let is_predecessor = |it: &Reference| {
        joins
            && it.directory == user.directory
            && it.awaited().eq_ignore_ascii_case(&user.user_name)
            && !crate::policy::is_there(draft.state, it)
    };
    list.users.retain(|listed| listed.id != user.id && !is_predecessor(listed));
    list.users.extend(joins.then(|| listed(user)));
    store_list(draft, &list)?;
    revision::next(draft, &format!("changed the groups of `{}`", user.user_name));
    Ok(())
}

fn store_list(draft: &mut Draft, list: &Group) -> Result<(), Rejected> {
    if list.users.len() > LISTED_USERS_MAX {
        let message = format!("group `{}` can have at most {LISTED_USERS_MAX} users", list.display_name);
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    user_list::store(draft, list);
    Ok(())
}

fn create(draft: &mut Draft, written: &str, user: &User) -> Result<(), Rejected> {
    let name = draft.state.without_local_prefix(written);
    if name.is_empty() || name.trim() != name || name.contains('/') {
        return Err(invalid("a local group's name must not be empty, contain `/`, or begin or end with a space"));
    }
    match draft.state.group_named(name) {
        Err(Unnamed::Unknown) => {}
        _ if name != written => {}
        Ok(list) if list.directory.is_none() => {
            return Err(conflict(format!(
                "add the user to the `kind: Group` `{name}` instead, or finalise the upgrade with `selvedge cluster finalise`"
            )));
        }
        _ => return Err(is_pushed(name)),
    }
    if let Some(local) = draft.state.local_directory().filter(|local| local.id == user.directory) {
        let fields = GroupFields { display_name: name.to_owned(), members: vec![user.id()], ..Default::default() };
        return group::create_in(draft, local.id(), &fields);
    }
    check_name(name)?;
    let list = spec::Group { name: name.to_owned(), users: vec![user.user_name.clone()], ..Default::default() };
    user_list::put(draft, &list, Some(vec![listed(user)]))?;
    revision::next(draft, &format!("changed the groups of `{}`", user.user_name));
    Ok(())
}

fn listed(user: &User) -> Reference {
    Reference { kind: "User".to_owned(), id: user.id, name: user.user_name.clone(), ..Reference::default() }
}

fn check_has_no_twin(state: &State, group: &Group) -> Result<(), Rejected> {
    match state.editable_groups(&group.display_name).len() {
        ..=1 => Ok(()),
        _ => Err(conflict(format!("two groups are called `{}`: delete one of them first", group.display_name))),
    }
}

fn is_pushed(name: &str) -> Rejected {
    conflict(format!("the group `{name}` belongs to a directory: add the user there, or choose another name"))
}

fn only_local_users(group: &Group, detail: &str) -> Rejected {
    invalid(format!("with a role, the group `{}` can have only local users: {detail}", group.display_name))
}

impl State {
    /// The groups that a name means when a user's groups are changed: two if it is the bare name of twins.
    pub fn editable_groups(&self, written: &str) -> Vec<Group> {
        self.editable_group_ids(written).into_iter().filter_map(|id| self.by_id(id)).collect()
    }

    /// Like [`State::editable_groups`], without decoding the rows.
    pub fn editable_group_ids(&self, written: &str) -> Vec<Id> {
        let name = self.without_local_prefix(written);
        let local = self.local_directory().and_then(|it| self.find_id(Table::Group, &IndexKey::scoped(it.id(), name)));
        let list = self
            .find_id(Table::Group, &IndexKey::name(name))
            .filter(|_| self.supports(Feature::LocalGroups) && (name == written || local.is_none()));
        local.into_iter().chain(list).collect()
    }

    /// The local group that a `kind: Group` of this name stands for. The bare name of twins means the list.
    pub(crate) fn local_group(&self, name: &str) -> Option<Group> {
        self.editable_groups(name).pop().filter(|group| group.is_local)
    }

    /// A name without `local/`.
    pub fn without_local_prefix<'a>(&self, name: &'a str) -> &'a str {
        let bare =
            name.split_once('/').filter(|(prefix, _)| self.local_directory().is_some_and(|it| it.name == *prefix));
        bare.map_or(name, |(_, bare)| bare)
    }
}
