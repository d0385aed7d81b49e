//! Groups that were created here: adding and removing single members, and roles.
//!
//! Files, invitations, imports and forms all edit the same list of members, which [`user_list`] stores. While a group
//! that invitations created has only local users, it belongs to the local directory, whose SCIM client may take it over.
//!
//! **Invariant:** a group with a role belongs to the local directory, so no other directory decides who is an
//! administrator.
//! **Invariant:** a group of the local directory is never pruned.

use std::collections::{BTreeMap, BTreeSet};

use super::local::{self, conflict};
use super::{group, user_list};
use crate::command::{ChangeGroup, GroupChanges};
use crate::decide::policy::revision;
use crate::decide::{Draft, check_name, invalid, not_found, register};
use crate::end_date::has_passed;
use crate::limits::{GROUP_CHANGES_MAX, GROUP_USERS_MAX};
use crate::policy::is_there;
use crate::rows::{AdminRole, Group, HolderKind, Reference, User};
use crate::state::{IndexKey, Table, Unnamed};
use crate::{Event, Id, Rejected, RejectedCode, State, spec};

/// Adds a user to groups, which are created if they are missing, and removes the user from others.
pub(crate) fn regroup(draft: &mut Draft, user: &User, changes: &GroupChanges) -> Result<(), Rejected> {
    if changes.add.len() + changes.remove.len() > GROUP_CHANGES_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("at most {GROUP_CHANGES_MAX} groups at once")));
    }
    for written in &changes.add {
        match draft.state.editable_groups(written).into_iter().next() {
            Some(group) => set_member(draft, group, user, true)?,
            None => {
                create(draft, written, user)?;
                revision::next(draft, &format!("changed the groups of `{}`", user.user_name));
            }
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
    draft.need_role(group.role(), || format!("adding a member to `{}`", group.display_name))?;
    if let Some(directory) = group.directory.filter(|_| group.is_pushed()) {
        let add = users.iter().map(|user| user.id()).collect();
        return group::change_in(draft, directory, &ChangeGroup { id: group.id(), add, ..Default::default() });
    }
    let before = group.users.len();
    add_entries(draft, &mut group, users);
    store_list(draft, group, before)
}

/// Moves a group to the local directory, so that it can have a role.
pub(crate) fn into_local(draft: &mut Draft, list: Group) -> Result<Group, Rejected> {
    check_has_no_twin(draft.state, &list)?;
    let group = Group { directory: local::directory(draft).id, is_local: true, is_kept: true, ..list };
    if let Some(other) = first_outsider(draft.state, &group) {
        return Err(only_local_users(&group, &format!("`{}` is not a local user", other.name)));
    }
    draft.emit(Event::GroupPut(group.clone()));
    revision::next(draft, "the group was given a role");
    Ok(group)
}

/// Takes a changed group out of the local directory if it no longer fits there.
pub(crate) fn placed(state: &State, group: Group) -> Result<Group, Rejected> {
    if group.directory.is_none() || (group.is_kept && first_outsider(state, &group).is_none()) {
        return Ok(group);
    }
    match group.role() {
        AdminRole::Unspecified => {}
        _ if group.is_kept => return Err(only_local_users(&group, "add each with `selvedge user create` first")),
        _ => return Err(invalid(format!("group `{}` has a role, so `prune` must be false", group.display_name))),
    }
    if state.is_taken::<Group>(IndexKey::name(&group.display_name), group.id) {
        return Err(has_twin(&group));
    }
    Ok(Group { directory: None, is_local: false, ..group })
}

/// A member who is, or could turn out to be, a user of another directory than the group's.
fn first_outsider<'a>(state: &State, group: &'a Group) -> Option<&'a Reference> {
    // The directory is the third field.
    let is_outsider = |id: Id| state.head::<User>(Table::User, id, 3).is_some_and(|it| it.directory != group.directory);
    group.users.iter().find(|listed| listed.id.is_none_or(is_outsider))
}

fn set_member(draft: &mut Draft, group: Group, user: &User, joins: bool) -> Result<(), Rejected> {
    let is_at_home = group.directory == user.directory;
    if joins && is_at_home {
        draft.need_role(group.role(), || format!("adding a member to `{}`", group.display_name))?;
    }
    if let Some(directory) = group.directory.filter(|_| group.is_pushed() && (is_at_home || !joins)) {
        let (add, remove) = if joins { (vec![user.id()], Vec::new()) } else { (Vec::new(), vec![user.id()]) };
        group::change_in(draft, directory, &ChangeGroup { id: group.id(), add, remove, ..Default::default() })?;
        // Around an expiry, the member list may already be as requested.
        if has_passed(user.member_until_ms(group.number), draft.now_ms()) {
            super::end_date::forget_members(draft, &group, &[user.id()]);
        }
        return Ok(());
    }
    if group.is_pushed() {
        return Err(is_pushed(&group.display_name));
    }
    let mut list = group;
    let before = list.users.len();
    if joins {
        list.users.retain(|listed| listed.id != user.id || !has_passed(listed.expires_ms, draft.now_ms()));
    }
    if !joins {
        register::former_members::remove(draft, list.id(), &[user.id()]);
    }
    if list.users.iter().any(|listed| listed.id == user.id) == joins {
        return Ok(());
    }
    if joins {
        add_entries(draft, &mut list, &[user]);
    } else {
        list.users.retain(|listed| listed.id != user.id);
    }
    store_list(draft, list, before)?;
    revision::next(draft, &format!("changed the groups of `{}`", user.user_name));
    Ok(())
}

/// Adds those of some users whom a list lacks. Each replaces the entry of a deleted user whose name they took.
fn add_entries(draft: &mut Draft, list: &mut Group, users: &[&User]) {
    let mut members = BTreeSet::from_iter(list.users.iter().map(|listed| listed.id));
    let mut entries = Vec::new();
    let mut heirs = BTreeMap::new();
    for user in users.iter().filter(|user| members.insert(user.id)) {
        register::note(draft, HolderKind::User, user.id());
        let earlier = draft.state.holders(HolderKind::User, &user.user_name);
        let predecessors = draft.state.predecessors([user.id()]).into_iter().filter(|id| earlier.contains(id));
        heirs.extend(predecessors.map(|id| (Some(id), entries.len())));
        entries.push(listed(user));
    }
    for replaced in list.users.extract_if(.., |listed| heirs.contains_key(&listed.id) && !is_there(draft.state, listed))
    {
        // Their other heirs stay restricted.
        let entry = &mut entries[heirs[&replaced.id]];
        entry.namesakes.extend(replaced.holders());
        entry.replace_holders(|id| id);
    }
    list.users.extend(entries);
}

/// `before` is the number of users that it listed so far. A migrated group may exceed the limit, but cannot grow then.
fn store_list(draft: &mut Draft, list: Group, before: usize) -> Result<(), Rejected> {
    if list.users.len() > GROUP_USERS_MAX.max(before) {
        let message = format!("group `{}` can have at most {GROUP_USERS_MAX} users", list.display_name);
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let list = placed(draft.state, list)?;
    user_list::store(draft, &list);
    Ok(())
}

/// Creates a group with one member. The caller begins the next revision.
fn create(draft: &mut Draft, written: &str, user: &User) -> Result<(), Rejected> {
    let name = draft.state.without_local_prefix(written);
    if name.is_empty() || name.trim() != name || name.contains('/') {
        return Err(invalid("a local group's name must not be empty, contain `/`, or begin or end with a space"));
    }
    if name == written && draft.state.group_id_named(name) != Err(Unnamed::Unknown) {
        return Err(is_pushed(name));
    }
    let local = draft.state.local_directory().filter(|local| local.id == user.directory);
    let member = draft.state.exact_name(HolderKind::User, user.id());
    let mut list = spec::Group { name: name.to_owned(), users: vec![member], ..Default::default() };
    match local {
        Some(local) => (list.name, list.prune) = (format!("{}/{name}", local.name), Some(false)),
        None => check_name(name)?,
    }
    user_list::put(draft, &list, Some(Vec::new()), None)
}

pub(crate) fn listed(user: &User) -> Reference {
    Reference { kind: "User".to_owned(), id: user.id, name: user.user_name.clone(), ..Reference::default() }
}

fn check_has_no_twin(state: &State, group: &Group) -> Result<(), Rejected> {
    match state.editable_groups(&group.display_name).len() {
        ..=1 => Ok(()),
        _ => Err(has_twin(group)),
    }
}

fn has_twin(group: &Group) -> Rejected {
    conflict(format!("two groups are called `{}`: delete one of them first", group.display_name))
}

fn is_pushed(name: &str) -> Rejected {
    conflict(format!("the group `{name}` belongs to a directory: add the user there, or choose another name"))
}

fn only_local_users(group: &Group, detail: &str) -> Rejected {
    invalid(format!("with a role, the group `{}` can have only local users: {detail}", group.display_name))
}

impl State {
    /// The groups that are configuration objects.
    pub fn listed_groups(&self) -> impl Iterator<Item = Group> + '_ {
        let local = self.local_directory();
        let directories = [Id::default()].into_iter().chain(local.map(|it| it.id()));
        directories.flat_map(|id| self.rows_of::<Group>(id, 0)).filter(Group::has_list)
    }

    /// The configuration object that a `kind: Group` of this name stands for.
    pub fn listed_group(&self, name: &str) -> Option<Group> {
        self.by_id::<Group>(self.editable_group_ids(name).pop()?).filter(Group::has_list)
    }

    /// A group as users write it.
    pub fn group_spec(&self, group: &Group) -> spec::Group {
        spec::Group {
            name: self.unique_name(group),
            users: group.users.iter().map(|user| crate::policy::name_now(self, user)).collect(),
            expires: self.member_end_dates(group),
            prune: group.is_kept.then_some(false),
            ..spec::Group::default()
        }
    }

    /// The groups that a name means when a user's groups are changed: two if it is the bare name of twins.
    pub fn editable_groups(&self, written: &str) -> Vec<Group> {
        self.editable_group_ids(written).into_iter().filter_map(|id| self.by_id(id)).collect()
    }

    /// Like [`State::editable_groups`], without decoding the rows.
    pub fn editable_group_ids(&self, written: &str) -> Vec<Id> {
        let name = self.without_local_prefix(written);
        let local = self.local_directory().and_then(|it| self.find_id(Table::Group, &IndexKey::scoped(it.id(), name)));
        let list = self.find_id(Table::Group, &IndexKey::name(name)).filter(|_| name == written || local.is_none());
        local.into_iter().chain(list).collect()
    }

    /// A name without `local/`.
    pub fn without_local_prefix<'a>(&self, name: &'a str) -> &'a str {
        let bare =
            name.split_once('/').filter(|(prefix, _)| self.local_directory().is_some_and(|it| it.name == *prefix));
        bare.map_or(name, |(_, bare)| bare)
    }
}
