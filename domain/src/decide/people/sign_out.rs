//! Ends the credentials that act as a user.
//!
//! **Invariant:** they end when the user's identity provider refuses them or is removed, but not when a login expires or
//! the provider is unreachable. Like any device, a phone loses its login and stays enrolled.

use super::maker;
use crate::credential::{CredentialKind, Issued};
use crate::decide::{Draft, not_found};
use crate::rows::{Device, Login, User};
use crate::{Event, Id, Permission, Rejected, State};

pub(crate) fn everywhere(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need(Permission::Disable)?;
    let user = draft.state.by_id::<User>(id).ok_or_else(|| not_found("user", id))?;
    next_generation(draft, User { sign_outs: user.sign_outs + 1, ..user })
}

/// Stores the user with a new generation, and revokes their credentials.
pub(crate) fn next_generation(draft: &mut Draft, user: User) -> Result<(), Rejected> {
    let mut credentials = draft.state.credentials_of(user.id(), draft.now_ms());
    credentials.retain(|it| it.kind != CredentialKind::Phone);
    // Events name the actor through its login, so that ends last.
    credentials.sort_by_key(|it| Some(it.id) == draft.actor.id);
    // Also voids the grants of the first release, which have no rows.
    draft.emit(Event::UserPut(User { generation: user.generation + 1, ..user }));
    credentials.iter().try_for_each(|credential| maker::revoke(draft, credential))
}

/// After a device was revoked or disabled: revokes these kinds of its users' credentials, unless they belong to another device.
/// Nothing says which of them its browser has. The sign-in of whoever `ordered` it stays.
pub(crate) fn device_lost(
    draft: &mut Draft,
    device: &Device,
    kinds: &[CredentialKind],
    ordered: Option<Id>,
) -> Result<(), Rejected> {
    let users = draft.state.users_of(device);
    let state = &*draft.state;
    let may_have = |credential: &Issued| {
        kinds.contains(&credential.kind)
            && Some(credential.id) != ordered
            && state.by_id::<Login>(credential.id).is_none_or(|login| login.device.is_none())
    };
    let ended =
        Vec::from_iter(users.iter().flat_map(|user| state.credentials_of(*user, draft.now_ms())).filter(may_have));
    ended.iter().try_for_each(|credential| maker::revoke(draft, credential))
}

impl State {
    /// Who has enrolled a device, and who is signed in on it.
    pub(crate) fn users_of(&self, device: &Device) -> Vec<Id> {
        let signed_in = self.login_on(device.id()).and_then(|login| login.user);
        let mut users = Vec::from_iter(device.user.into_iter().chain(signed_in));
        users.dedup();
        users
    }
}

/// After the provider has refused one of a user's logins. It is asked separately about those with a refresh token.
pub(crate) fn refused(draft: &mut Draft, user: Id) -> Result<(), Rejected> {
    let mut credentials = draft.state.credentials_of(user, draft.now_ms());
    credentials.retain(|it| {
        needs_provider(draft.state, it) && draft.state.by_id::<Login>(it.id).is_none_or(|login| login.checked_ms == 0)
    });
    credentials.iter().try_for_each(|credential| maker::revoke(draft, credential))
}

/// After a directory's provider was removed or replaced: revokes these kinds of its users' credentials.
pub(crate) fn provider_removed(draft: &mut Draft, directory: Id, kinds: &[CredentialKind]) -> Result<(), Rejected> {
    let state = &*draft.state;
    let is_here = |it: &Issued| it.user.and_then(|id| state.by_id::<User>(id)?.directory) == Some(directory);
    let all = kinds.iter().flat_map(|kind| state.credentials(*kind, None, draft.now_ms()));
    let ended: Vec<Issued> = all.filter(|it| is_here(it) && needs_provider(state, it)).collect();
    ended.iter().try_for_each(|credential| maker::revoke(draft, credential))
}

/// An owner's account must keep working without the provider.
fn needs_provider(state: &State, credential: &Issued) -> bool {
    !matches!(credential.kind, CredentialKind::Invitation | CredentialKind::Phone)
        && !state.by_id::<Login>(credential.id).is_some_and(|login| login.is_local())
}
