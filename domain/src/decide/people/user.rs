//! Users, as pushed by directories.

use super::{account, bar, claims};
use crate::command::{ActorKind, Rejected, RejectedCode, ReplaceUser, UserFields};
use crate::decide::policy::approval;
use crate::decide::{Draft, check_version, invalid, not_found, register};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::{NAME_CHARS_MAX, SCIM_BYTES_MAX};
use crate::rows::{HolderKind, User};
use crate::state::{IndexKey, Table};

pub(crate) fn create(draft: &mut Draft, fields: &UserFields) -> Result<(), Rejected> {
    let directory = draft.need_directory()?;
    let user = insert(draft, directory, fields)?;
    draft.ids.push(user.id());
    Ok(())
}

/// Creates a user in a directory.
pub(crate) fn insert(draft: &mut Draft, directory: Id, fields: &UserFields) -> Result<User, Rejected> {
    let user = insert_unbound(draft, directory, fields)?;
    register::arrive(draft, HolderKind::User, user.id(), None);
    Ok(user)
}

/// Creates a user. The caller must then tell the name register.
pub(crate) fn insert_unbound(draft: &mut Draft, directory: Id, fields: &UserFields) -> Result<User, Rejected> {
    check(draft, directory, fields, None)?;
    let id = draft.next_id();
    let number = draft.state.meta.user_number_next;
    draft.state.meta.user_number_next += 1;
    let now_ms = draft.now_ms();
    let mut user = User {
        id: Some(id),
        number,
        directory: Some(directory),
        user_name: fields.user_name.clone(),
        external_id: fields.external_id.clone(),
        display_name: fields.display_name.clone(),
        active: fields.active,
        groups: Vec::new(),
        generation: 1,
        attributes: fields.attributes.clone(),
        created_ms: now_ms,
        modified_ms: now_ms,
        version: 1,
        vouched_epoch: 0,
        disabled: false,
        disabled_by: 0,
        sign_outs: 0,
        suspended: false,
        expires_ms: 0,
        expired: false,
        membership_ends: Vec::new(),
    };
    bar::inherit(draft.state, &mut user);
    draft.emit(Event::UserPut(user.clone()));
    Ok(user)
}

pub(crate) fn replace(draft: &mut Draft, replace: &ReplaceUser) -> Result<(), Rejected> {
    let ReplaceUser { id, version, fields, keeps_active } = replace;
    let directory = draft.need_directory()?;
    let user = owned(draft, directory, *id)?;
    check_version(*version, user.version)?;
    // A push from the directory vouches for the user, even if it changes nothing.
    let releases = draft.state.is_held(*id, user.vouched_epoch);
    let ends_suspension = user.suspended && (fields.active || !keeps_active);
    let version = user.version;
    update(draft, directory, User { suspended: user.suspended && !ends_suspension, ..user }, fields, releases)?;
    // A repeated deactivation changes nothing else.
    if ends_suspension && let Some(user) = draft.state.by_id::<User>(*id).filter(|user| user.version == version) {
        draft.emit(Event::UserPut(User { suspended: false, ..user }));
    }
    Ok(())
}

/// Replaces a user's fields. `releases` ends their quarantine after a restore.
pub(crate) fn update(
    draft: &mut Draft,
    directory: Id,
    mut user: User,
    fields: &UserFields,
    releases: bool,
) -> Result<(), Rejected> {
    check(draft, directory, fields, Some(&user))?;
    let before = user.clone();
    if releases {
        user.vouched_epoch = draft.state.position().epoch;
    }
    let id = user.id();
    let changes_hands = account::changes_hands(draft.state, &user, &fields.external_id);
    if changes_hands || (user.active && !fields.active) {
        user.generation += 1;
    }
    let is_renamed = user.user_name != fields.user_name;
    // A sync moves a leaver aside when an account is recreated, where other directories delete the user.
    if is_renamed && draft.actor.kind == ActorKind::Directory {
        // The user keeps their ID, so the bar takes that of the next event, which creates nothing.
        bar::keep(draft, &user, draft.next_id());
    }
    let mut old_identity = None;
    if is_renamed || user.external_id != fields.external_id {
        old_identity = draft.state.identity(HolderKind::User, id);
        register::give_up(draft, HolderKind::User, id, Some((&fields.user_name, &fields.external_id)));
    }
    let mut changed = releases || user.active != fields.active;
    user.active = fields.active;
    for (is, should) in [
        (&mut user.user_name, &fields.user_name),
        (&mut user.external_id, &fields.external_id),
        (&mut user.display_name, &fields.display_name),
        (&mut user.attributes, &fields.attributes),
    ] {
        if is != should {
            is.clone_from(should);
            changed = true;
        }
    }
    if changed {
        user.version += 1;
        user.modified_ms = draft.now_ms();
        if old_identity.is_some() {
            bar::inherit(draft.state, &mut user);
        }
        if before.is_enabled() != user.is_enabled() {
            approval::end_all(draft, user.id(), "the user was disabled");
        }
        claims::user_changed(draft, &before, &user);
        draft.emit(Event::UserPut(user));
    }
    if before.active && !fields.active {
        super::twin::shut_out(draft, &before);
    }
    if changes_hands {
        account::void(draft, id);
    }
    if let Some(old) = &old_identity {
        register::arrive(draft, HolderKind::User, id, Some(old));
    }
    Ok(())
}

pub(crate) fn delete(draft: &mut Draft, id: Id, version: Option<u64>) -> Result<(), Rejected> {
    let directory = draft.need_directory()?;
    let user = owned(draft, directory, id)?;
    check_version(version, user.version)?;
    remove(draft, user.clone());
    super::twin::shut_out(draft, &user);
    Ok(())
}

pub(crate) fn remove(draft: &mut Draft, user: User) {
    bar::keep(draft, &user, user.id());
    register::give_up(draft, HolderKind::User, user.id(), None);
    draft.emit(Event::Deleted(Deleted { table: Table::User as u32, id: user.id, name: user.user_name }));
}

fn owned(draft: &Draft, directory: Id, id: Id) -> Result<User, Rejected> {
    draft.state.by_id::<User>(id).filter(|user| user.directory == Some(directory)).ok_or_else(|| not_found("user", id))
}

fn check(draft: &Draft, directory: Id, fields: &UserFields, is: Option<&User>) -> Result<(), Rejected> {
    let length = fields.user_name.chars().count();
    if length == 0 || length > NAME_CHARS_MAX * 2 || fields.user_name.chars().any(char::is_control) {
        return Err(invalid("`userName` must have 1 to 256 characters, none of them control characters"));
    }
    if fields.attributes.len() + fields.display_name.len() + fields.external_id.len() > SCIM_BYTES_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("the attributes of a user must not exceed {SCIM_BYTES_MAX} bytes"),
        ));
    }
    // Only the name is unique: directories may give several users the same `externalId`, as Microsoft's examples do.
    let is_new = is.is_none_or(|user| user.user_name != fields.user_name);
    if is_new && draft.state.is_taken::<User>(IndexKey::scoped(directory, &fields.user_name), is.map(User::id)) {
        return Err(Rejected::new(RejectedCode::Conflict, format!("user `{}` already exists", fields.user_name)));
    }
    Ok(())
}
