//! What administrators do to the users of the local directory, and to the accounts of other directories' users.
//!
//! **Invariant:** inviting, resetting, renaming, regrouping or deleting a user needs every permission that the user has or would get.

use super::{account, local_group, maker, sign_out, user};
use crate::command::{
    AddUser, ChangeUser, GroupChanges, Invite, Rejected, RejectedCode, UserChange, UserFields, UserNames,
};
use crate::decide::register::settle;
use crate::decide::{Draft, check_sha256, invalid, not_found};
use crate::event::Event;
use crate::id::Id;
use crate::limits::CODE_DAYS_MAX;
use crate::permission::Permission;
use crate::rows::{Account, AdminRole, Directory, HolderKind, Invitation, MailStatus, User};
use crate::state::{IndexKey, State};

const NAME: &str = "local";

pub(crate) fn add(draft: &mut Draft, add: &AddUser) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let directory = directory(draft);
    let fields = fields(draft.state, &directory, add)?;
    let id = user::insert(draft, directory.id(), &fields)?.id();
    settle::settle_new(draft, [(id, add.settlement())].into_iter())?;
    let user = draft.state.by_id::<User>(id).ok_or_else(|| not_found("user", id))?;
    local_group::regroup(draft, &user, &GroupChanges { add: add.groups.clone(), remove: Vec::new() })?;
    invite(draft, &directory, user.id(), user.generation, &add.invite)?;
    super::end_date::set_on_new(draft, user.id(), add.expires_ms)?;
    draft.ids = vec![user.id()];
    Ok(())
}

/// Checks the name of a new local user, and returns the fields to store.
pub(crate) fn fields(state: &State, directory: &Directory, add: &AddUser) -> Result<UserFields, Rejected> {
    check_name(state, directory, &add.user_name)?;
    Ok(UserFields {
        user_name: add.user_name.clone(),
        display_name: add.display_name.clone(),
        active: true,
        attributes: "{}".to_owned(),
        ..UserFields::default()
    })
}

pub(crate) fn change(draft: &mut Draft, ChangeUser { user, change }: &ChangeUser) -> Result<(), Rejected> {
    let change = change.as_ref().ok_or_else(|| invalid("nothing to change"))?;
    draft.need(if matches!(change, UserChange::Unlock(())) { Permission::Disable } else { Permission::Manage })?;
    // A deleted user stays in lists until they are removed.
    let deleted = || {
        let leaves = matches!(change, UserChange::Groups(changes) if changes.add.is_empty());
        let user_name = draft.state.last_identity(HolderKind::User, *user).filter(|_| leaves)?.name;
        Some(User { id: Some(*user), user_name, ..User::default() })
    };
    let user = draft.state.by_id::<User>(*user).or_else(deleted).ok_or_else(|| not_found("user", user))?;
    let directory = draft.state.local_directory().filter(|local| local.id == user.directory);
    if let UserChange::Groups(changes) = change
        && directory.is_none()
    {
        return local_group::regroup(draft, &user, changes);
    }
    let directory = match change {
        UserChange::Reset(_) if draft.state.by_id::<Account>(user.id()).is_some() => {
            user.directory.and_then(|id| draft.state.by_id::<Directory>(id))
        }
        _ => directory,
    };
    let directory = directory.ok_or_else(|| {
        conflict(format!("`{}` is not a local user: change the user in their identity provider", user.user_name))
    })?;
    for role in draft.state.roles_of(&user) {
        draft.need_role(role, || format!("changing the administrator `{}`", user.user_name))?;
    }
    match change {
        UserChange::Reset(new) => {
            if !user.active {
                return Err(conflict(format!(
                    "`{}` was deleted or deactivated: provision the user again over SCIM, or delete and recreate \
                     the user",
                    user.user_name
                )));
            }
            invite(draft, &directory, user.id(), user.generation + 1, new)?;
            // After a restore, this vouches for a local user. Only their directory knows whether another has left.
            let vouched_epoch = if directory.is_local { draft.state.position().epoch } else { user.vouched_epoch };
            draft.emit(Event::UserPut(User { generation: user.generation + 1, vouched_epoch, ..user }));
        }
        UserChange::Groups(changes) => local_group::regroup(draft, &user, changes)?,
        UserChange::Unlock(()) => {
            if let Some(account) = draft.state.by_id::<Account>(user.id()).filter(|account| account.attempts > 0) {
                draft.emit(Event::AccountPut(Account { attempts: 0, locked_until_ms: 0, ..account }));
            }
        }
        UserChange::Rename(names) => rename(draft, &directory, user, names)?,
        UserChange::Owner(is_owner) => set_owner(draft, &directory, &user, *is_owner)?,
        UserChange::Merge(into) => super::twin::merge(draft, user, *into)?,
        UserChange::Delete(()) => user::remove(draft, user),
    }
    Ok(())
}

fn set_owner(draft: &mut Draft, directory: &Directory, user: &User, is_owner: bool) -> Result<(), Rejected> {
    draft.need_role(AdminRole::Owner, || "appointing an owner".to_owned())?;
    let name = &user.user_name;
    let old = draft.state.by_id::<Account>(user.id()).unwrap_or_default();
    if old.is_owner == is_owner {
        return Ok(());
    }
    if !is_owner {
        draft.emit(Event::AccountPut(Account { is_owner, ..old }));
        // Next to an identity provider, only owners keep an account.
        if directory.login.is_some() {
            account::void(draft, user.id());
        }
        return Ok(());
    }
    if !user.is_enabled() || draft.state.is_held(user.id(), user.vouched_epoch) {
        return Err(conflict(format!("`{name}` is disabled, or quarantined after a restore")));
    }
    // Whoever made a pending invitation knows its link.
    if old.passkeys.is_empty() && !old.has_password {
        return Err(conflict(format!(
            "`{name}` has no passkey or password yet: invite them with `selvedge user reset NAME --owner`"
        )));
    }
    draft.emit(Event::AccountPut(Account { is_owner, ..old }));
    // A stolen sign-in must not become an owner's.
    sign_out::everywhere(draft, user.id())
}

fn rename(draft: &mut Draft, directory: &Directory, user: User, names: &UserNames) -> Result<(), Rejected> {
    let account = draft.state.by_id::<Account>(user.id()).filter(|it| it.is_owner || directory.login.is_none());
    let account = account.ok_or_else(|| {
        conflict(format!("`{}` has no local account: rename the user in their identity provider", user.user_name))
    })?;
    let fields = UserFields {
        user_name: names.user_name.as_ref().unwrap_or(&user.user_name).clone(),
        display_name: names.display_name.as_ref().unwrap_or(&user.display_name).clone(),
        external_id: user.external_id.clone(),
        attributes: user.attributes.clone(),
        active: user.active,
    };
    if fields.user_name != user.user_name {
        // A directory would create the old name again, as a user without this one's restrictions.
        let name = &user.user_name;
        if !user.is_enabled() {
            return Err(conflict(format!("`{name}` is disabled or has expired: enable the user before renaming them")));
        }
        if !user.external_id.is_empty() {
            return Err(conflict(format!("`{name}` is linked to an identity provider: rename the user there")));
        }
        check_name(draft.state, directory, &fields.user_name)?;
        draft.emit(Event::AccountPut(Account { invited_as: fields.user_name.clone(), invitation: None, ..account }));
    }
    user::update(draft, directory.id(), user, &fields, false)
}

fn check_name(state: &State, directory: &Directory, name: &str) -> Result<(), Rejected> {
    if name.trim() != name || name.contains('/') {
        return Err(invalid("a user's name must not contain `/`, or begin or end with a space"));
    }
    if state.user_named(name).is_ok_and(|other| other.directory != directory.id) {
        return Err(conflict(format!("another directory has the user `{name}`: choose another name")));
    }
    Ok(())
}

/// The local directory, which is created for its first user.
pub(crate) fn directory(draft: &mut Draft) -> Directory {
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
pub(crate) fn invite(
    draft: &mut Draft,
    directory: &Directory,
    user: Id,
    generation: u64,
    invite: &Invite,
) -> Result<(), Rejected> {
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
    if is_owner && !directory.is_local {
        return Err(conflict(format!("users of directory `{}` cannot be owners: invite a local user", directory.name)));
    }
    if is_owner {
        draft.need_role(AdminRole::Owner, || "inviting an owner".to_owned())?;
    } else if directory.login.is_some() && !was_owner {
        let name = &directory.name;
        return Err(conflict(format!("users of directory `{name}` sign in with SSO; only owners can be invited")));
    }
    let row = draft.state.by_id::<User>(user).ok_or_else(|| not_found("user", user))?;
    let is_mailed = invite.by_mail && !is_owner && row.is_enabled() && draft.state.may_mail_invitation(&row);
    let invitation = Invitation {
        mail: i32::from(if is_mailed { MailStatus::Unsent } else { MailStatus::NotMailed }),
        queued_ms: if is_mailed { draft.now_ms() } else { 0 },
        secret_sha256: invite.secret_sha256.clone(),
        expires_ms: draft.now_ms() + invite.life_ms,
        maker: maker::actor(draft),
        generation,
    };
    let had_role = draft.state.by_id::<Account>(user).is_some_and(|account| account.had_role);
    let invited_as = draft.state.invited_as(&row);
    let account =
        Account { id: Some(user), is_owner, invited_as, had_role, invitation: Some(invitation), ..Account::default() };
    draft.emit(Event::AccountPut(account));
    Ok(())
}

pub(crate) fn conflict(message: String) -> Rejected {
    Rejected::new(RejectedCode::Conflict, message)
}

impl State {
    /// Returns true unless the user belongs to a directory other than the local one. The user need not exist yet.
    pub fn is_local_user(&self, user: &User) -> bool {
        user.directory.and_then(|id| self.directory_label(id)).is_none_or(|directory| directory.is_local)
    }

    /// The local directory, once it has had a user.
    pub fn local_directory(&self) -> Option<Directory> {
        self.by_id(self.directory_ids().find(|id| self.directory_label(*id).is_some_and(|it| it.is_local))?)
    }
}
