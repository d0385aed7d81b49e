//! Local users whom a directory has provisioned a second time.
//!
//! **Invariant:** shutting out the directory's user disables the local one, unless that is an owner.
//! **Invariant:** a merge drops no group or end date, and is refused while a rule names only the local user.

use std::collections::HashMap;

use super::local::conflict;
use super::{end_date, local_group, user};
use crate::Event;
use crate::command::{GroupChanges, SetEndDate};
use crate::decide::policy::approval;
use crate::decide::{Draft, not_found, register};
use crate::end_date::is_later;
use crate::rows::{Account, AdminRole, Delegation, Directory, Policy, Reference, User};
use crate::state::IndexKey;
use crate::state::{Shared, Table};
use crate::{Id, Rejected, State};

/// Addresses have no index, so only this many users are searched for them.
const ADDRESS_SEARCH_USERS_MAX: usize = 100_000;

/// Gives the groups and end dates of `local` to a directory's user, and deletes `local`.
pub(crate) fn merge(draft: &mut Draft, local: User, into: Id) -> Result<(), Rejected> {
    let twin = draft.state.by_id::<User>(into).ok_or_else(|| not_found("user", into))?;
    check(draft.state, &local, &twin)?;
    for role in draft.state.roles_of(&twin) {
        draft.need_role(role, || format!("changing the administrator `{}`", twin.user_name))?;
    }
    let shared = Vec::from_iter(draft.state.group_ids_of(&twin));
    for group in Vec::from_iter(draft.state.groups_of(&local)) {
        let name = draft.state.unique_name(&group);
        if shared.contains(&group.id()) {
            if local.member_until_ms(group.number) == twin.member_until_ms(group.number) {
                continue;
            }
            return Err(conflict(format!("both users are in `{name}`, with different end dates: first remove one")));
        }
        if draft.state.editable_group_ids(&name).first() != Some(&group.id()) {
            return Err(conflict(format!(
                "cannot add members to `{name}`: first remove `{}` from it",
                local.user_name
            )));
        }
        match local.member_until_ms(group.number) {
            0 => {
                let twin = draft.state.by_id::<User>(into).ok_or_else(|| not_found("user", into))?;
                local_group::regroup(draft, &twin, &GroupChanges { add: vec![name], remove: Vec::new() })?;
            }
            expires_ms => end_date::set(draft, &SetEndDate { user: into, group: Some(name), expires_ms, add: true })?,
        }
    }
    if is_later(twin.expires_ms, local.expires_ms) {
        end_date::set(draft, &SetEndDate { user: into, group: None, expires_ms: local.expires_ms, add: false })?;
    }
    register::pass_on_inheritance(draft, local.id(), into);
    user::remove(draft, local);
    Ok(())
}

/// After a directory's user was disabled, deactivated or deleted, or has expired: disables the local users with their name or address.
pub(crate) fn shut_out(draft: &mut Draft, user: &User) {
    for twin in draft.state.twins_to_disable(user) {
        approval::end_all(draft, twin.id(), "the user was disabled");
        let disabled_by = user.disabled_by;
        draft.emit(Event::UserPut(User { disabled: true, disabled_by, generation: twin.generation + 1, ..twin }));
    }
}

fn check(state: &State, local: &User, twin: &User) -> Result<(), Rejected> {
    let name = &local.user_name;
    let names_twin = |policy: &Policy| {
        let names_local = |it: &&Reference| it.holders().any(|id| id == local.id());
        let covers_twin = |it: &Reference| it.denies && it.holders().any(|id| id == twin.id());
        policy.references.iter().any(|it| it.id == twin.id)
            || (policy.deny.is_some() && policy.references.iter().filter(names_local).all(covers_twin))
    };
    let refusal = if state.is_local_user(twin) {
        format!("`{}` is a local user too: merge into a user of a directory", twin.user_name)
    } else if state.by_id::<Account>(local.id()).is_some_and(|account| account.is_owner) {
        format!(
            "`{name}` is an owner, which a directory's user cannot be: keep the account under another name with \
             `selvedge user rename`, or first remove the role with `selvedge user owner --remove`"
        )
    } else if !local.is_enabled() || state.is_held(local.id(), local.vouched_epoch) {
        format!("the local user `{name}` is disabled, expired or quarantined: delete the user instead")
    } else if state.roles_of(local).any(|role| role != AdminRole::Unspecified) {
        format!("the local user `{name}` has a role: give that to a group of the directory, and remove it here first")
    } else if let Some(policy) = state.policies_naming([local.id()]).find(|it| !names_twin(it)) {
        let directory =
            twin.directory.and_then(|id| state.by_id::<Directory>(id)).map(|it| it.name).unwrap_or_default();
        format!("policy `{}` names only the local user: first add `{directory}/{}` to it", policy.name, twin.user_name)
    } else if !state.sharing::<Delegation>(&Shared::Named(local.id())).is_empty() {
        format!("the local user `{name}` is a team lead: change the delegation first")
    } else {
        return Ok(());
    };
    Err(conflict(refusal))
}

impl State {
    /// The local users who lose their access together with a directory's user.
    pub(crate) fn twins_to_disable(&self, user: &User) -> Vec<User> {
        let Some(local) = self.local_directory().filter(|local| local.id != user.directory) else { return Vec::new() };
        let names = std::iter::once(user.user_name.clone()).chain(user.email());
        let mut twins = Vec::from_iter(names.filter_map(|name| self.find::<User>(IndexKey::scoped(local.id(), &name))));
        twins.dedup_by_key(|twin| twin.id());
        let is_owner = |twin: &User| self.by_id::<Account>(twin.id()).is_some_and(|account| account.is_owner);
        twins.retain(|twin| !twin.disabled && !is_owner(twin) && twin.external_id.is_empty());
        twins
    }

    /// The users of other directories whose name or address is a local user's name.
    pub fn twins_of(&self, local: &User) -> Vec<User> {
        self.pair_with_twins(vec![local.clone()]).pop().map(|(_, twins)| twins).unwrap_or_default()
    }

    /// The enabled local users who have a twin, each with the first.
    pub fn twins(&self) -> Vec<(User, User)> {
        let Some(local) = self.local_directory().filter(|_| self.directory_ids().count() > 1) else {
            return Vec::new();
        };
        // A user with an external ID is offboarded by the provider of the local directory.
        let users = self.rows_of::<User>(local.id(), 0).filter(|user| user.is_enabled() && user.external_id.is_empty());
        let pairs = self.pair_with_twins(users.collect()).into_iter();
        pairs.filter_map(|(user, twins)| Some((user, twins.into_iter().next()?))).collect()
    }

    fn pair_with_twins(&self, locals: Vec<User>) -> Vec<(User, Vec<User>)> {
        let home = locals.first().and_then(|user| user.directory);
        let addresses = locals.iter().filter(|user| user.user_name.contains('@'));
        let mut by_address: HashMap<String, Vec<User>> =
            addresses.map(|user| (user.user_name.to_lowercase(), Vec::new())).collect();
        let others = self.directory_ids().filter(|id| Some(*id) != home && !by_address.is_empty());
        for user in
            Vec::from_iter(others).into_iter().flat_map(|id| self.rows_of::<User>(id, 0)).take(ADDRESS_SEARCH_USERS_MAX)
        {
            // Much faster than parsing everybody's attributes.
            let mut texts = user.attributes.split('"').filter(|text| text.contains('@'));
            if texts.any(|text| by_address.contains_key(&text.trim().to_lowercase()))
                && let Some(twins) = user.email().and_then(|address| by_address.get_mut(&address.to_lowercase()))
            {
                twins.push(user);
            }
        }
        let pair = |local: User| {
            let named = self.all_named(Table::User, &local.user_name).into_iter();
            let mut twins = Vec::from_iter(named.filter_map(|id| self.by_id::<User>(id)));
            twins.retain(|twin| twin.directory != home);
            let mut addressed = by_address.remove(&local.user_name.to_lowercase()).unwrap_or_default();
            addressed.retain(|user| twins.iter().all(|twin| twin.id != user.id));
            twins.extend(addressed);
            (local, twins)
        };
        locals.into_iter().map(pair).collect()
    }
}
