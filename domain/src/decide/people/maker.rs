//! Who created a credential, and revoking or adopting what an administrator created.

use super::{access, login, portal_token};
use crate::command::Subject;
use crate::credential::{CredentialKind, Issued};
use crate::decide::machines::join_rule;
use crate::decide::policy::revision;
use crate::decide::{Draft, not_found};
use crate::rows::{
    Account, AdminRole, Device, Directory, EnrolKey, EnrolKind, JoinRule, Maker, Phone, PortalToken, Row, Token, User,
};
use crate::{Event, Id, Permission, Rejected, RejectedCode, State};

/// The actor as the maker of a credential; none if it has no ID.
pub(crate) fn actor(draft: &Draft) -> Option<Maker> {
    let (kind, id) = draft.author();
    let id = id?;
    let token = draft.state.by_id::<Token>(id);
    let is_owner =
        token.as_ref().map_or_else(|| draft.need(Permission::Own).is_ok(), |token| token.role() == AdminRole::Owner);
    let name = token.map(|token| token.name).or_else(|| Some(draft.state.by_id::<User>(id)?.user_name))?;
    Some(Maker { id, name: format!("{kind}/{name}"), is_owner })
}

pub(crate) fn revoke_made(draft: &mut Draft, maker: Id) -> Result<(), Rejected> {
    draft.need(Permission::Enrol)?;
    let made = draft.state.made_by(maker, draft.author().1, draft.now_ms());
    made.iter().try_for_each(|credential| need_role_for(draft, credential, "revoking"))?;
    let (rules, mut others): (Vec<_>, Vec<_>) = made.into_iter().partition(|it| it.kind == CredentialKind::JoinRule);
    if !rules.is_empty() {
        rules.iter().try_for_each(|rule| revoke(draft, rule))?;
        revision::next(draft, "join rules revoked with their maker");
    }
    // Every build must emit the events in the same order.
    others.sort_by_key(|it| match it.kind {
        CredentialKind::Invitation => (0, it.id),
        CredentialKind::AdminToken => (1, it.id),
        CredentialKind::PortalToken => (2, it.id),
        CredentialKind::JoinToken | CredentialKind::Code => (3, it.id),
        _ => (4, it.id),
    });
    others.iter().try_for_each(|credential| revoke(draft, credential))
}

pub(crate) fn adopt_made(draft: &mut Draft, maker: Id) -> Result<(), Rejected> {
    draft.need(Permission::Enrol)?;
    let adopter = actor(draft);
    if draft.state.makers(adopter.clone()).skip(1).any(|own| own.id == maker) {
        let message = "a token cannot adopt itself: sign in, or use a token that somebody else created";
        return Err(Rejected::new(RejectedCode::Forbidden, message));
    }
    for credential in draft.state.made_by(maker, None, draft.now_ms()) {
        let maker = adopter.clone();
        let event = match credential.kind {
            CredentialKind::AdminToken => Event::TokenPut(Token { maker, ..row(draft, &credential)? }),
            CredentialKind::ScimToken => {
                let directory: Directory = row(draft, &credential)?;
                // Whoever created the token may still know it, so adoption does not qualify it for groups with roles.
                let was_owners = directory.token_maker.as_ref().is_some_and(|old| old.is_owner);
                super::directory::need_owner_if_it_has_roles(draft, directory.id(), || {
                    format!("adopting the SCIM token of directory `{}`", directory.name)
                })?;
                let token_maker = maker.map(|new| Maker { is_owner: new.is_owner && was_owners, ..new });
                Event::DirectoryPut(Directory { token_maker, ..directory })
            }
            CredentialKind::JoinToken => Event::EnrolKeyPut(EnrolKey { maker, ..row(draft, &credential)? }),
            CredentialKind::PortalToken => Event::PortalTokenPut(PortalToken { maker, ..row(draft, &credential)? }),
            CredentialKind::JoinRule => Event::JoinRulePut(JoinRule { maker, ..row(draft, &credential)? }),
            CredentialKind::Phone => {
                let mut device: Device = row(draft, &credential)?;
                device.phone = device.phone.map(|phone| Phone { maker, ..phone });
                Event::DevicePut(device)
            }
            // These act as a user. One that is void would work again once the token that created it is adopted.
            CredentialKind::Code | CredentialKind::Invitation | CredentialKind::Login => {
                need_role_for(draft, &credential, "revoking")?;
                revoke(draft, &credential)?;
                continue;
            }
        };
        need_role_for(draft, &credential, "adopting")?;
        draft.emit(event);
    }
    Ok(())
}

/// Revokes a credential of any kind. The caller has checked the actor's permissions.
pub(crate) fn revoke(draft: &mut Draft, credential: &Issued) -> Result<(), Rejected> {
    match credential.kind {
        CredentialKind::AdminToken => access::revoke_token(draft, credential.id)?,
        CredentialKind::ScimToken => {
            let old: Directory = row(draft, credential)?;
            draft.emit(Event::DirectoryPut(Directory { token_maker: None, ..old.without_token() }));
        }
        CredentialKind::JoinToken | CredentialKind::Code => {
            draft.emit(Event::EnrolKeyPut(EnrolKey { revoked: true, ..row(draft, credential)? }))
        }
        CredentialKind::Invitation => {
            draft.emit(Event::AccountPut(Account { invitation: None, ..row(draft, credential)? }))
        }
        CredentialKind::Login => login::end(draft, &row(draft, credential)?),
        CredentialKind::PortalToken => portal_token::end(draft, &row(draft, credential)?),
        CredentialKind::JoinRule => join_rule::delete(draft, &credential.name)?,
        CredentialKind::Phone => access::void(draft, Subject::Device(credential.id))?,
    }
    Ok(())
}

fn need_role_for(draft: &Draft, credential: &Issued, action: &str) -> Result<(), Rejected> {
    let role = match credential.kind {
        CredentialKind::AdminToken => AdminRole::Owner,
        CredentialKind::JoinToken if row::<EnrolKey>(draft, credential)?.kind() == EnrolKind::Broker => {
            AdminRole::Owner
        }
        CredentialKind::Invitation if row::<Account>(draft, credential)?.is_owner => AdminRole::Owner,
        CredentialKind::ScimToken
        | CredentialKind::Invitation
        | CredentialKind::JoinRule
        | CredentialKind::Login
        | CredentialKind::Phone => AdminRole::Admin,
        CredentialKind::JoinToken | CredentialKind::Code | CredentialKind::PortalToken => AdminRole::Enroller,
    };
    draft.need_role(role, || format!("{action} {}s", credential.label))
}

fn row<R: Row>(draft: &Draft, credential: &Issued) -> Result<R, Rejected> {
    draft.state.by_id(credential.id).ok_or_else(|| not_found(&credential.label, credential.id))
}

/// A one-time code acts as its user, so it is void once its maker could not make another.
pub(crate) fn check_code(state: &State, key: &EnrolKey) -> Result<(), Rejected> {
    let Some(maker) = key.maker.as_ref().filter(|_| key.kind() == EnrolKind::Device) else { return Ok(()) };
    if still_may(state, maker, Permission::Enrol) {
        return Ok(());
    }
    Err(Rejected::new(
        RejectedCode::KeyVoid,
        "the code is no longer valid, because its creator lost the required permissions: ask for a new one",
    ))
}

/// Returns true if whoever made a credential still has the permission that it took.
pub(crate) fn still_may(state: &State, maker: &Maker, permission: Permission) -> bool {
    let may = |user: User| user.is_enabled() && state.roles_of(&user).any(|role| role.permits(permission));
    let works = |token: Token| {
        state.is_valid(&token) && state.departed_maker(CredentialKind::AdminToken, token.maker).is_none()
    };
    state.by_id(maker.id).is_some_and(works) || state.by_id(maker.id).is_some_and(may)
}
