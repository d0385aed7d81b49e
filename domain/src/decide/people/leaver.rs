//! Limits the tokens of administrators who have left.
//!
//! **Invariant:** their API tokens are suspended until somebody adopts them, except to enable the only owner. A SCIM token belongs to
//! its directory and goes on, but gives nobody an administrator's role. Both are checked for every command, so that no new one can
//! forget it.

use crate::command::{Disable, Disabled};
use crate::credential::CredentialKind;
use crate::decide::Draft;
use crate::end_date::is_later;
use crate::rows::{Account, AdminRole, EnrolKind, Group, Maker, Token, User};
use crate::state::{Table, decoded};
use crate::{Actor, ActorKind, Body, Envelope, Event, Id, Permission, Rejected, RejectedCode, State};

/// The maker of a directory's token, decoded without the rest of the row.
#[derive(Clone, PartialEq, prost::Message)]
struct TokenMaker {
    #[prost(message, optional, tag = "6")]
    maker: Option<Maker>,
}

/// Decides a command within these limits.
pub(crate) fn guarded(
    draft: &mut Draft,
    body: &Body,
    decide: fn(&mut Draft, &Body) -> Result<(), Rejected>,
) -> Result<(), Rejected> {
    if let Some(maker) = draft.state.suspending_maker(&draft.actor) {
        let enables = matches!(body, Body::Disable(Disable { subject: Some(Disabled::User(id)), disabled: false, .. }) if *id == maker.id);
        if !(enables && draft.state.is_only_owner(&maker)) {
            return Err(maker.suspension());
        }
    }
    draft.departed_maker = departed_maker(draft);
    // Disabling is never refused: it is the response to a stolen account.
    let must_keep_owner =
        matches!(body, Body::ChangeUser(_) | Body::RevokeToken(_) | Body::RevokeMade(_)) && has_owner(draft.state);
    let is_temporary = is_temporary_admin(draft);
    decide(draft, body)?;
    let events = &draft.changes.events[draft.begun.events..];
    if draft.departed_maker.is_some() && events.iter().any(|envelope| gives_role(draft.state, envelope)) {
        refuse_departed(draft.departed_maker.as_ref(), "grant administrator roles")?;
    }
    if is_temporary && events.iter().any(|envelope| gives_role(draft.state, envelope)) {
        let message =
            "your own role has an end date, so you cannot grant or extend administrators' access: ask an owner";
        return Err(Rejected::new(RejectedCode::Forbidden, message));
    }
    if must_keep_owner { check_has_owner(draft.state) } else { Ok(()) }
}

impl State {
    /// If the actor is an API token: the administrator whose departure has suspended it.
    pub fn suspending_maker(&self, actor: &Actor) -> Option<Maker> {
        let token = self.by_id::<Token>(actor.id.filter(|_| actor.kind == ActorKind::Token && !self.replays_tail)?)?;
        self.departed_maker(CredentialKind::AdminToken, token.maker)
    }

    /// Returns true if the cluster has an owner, and would have none without these users and their tokens.
    pub fn are_last_owners(&self, users: &[Id]) -> bool {
        !has_owner_besides(self, users) && has_owner(self)
    }

    /// Returns true if nobody else could enable a disabled owner, so that any helpdesk could leave the cluster without one for good.
    pub(crate) fn is_only_owner(&self, maker: &Maker) -> bool {
        self.by_id::<Account>(maker.id).is_some_and(|account| account.is_owner)
            && self.by_id::<User>(maker.id).is_some_and(|user| user.disabled)
            && !has_owner(self)
    }
}

impl Maker {
    /// The answer to a token of this administrator, who has left.
    pub(crate) fn suspension(&self) -> Rejected {
        let Self { id, name, .. } = self;
        let message = format!(
            "this token is suspended, because it was created by `{name}`, who was offboarded or lost their role: \
             an owner can adopt it with `selvedge key adopt --made-by {id}`"
        );
        Rejected::new(RejectedCode::Forbidden, message)
    }
}

fn refuse_departed(maker: Option<&Maker>, action: &str) -> Result<(), Rejected> {
    let Some(Maker { id, name, .. }) = maker else { return Ok(()) };
    let message = format!(
        "this token cannot {action}, because it was created by `{name}`, who was offboarded or lost their role: \
         an owner can adopt it with `selvedge key adopt --made-by {id}`"
    );
    Err(Rejected::new(RejectedCode::Forbidden, message))
}

/// Rejects a state in which nobody could adopt a token or appoint an administrator.
pub(crate) fn check_has_owner(state: &State) -> Result<(), Rejected> {
    let message = "the only owners left would be tokens of former administrators: \
        first invite another owner with `selvedge user create NAME --owner`, and have them accept";
    if has_owner(state) { Ok(()) } else { Err(Rejected::new(RejectedCode::Conflict, message)) }
}

/// A disabled group of leads counts: whoever obtains a member's account meanwhile is a lead once it is enabled.
pub(crate) fn has_role(state: &State, user: Id) -> bool {
    state.by_id::<User>(user).is_some_and(|user| {
        state.roles_of(&user).any(|role| role != AdminRole::Unspecified)
            || state.group_ids_of(&user).any(|group| state.is_lead(group))
    })
}

/// An admin whose role ends could otherwise keep it, in their own account or another. An owner may have to appoint a successor.
fn is_temporary_admin(draft: &Draft) -> bool {
    let ("user", Some(id)) = draft.author() else { return false };
    let Some(user) = draft.state.by_id::<User>(id) else { return false };
    let manages = |user: &User| draft.state.roles_of(user).any(|role| role.permits(Permission::Manage));
    let last = user.clone().at(u64::MAX);
    manages(&user) && (last.expired || !manages(&last)) && draft.need(Permission::Own).is_err()
}

fn departed_maker(draft: &Draft) -> Option<Maker> {
    let id = draft.actor.id.filter(|_| draft.actor.kind == ActorKind::Directory)?;
    let TokenMaker { maker } = decoded(draft.state.stored(Table::Directory, &id.key())?);
    draft.state.departed_maker(CredentialKind::ScimToken, maker)
}

fn gives_role(state: &State, envelope: &Envelope) -> bool {
    let before = envelope.before.as_deref().unwrap_or(&[]);
    match &envelope.event {
        Some(Event::TokenPut(_)) => before.is_empty(),
        Some(Event::DelegationPut(new)) => crate::decide::policy::delegation::may_empower(&decoded(before), new),
        Some(Event::EnrolKeyPut(key)) if before.is_empty() => {
            key.kind() == EnrolKind::Broker || key.target.is_some_and(|user| has_role(state, user))
        }
        Some(Event::DevicePut(device)) if before.is_empty() && device.phone.is_some() => {
            device.user.is_some_and(|user| has_role(state, user))
        }
        Some(Event::AccountPut(account)) => {
            let old = decoded::<Account>(before);
            let is_invited = account.invitation.is_some() && account.invitation != old.invitation;
            (is_invited && has_role(state, account.id())) || (account.is_owner && !old.is_owner)
        }
        Some(Event::GroupPut(group)) => {
            group.role() != AdminRole::Unspecified && group.role != decoded::<Group>(before).role
        }
        Some(Event::MembersChanged(change)) if !change.added.is_empty() => {
            change.group.is_some_and(|id| state.is_privileged_group(id))
        }
        Some(Event::UserPut(user)) if extends_role(state, &decoded(before), user) => true,
        Some(Event::UserPut(user)) if is_later(user.expires_ms, decoded::<User>(before).expires_ms) => {
            has_role(state, user.id())
        }
        Some(Event::UserPut(user)) if user.is_enabled() => {
            // With another name or ID, somebody else signs in as this user.
            let old = decoded::<User>(before);
            let is_same =
                old.is_enabled() && (&old.user_name, &old.external_id) == (&user.user_name, &user.external_id);
            !is_same && has_role(state, user.id())
        }
        _ => false,
    }
}

/// Returns true if a user stays longer in a group of administrators or leads.
fn extends_role(state: &State, old: &User, new: &User) -> bool {
    let mut extended =
        old.membership_ends.iter().filter(|end| is_later(new.member_until_ms(end.number), end.expires_ms));
    extended.any(|end| {
        let Some(group) = state.group_head(end.group) else { return false };
        // Leaving a group drops the date too.
        let stays = state.by_id::<User>(new.id()).is_some_and(|user| user.groups.contains(&group.number));
        stays && state.is_privileged_group(end.group)
    })
}

fn has_owner(state: &State) -> bool {
    has_owner_besides(state, &[])
}

fn has_owner_besides(state: &State, users: &[Id]) -> bool {
    let is_unlimited = |token: Token| {
        token.role() == AdminRole::Owner
            && state.is_valid(&token)
            && !state.makers(token.maker.clone()).any(|maker| users.contains(&maker.id))
            && state.departed_maker(CredentialKind::AdminToken, token.maker).is_none()
    };
    let can_sign_in = |account: Account| {
        account.is_owner
            && !users.contains(&account.id())
            && (account.has_password || !account.passkeys.is_empty())
            && state.by_id::<User>(account.id()).is_some_and(|user| user.is_enabled())
    };
    state.rows().any(is_unlimited) || state.rows().any(can_sign_in)
}
