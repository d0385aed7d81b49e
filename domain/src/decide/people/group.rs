//! Groups and their members.

use std::collections::{BTreeMap, BTreeSet};

use super::claims;
use crate::command::{ActorKind, ChangeGroup, GroupFields, Rejected, RejectedCode};
use crate::decide::{Draft, check_version, invalid, not_found, register};
use crate::event::{Deleted, Event, MembersChanged};
use crate::id::Id;
use crate::limits::{MEMBERS_CHANGE_MAX, NAME_CHARS_MAX, SCIM_BYTES_MAX};
use crate::rows::{AdminRole, Group, HolderKind, Members, User};
use crate::state::{IndexKey, Table};

pub(crate) fn create(draft: &mut Draft, fields: &GroupFields) -> Result<(), Rejected> {
    let directory = draft.need_directory()?;
    create_in(draft, directory, fields)
}

pub(crate) fn create_in(draft: &mut Draft, directory: Id, fields: &GroupFields) -> Result<(), Rejected> {
    check_display_name(draft, directory, &fields.display_name, None)?;
    check_external_id(&fields.external_id)?;
    let members = users(draft, directory, &fields.members)?;
    let id = draft.next_id();
    let number = draft.state.meta.group_number_next;
    draft.state.meta.group_number_next += 1;
    let now_ms = draft.now_ms();
    draft.emit(Event::GroupPut(Group {
        id: Some(id),
        number,
        directory: Some(directory),
        display_name: fields.display_name.clone(),
        external_id: fields.external_id.clone(),
        created_ms: now_ms,
        modified_ms: now_ms,
        version: 1,
        role: AdminRole::Unspecified as i32,
        users: Vec::new(),
        denied_names: Vec::new(),
        disabled: false,
        is_kept: false,
        is_local: false,
    }));
    draft.ids.push(id);
    if !members.is_empty() {
        draft.emit(MembersChanged::event(draft.state, id, members.into_keys().collect(), Vec::new()));
    }
    register::arrive(draft, HolderKind::Group, id, None);
    Ok(())
}

pub(crate) fn change(draft: &mut Draft, change: &ChangeGroup) -> Result<(), Rejected> {
    let directory = draft.need_directory()?;
    change_in(draft, directory, change)
}

pub(crate) fn change_in(draft: &mut Draft, directory: Id, change: &ChangeGroup) -> Result<(), Rejected> {
    let group = owned(draft, directory, change.id)?;
    check_version(change.version, group.version)?;
    if let Some(name) = &change.display_name {
        check_display_name(draft, directory, name, Some(change.id))?;
    }
    check_external_id(change.external_id.as_deref().unwrap_or_default())?;
    let (mut added, removed) = members_after(draft, directory, group.number, change)?;
    if draft.departed_maker.is_some()
        && (group.role() != AdminRole::Unspecified || draft.state.is_lead_group(&group))
        && !removed.is_empty()
        && draft.actor.kind == ActorKind::Directory
    {
        // Refusing the whole change would leave the role with those who are to lose it.
        added.clear();
    }
    super::end_date::members_change(draft, &group, &mut added, &removed);
    let mut changed = Group {
        display_name: change.display_name.clone().unwrap_or_else(|| group.display_name.clone()),
        external_id: change.external_id.clone().unwrap_or_else(|| group.external_id.clone()),
        // A directory that writes to a group takes it over.
        is_local: group.is_local && draft.actor.kind != ActorKind::Directory,
        is_kept: false,
        users: Vec::new(),
        ..group.clone()
    };
    let mut still_denied = Vec::new();
    if !change.has_nested_group {
        register::former_members::remove(draft, change.id, &change.remove);
    } else if draft.state.denying(change.id).is_some() {
        still_denied
            .extend(removed.iter().filter_map(|user| draft.state.find_id(Table::User, &IndexKey::Number(*user))));
    }
    if changed == group && added.is_empty() && removed.is_empty() {
        return Ok(());
    }
    changed.version += 1;
    changed.modified_ms = draft.now_ms();
    let mut old_identity = None;
    if (&changed.display_name, &changed.external_id) != (&group.display_name, &group.external_id) {
        changed.denied_names = draft.state.denied_names(&group);
        old_identity = draft.state.identity(HolderKind::Group, change.id);
        register::give_up(draft, HolderKind::Group, change.id, Some((&changed.display_name, &changed.external_id)));
    }
    draft.emit(Event::GroupPut(changed));
    if !added.is_empty() || !removed.is_empty() {
        draft.emit(MembersChanged::event(draft.state, change.id, added, removed));
    }
    register::former_members::hold(draft, change.id, still_denied);
    if let Some(old) = &old_identity {
        register::arrive(draft, HolderKind::Group, change.id, Some(old));
    }
    Ok(())
}

/// Users who join and users who leave. A partial change reads only the users that it names: a group may contain
/// everybody.
fn members_after(
    draft: &Draft,
    directory: Id,
    group: u32,
    change: &ChangeGroup,
) -> Result<(Vec<u32>, Vec<u32>), Rejected> {
    let add = users(draft, directory, &change.add)?;
    let remove = users(draft, directory, &change.remove)?;
    let Some(members) = &change.members else {
        let is = |groups: &[u32]| groups.binary_search(&group).is_ok();
        let added = add.iter().filter(|(number, groups)| !is(groups) && !remove.contains_key(number));
        let removed = remove.iter().filter(|(_, groups)| is(groups));
        return Ok((added.map(|(number, _)| *number).collect(), removed.map(|(number, _)| *number).collect()));
    };
    let is: BTreeSet<u32> =
        draft.state.rows_under::<Members>(&group.to_be_bytes()).flat_map(|chunk| chunk.users).collect();
    let mut will: BTreeSet<u32> = users(draft, directory, &members.ids)?.into_keys().chain(add.into_keys()).collect();
    will.retain(|number| !remove.contains_key(number));
    Ok((will.difference(&is).copied().collect(), is.difference(&will).copied().collect()))
}

pub(crate) fn delete(draft: &mut Draft, id: Id, version: Option<u64>) -> Result<(), Rejected> {
    let directory = draft.need_directory()?;
    let group = owned(draft, directory, id)?;
    check_version(version, group.version)?;
    register::give_up(draft, HolderKind::Group, id, None);
    draft.emit(Event::Deleted(Deleted { table: Table::Group as u32, id: Some(id), name: group.display_name }));
    if !group.is_local {
        claims::group_deleted(draft, directory);
    }
    Ok(())
}

fn owned(draft: &Draft, directory: Id, id: Id) -> Result<Group, Rejected> {
    draft
        .state
        .by_id::<Group>(id)
        .filter(|group| group.directory == Some(directory))
        .ok_or_else(|| not_found("group", id))
}

/// Numbers of users, each with the numbers of their groups. Unknown members are skipped: they must not block the rest
/// of the change, which may remove someone's access.
fn users(draft: &Draft, directory: Id, ids: &[Id]) -> Result<BTreeMap<u32, Vec<u32>>, Rejected> {
    if ids.len() > MEMBERS_CHANGE_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("too many members: at most {MEMBERS_CHANGE_MAX} at once"),
        ));
    }
    let users = ids.iter().filter_map(|id| draft.state.by_id::<User>(*id));
    Ok(users.filter(|user| user.directory == Some(directory)).map(|user| (user.number, user.groups)).collect())
}

fn check_external_id(id: &str) -> Result<(), Rejected> {
    match id.len() {
        ..=SCIM_BYTES_MAX => Ok(()),
        _ => Err(Rejected::new(RejectedCode::Limit, format!("`externalId` must have at most {SCIM_BYTES_MAX} bytes"))),
    }
}

pub(super) fn check_characters(name: &str) -> Result<(), Rejected> {
    let length = name.chars().count();
    if length == 0 || length > NAME_CHARS_MAX * 2 || name.chars().any(char::is_control) {
        return Err(invalid("`displayName` must have 1 to 256 characters, none of them control characters"));
    }
    Ok(())
}

fn check_display_name(draft: &Draft, directory: Id, name: &str, own: Option<Id>) -> Result<(), Rejected> {
    check_characters(name)?;
    let other = draft.state.find::<Group>(IndexKey::scoped(directory, name)).is_some_and(|group| group.id != own);
    if other {
        return Err(Rejected::new(RejectedCode::Conflict, format!("group `{name}` already exists")));
    }
    Ok(())
}
