//! What administrators do to the users of the local directory.
//!
//! **Invariant:** inviting, resetting, regrouping or deleting a user needs every permission that the user has or would get.

use crate::command::{
    AddUser, ChangeGroup, ChangeUser, GroupChanges, GroupFields, Invite, Rejected, RejectedCode, UserChange, UserFields,
};
use crate::event::Event;
use crate::id::Id;
use crate::limits::{CODE_DAYS_MAX, GROUP_CHANGES_MAX};
use crate::permission::Permission;
use crate::rows::{Account, AdminRole, Directory, Group, Invitation, User};
use crate::state::{IndexKey, State, Unnamed};

use super::{Draft, check_sha256, group, invalid, maker, not_found, user};

const NAME: &str = "local";

pub(super) fn add(draft: &mut Draft, add: &AddUser) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    if add.user_name.trim() != add.user_name || add.user_name.contains('/') {
        return Err(invalid("a user's name must not contain `/`, or begin or end with a space"));
    }
    let directory = directory(draft);
    let fields = UserFields {
        user_name: add.user_name.clone(),
        display_name: add.display_name.clone(),
        active: true,
        attributes: "{}".to_owned(),
        ..UserFields::default()
    };
    if draft.state.user_named(&add.user_name).is_ok_and(|other| other.directory != directory.id) {
        return Err(conflict(format!("another directory has the user `{}`: choose another name", add.user_name)));
    }
    let user = user::insert(draft, directory.id(), &fields)?;
    regroup(draft, &directory, user.id(), &GroupChanges { add: add.groups.clone(), remove: Vec::new() })?;
    invite(draft, &directory, user.id(), &add.invite)?;
    draft.ids = vec![user.id()];
    Ok(())
}

pub(super) fn change(draft: &mut Draft, ChangeUser { user, change }: &ChangeUser) -> Result<(), Rejected> {
    let change = change.as_ref().ok_or_else(|| invalid("nothing to change"))?;
    draft.need(if matches!(change, UserChange::Unlock(())) { Permission::Disable } else { Permission::Manage })?;
    let user = draft.state.by_id::<User>(*user).ok_or_else(|| not_found("user", user))?;
    let directory = draft.state.local_directory().filter(|local| local.id == user.directory);
    let directory = directory.ok_or_else(|| {
        conflict(format!("`{}` is not a user of the local directory: change them in their own", user.user_name))
    })?;
    for role in draft.state.roles_of(&user) {
        draft.need_role(role, || format!("changing the administrator `{}`", user.user_name))?;
    }
    match change {
        UserChange::Reset(new) => {
            if !user.active {
                return Err(conflict(format!(
                    "`{}` was deleted or deactivated: push them again, or delete and add them",
                    user.user_name
                )));
            }
            invite(draft, &directory, user.id(), new)?;
            // After a restore, this vouches for the user.
            let vouched_epoch = draft.state.position().epoch;
            draft.emit(Event::UserPut(User { generation: user.generation + 1, vouched_epoch, ..user }));
        }
        UserChange::Groups(changes) => regroup(draft, &directory, user.id(), changes)?,
        UserChange::Unlock(()) => {
            if let Some(account) = draft.state.by_id::<Account>(user.id()).filter(|account| account.attempts > 0) {
                draft.emit(Event::AccountPut(Account { attempts: 0, locked_until_ms: 0, ..account }));
            }
        }
        UserChange::Delete(()) => user::remove(draft, user),
    }
    Ok(())
}

/// The local directory, which is created for its first user.
fn directory(draft: &mut Draft) -> Directory {
    if let Some(directory) = draft.state.local_directory() {
        return directory;
    }
    let mut name = NAME.to_owned();
    for number in 2.. {
        if draft.state.find::<Directory>(IndexKey::name(&name)).is_none() {
            break;
        }
        name = format!("{NAME}-{number}");
    }
    let directory = Directory { id: Some(draft.next_id()), name, is_local: true, ..Directory::default() };
    draft.emit(Event::DirectoryPut(directory.clone()));
    directory
}

/// Replaces the user's credentials with an invitation.
fn invite(draft: &mut Draft, directory: &Directory, user: Id, invite: &Invite) -> Result<(), Rejected> {
    check_sha256(&invite.secret_sha256)?;
    if draft.state.find::<Account>(IndexKey::secret(&invite.secret_sha256)).is_some() {
        return Err(conflict("the secret is already in use".to_owned()));
    }
    if !(1..=CODE_DAYS_MAX * 86_400_000).contains(&invite.life_ms) {
        return Err(invalid(format!(
            "the lifetime of an invitation must be between 1 second and {CODE_DAYS_MAX} days"
        )));
    }
    let was_owner = draft.state.by_id::<Account>(user).is_some_and(|account| account.is_owner);
    let is_owner = invite.is_owner.unwrap_or(was_owner);
    if is_owner {
        draft.need_role(AdminRole::Owner, || "inviting an owner".to_owned())?;
    } else if directory.login.is_some() && !was_owner {
        let name = &directory.name;
        return Err(conflict(format!(
            "the users of `{name}` sign in at its identity provider; only owners are invited"
        )));
    }
    let invitation = Invitation {
        secret_sha256: invite.secret_sha256.clone(),
        expires_ms: draft.now_ms() + invite.life_ms,
        maker: maker::actor(draft),
    };
    let account = Account { id: Some(user), is_owner, invitation: Some(invitation), ..Account::default() };
    draft.emit(Event::AccountPut(account));
    Ok(())
}

fn regroup(draft: &mut Draft, directory: &Directory, user: Id, changes: &GroupChanges) -> Result<(), Rejected> {
    if changes.add.len() + changes.remove.len() > GROUP_CHANGES_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("at most {GROUP_CHANGES_MAX} groups at once")));
    }
    let prefix = format!("{}/", directory.name);
    let added = changes.add.iter().map(|name| (name, true));
    for (written, joins) in added.chain(changes.remove.iter().map(|name| (name, false))) {
        let name = written.strip_prefix(&prefix).unwrap_or(written);
        match draft.state.find::<Group>(IndexKey::scoped(directory.id(), name)) {
            Some(row) => {
                if joins {
                    draft.need_role(row.role(), || format!("adding a member to `{name}`"))?;
                }
                let (add, remove) = if joins { (vec![user], Vec::new()) } else { (Vec::new(), vec![user]) };
                group::change_in(
                    draft,
                    directory.id(),
                    &ChangeGroup { id: row.id(), add, remove, ..Default::default() },
                )?;
            }
            None if !joins => return Err(not_found("local group", name)),
            None if name.is_empty() || name.trim() != name || name.contains('/') => {
                return Err(invalid(
                    "a local group's name must not be empty, contain `/`, or begin or end with a space",
                ));
            }
            // Policies that have this name mean the other group.
            None if name == written && draft.state.group_named(name).err() != Some(Unnamed::Unknown) => {
                return Err(conflict(format!(
                    "the group `{name}` is not a local one: add the user where it is defined, or write `{prefix}{name}` for a new group"
                )));
            }
            None => {
                let fields = GroupFields { display_name: name.to_owned(), members: vec![user], ..Default::default() };
                group::create_in(draft, directory.id(), &fields)?;
            }
        }
    }
    Ok(())
}

fn conflict(message: String) -> Rejected {
    Rejected::new(RejectedCode::Conflict, message)
}

impl State {
    /// The local directory, once it has had a user.
    pub fn local_directory(&self) -> Option<Directory> {
        self.rows::<Directory>().find(|directory| directory.is_local)
    }
}
