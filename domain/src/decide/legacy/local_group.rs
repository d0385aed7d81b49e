//! Groups up to cluster version 4, which stored those of the local directory without a list of members, and so without
//! a history. A group moved between the two forms when it had to.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use crate::command::{ChangeGroup, GroupMembers};
use crate::decide::people::local::{self, conflict};
use crate::decide::people::local_group::{check_has_no_twin, listed, only_local_users};
use crate::decide::people::{end_date, group, user_list};
use crate::decide::policy::revision;
use crate::decide::policy::rollback::Rollback;
use crate::decide::{Draft, check_name};
use crate::end_date::{has_passed, is_later};
use crate::limits::LISTED_USERS_MAX;
use crate::rows::{AdminRole, Group, Reference, Replaced, Revision, User};
use crate::state::{IndexKey, Table, decoded};
use crate::{Event, Feature, Id, Rejected, State, spec};

/// The group without a list that a `kind: Group` of this name stands for. The bare name of twins means the other.
pub(crate) fn named(state: &State, name: &str) -> Option<Group> {
    if state.supports(Feature::OneGroupKind) {
        return None;
    }
    state.editable_groups(name).pop().filter(|group| group.is_local)
}

/// Applies a `kind: Group` that has the name of a local group.
pub(crate) fn put(draft: &mut Draft, old: Group, new: &spec::Group) -> Result<(), Rejected> {
    let directory = local::directory(draft).id();
    let local_user =
        |name: &String| draft.state.user_named(name).ok().filter(|user| user.directory == old.directory)?.id;
    let Some(ids) = new.users.iter().map(local_user).collect::<Option<Vec<Id>>>() else {
        let name = into_list(draft, old)?.display_name;
        return user_list::put(draft, &spec::Group { name, ..new.clone() }, None, None);
    };
    draft.need_role(old.role(), || format!("changing the members of `{}`", old.display_name))?;
    draft.ids.push(old.id());
    let written = end_date::of_members(new)?;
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
    end_date::put_local(draft, old.id(), &dates)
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
        return user_list::put(draft, then, restored, None);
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
    end_date::forget_members(draft, &list, &removed);
    let group = Group { directory, is_local: true, users: Vec::new(), ..list };
    draft.emit(Event::GroupPut(group.clone()));
    revision::next(draft, "the group was given a role");
    Ok(group)
}

/// Makes a list of a local group, so that it can have users of other directories.
pub(crate) fn into_list(draft: &mut Draft, group: Group) -> Result<Group, Rejected> {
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

/// The members of the local groups that were deleted since the last revision, by group number; at most one more than a
/// list can have.
pub(crate) fn members_of_deleted_groups(draft: &Draft) -> BTreeMap<u32, Vec<Reference>> {
    let is_deleted = |key: &[u8]| draft.state.stored(Table::Group, key).is_none();
    let deleted = draft.since_revision().filter(|(row, _)| row.table == Table::Group as u8 && is_deleted(&row.key));
    let groups = deleted.filter_map(|(_, before)| before.as_deref()).map(decoded::<Group>);
    let mut members =
        BTreeMap::from_iter(groups.filter(|group| group.is_local).map(|group| (group.number, Vec::new())));
    if members.is_empty() {
        return members;
    }
    // Users keep the numbers of deleted groups.
    for user in draft.state.rows::<User>() {
        for number in &user.groups {
            let Some(listed) = members.get_mut(number).filter(|it| it.len() <= LISTED_USERS_MAX) else { continue };
            listed.push(Reference {
                kind: "User".to_owned(),
                id: user.id,
                expires_ms: user.member_until_ms(*number),
                name: user.user_name.clone(),
                ..Reference::default()
            });
        }
    }
    members
}

/// A deleted local group with its members, if a rollback can bring it back as a list.
pub(crate) fn deleted_local_group(
    state: &State,
    mut group: Group,
    members: &mut BTreeMap<u32, Vec<Reference>>,
) -> Option<Replaced> {
    let name = group.display_name.clone();
    if !group.is_local || check_name(&name).is_err() || state.is_taken::<Group>(IndexKey::name(&name), None) {
        return None;
    }
    group.users = members.remove(&group.number)?;
    (group.users.len() <= LISTED_USERS_MAX).then(|| Replaced {
        table: Table::Group as u32,
        id: group.id,
        name,
        row: group.encode_to_vec(),
        deleted: true,
        ..Replaced::default()
    })
}

/// In the state of an earlier revision, a deleted local group appears as a list, back to its creation, of which there is
/// no revision. Returns false for other rows. `next` is the revision after the earlier one.
pub(crate) fn undo_deleted(earlier: &mut State, replaced: &Replaced, next: &Revision) -> bool {
    let mut group: Group = decoded(&replaced.row);
    if !group.is_local {
        return false;
    }
    if group.created_ms > next.time_ms {
        earlier.put_stored(Table::Group, &group.id().key(), None);
        return true;
    }
    let users = match replaced.deleted {
        true => Some(std::mem::take(&mut group.users)),
        false => earlier.by_id::<Group>(group.id()).map(|list| list.users),
    };
    if let Some(users) = users {
        earlier.put(&Group { directory: None, is_local: false, role: 0, users, ..group });
    }
    true
}
