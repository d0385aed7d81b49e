//! Invites many users in one command, so that either all are invited or none.
//!
//! **Invariant:** each group is written once for all its new members, which keeps the cost linear in the rows.
//! **Invariant:** resending never replaces a passkey or password.

use std::collections::BTreeMap;

use super::local::{self, conflict};
use super::{local_group, user};
use crate::command::{AddUser, InviteUsers, Resend};
use crate::decide::policy::revision;
use crate::decide::register::{self, binding, settle};
use crate::decide::{Draft, not_found};
use crate::limits::{INVITATIONS_MAX, INVITED_GROUPS_MAX, MEMBERS_CHANGE_MAX};
use crate::rows::{Account, Directory, HolderKind, User};
use crate::{Permission, Rejected, RejectedCode, State};

pub(crate) fn invite(draft: &mut Draft, InviteUsers { new, resent }: &InviteUsers) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    at_most(new.len() + resent.len(), INVITATIONS_MAX, "invitations")?;
    at_most(new.iter().map(|add| add.groups.len()).sum(), MEMBERS_CHANGE_MAX, "memberships")?;
    if !new.is_empty() {
        let directory = local::directory(draft);
        add_all(draft, &directory, new)?;
    }
    resent.iter().try_for_each(|one| resend(draft, one))?;
    // Outcomes are stored for retries, and should stay small.
    draft.ids.clear();
    Ok(())
}

fn add_all(draft: &mut Draft, directory: &Directory, new: &[AddUser]) -> Result<(), Rejected> {
    let mut ids = Vec::new();
    for add in new {
        let fields = local::fields(draft.state, directory, add)?;
        let id = user::insert_unbound(draft, directory.id(), &fields)?.id();
        register::take(draft, HolderKind::User, id, None);
        ids.push(id);
    }
    // Only now, so that a group or policy that waits for many of these names binds them in one write.
    if binding::bind(draft, HolderKind::User, &ids) {
        revision::next(draft, "");
    }
    settle::settle_new(draft, ids.iter().copied().zip(new.iter().map(AddUser::settlement)))?;
    let users = Vec::from_iter(ids.iter().filter_map(|id| draft.state.by_id::<User>(*id)));
    let mut members: BTreeMap<&str, Vec<&User>> = BTreeMap::new();
    for (user, add) in users.iter().zip(new) {
        add.groups.iter().for_each(|group| members.entry(group).or_default().push(user));
    }
    at_most(members.len(), INVITED_GROUPS_MAX, "groups")?;
    for (group, users) in &members {
        local_group::add_new_users(draft, group, users)?;
    }
    // After the groups, whose roles decide whether a link may be mailed.
    for (user, add) in users.iter().zip(new) {
        local::invite(draft, directory, user.id(), user.generation, &add.invite)?;
        super::end_date::set_on_new(draft, user.id(), add.expires_ms)?;
    }
    if !members.is_empty() {
        revision::next(draft, "added imported users to their groups");
    }
    Ok(())
}

fn resend(draft: &mut Draft, Resend { user, invite }: &Resend) -> Result<(), Rejected> {
    let user = draft.state.by_id::<User>(*user).ok_or_else(|| not_found("user", user))?;
    draft.state.check_resend(&user)?;
    for role in draft.state.roles_of(&user) {
        draft.need_role(role, || format!("inviting the administrator `{}`", user.user_name))?;
    }
    let directory = user.directory.and_then(|id| draft.state.by_id::<Directory>(id));
    let directory = directory.ok_or_else(|| not_found("directory of user", user.id()))?;
    local::invite(draft, &directory, user.id(), user.generation, invite)
}

fn at_most(count: usize, most: usize, what: &str) -> Result<(), Rejected> {
    if count > most {
        return Err(Rejected::new(RejectedCode::Limit, format!("at most {most} {what} at once: split the list")));
    }
    Ok(())
}

impl State {
    /// Returns true if an enabled user needs an invitation to sign in, and has not accepted one.
    pub fn is_pending(&self, user: &User) -> bool {
        let is_unused =
            |it: Account| it.passkeys.is_empty() && !it.has_password && (it.is_owner || !self.has_sso(user));
        user.is_enabled() && self.by_id(user.id()).is_some_and(is_unused)
    }

    /// Returns true if the user's directory has an identity provider.
    pub fn has_sso(&self, user: &User) -> bool {
        user.directory.and_then(|id| self.by_id::<Directory>(id)?.login).is_some()
    }

    /// Returns true if a directory without an identity provider has provisioned the user, who was never invited.
    pub fn is_uninvited(&self, user: &User) -> bool {
        self.by_id::<Account>(user.id()).is_none() && !self.has_sso(user)
    }

    /// **Errors** with the reason why an existing user cannot get a new invitation.
    pub fn check_resend(&self, user: &User) -> Result<(), Rejected> {
        let why = if !user.is_enabled() {
            "is disabled: enable the user first"
        } else if !self.is_pending(user) && !self.is_uninvited(user) {
            "has already accepted, or signs in with SSO; to replace a passkey or password, reset the account"
        } else if self.is_held(user.id(), user.vouched_epoch) {
            match self.is_local_user(user) {
                true => "is quarantined after a restore: reset the account",
                false => "is quarantined after a restore: synchronise their directory first",
            }
        } else {
            return Ok(());
        };
        Err(conflict(format!("`{}` {why}", user.user_name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{AcceptInvitation, Invite};
    use crate::rows::Passkey;
    use crate::testing::{Replica, apply, put};
    use crate::{Actor, Body, sha256, spec};

    fn secret(text: &str) -> Invite {
        Invite { secret_sha256: sha256(&[text.as_bytes()]).to_vec(), life_ms: 60_000, ..Invite::default() }
    }

    fn import(names: &[String], groups: &[&str]) -> Body {
        let add = |name: &String| AddUser {
            user_name: name.clone(),
            display_name: String::new(),
            expires_ms: 0,
            settlement: 0,
            groups: groups.iter().map(|&group| group.to_owned()).collect(),
            invite: secret(name),
        };
        Body::InviteUsers(InviteUsers { new: names.iter().map(add).collect(), resent: Vec::new() })
    }

    #[test]
    fn an_import_applies_whole_or_not_at_all_and_writes_each_group_once() {
        let mut replica = Replica::new();
        let names: Vec<String> = (0..100).map(|number| format!("user{number}")).collect();
        let list = |name: &str, users| {
            put(spec::Object::Group(spec::Group { name: name.to_owned(), users, ..Default::default() }))
        };
        replica.done(replica.owner(), apply(vec![list("waiting", names.clone()), list("empty", Vec::new())]));
        assert_eq!(replica.refused(replica.owner(), import(&names, &["new", "x/y"])), RejectedCode::Invalid);
        let before = replica.state.position().seq;
        replica.done(replica.owner(), import(&names, &["new", "empty", "Empty", "waiting"]));
        assert!(replica.state.position().seq - before < 220);
        for name in ["new", "empty", "waiting"] {
            let group = replica.state.group_named(name).unwrap();
            assert_eq!((replica.state.members_of(&group).len(), group.users.len()), (100, 100), "{name}");
        }
    }

    #[test]
    fn resending_replaces_an_invitation_but_never_a_passkey() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), import(&["ann".to_owned()], &[]));
        let user = replica.state.user_named("ann").unwrap().id();
        let again = |text: &str| {
            Body::InviteUsers(InviteUsers { new: Vec::new(), resent: vec![Resend { user, invite: secret(text) }] })
        };
        let accept = |text: &str| {
            let (secret_sha256, passkey) = (secret(text).secret_sha256, Some(Passkey::default()));
            Body::AcceptInvitation(AcceptInvitation { secret_sha256, passkey, ..Default::default() })
        };
        replica.done(replica.owner(), again("second"));
        assert_eq!(replica.refused(Actor::BROKER, accept("ann")), RejectedCode::KeyVoid);
        replica.done(Actor::BROKER, accept("second"));
        assert_eq!(replica.refused(replica.owner(), again("third")), RejectedCode::Conflict);
    }
}
