//! Who made a token or an enrolment secret, and revoking what somebody made.

use crate::command::{Rejected, RejectedCode};
use crate::event::Event;
use crate::id::Id;
use crate::permission::Permission;
use crate::rows::{
    Account, AdminRole, Directory, EnrolKey, EnrolKind, Invitation, JoinRule, Maker, PortalToken, Token, User,
};
use crate::state::State;

use super::Draft;

/// The credentials that somebody made and that can still be used.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Made {
    /// Administrator tokens.
    pub tokens: Vec<Token>,
    /// Enrolment secrets.
    pub keys: Vec<EnrolKey>,
    /// Directories, for their SCIM tokens.
    pub directories: Vec<Directory>,
    /// Accounts, for their invitations.
    pub invited: Vec<Account>,
    /// Tokens of workloads for web applications.
    pub portal_tokens: Vec<PortalToken>,
    /// Join rules that they were the last to change.
    pub join_rules: Vec<JoinRule>,
}

/// The actor as the maker of a credential; none under rules that do not record it.
pub(super) fn actor(draft: &Draft) -> Option<Maker> {
    let (kind, id) = draft.is_cautious().then(|| draft.author())?;
    let id = id?;
    let token = draft.state.by_id::<Token>(id);
    let is_owner =
        token.as_ref().map_or_else(|| draft.need(Permission::Own).is_ok(), |token| token.role() == AdminRole::Owner);
    let name = token.map(|token| token.name).or_else(|| Some(draft.state.by_id::<User>(id)?.user_name))?;
    Some(Maker { id, name: format!("{kind}/{name}"), is_owner })
}

pub(super) fn revoke_made(draft: &mut Draft, maker: Id) -> Result<(), Rejected> {
    draft.need(Permission::Enrol)?;
    let Made { tokens, keys, directories, invited, portal_tokens, join_rules } =
        draft.state.made_by(maker, draft.author().1, draft.now_ms());
    if !tokens.is_empty() || keys.iter().any(|key| key.kind() == EnrolKind::Broker) {
        draft.need_role(AdminRole::Owner, || "revoking tokens".to_owned())?;
    }
    if !directories.is_empty() {
        draft.need_role(AdminRole::Admin, || "revoking SCIM tokens".to_owned())?;
    }
    if !join_rules.is_empty() {
        draft.need_role(AdminRole::Admin, || "deleting join rules".to_owned())?;
        join_rules.iter().try_for_each(|rule| super::join_rule::delete(draft, &rule.spec.name))?;
        super::revision::next(draft, "join rules revoked with their maker");
    }
    for account in invited {
        draft.need_role(if account.is_owner { AdminRole::Owner } else { AdminRole::Admin }, || {
            "revoking invitations".to_owned()
        })?;
        draft.emit(Event::AccountPut(Account { invitation: None, ..account }));
    }
    for token in tokens {
        super::access::revoke_token(draft, token.id())?;
    }
    for token in portal_tokens {
        super::portal_token::end(draft, &token);
    }
    for key in keys {
        draft.emit(Event::EnrolKeyPut(EnrolKey { revoked: true, ..key }));
    }
    for directory in directories {
        let generation = directory.generation + 1;
        draft.emit(Event::DirectoryPut(Directory {
            token_sha256: Vec::new(),
            generation,
            token_maker: None,
            ..directory
        }));
    }
    Ok(())
}

/// A one-time code acts as its user, so it is void once its maker could not make another.
pub(super) fn check_code(state: &State, key: &EnrolKey) -> Result<(), Rejected> {
    let Some(maker) = key.maker.as_ref().filter(|_| key.kind() == EnrolKind::Device) else { return Ok(()) };
    if still_may(state, maker, Permission::Enrol) {
        return Ok(());
    }
    Err(Rejected::new(
        RejectedCode::KeyVoid,
        "the code is void, because whoever made it no longer may: ask for a new one",
    ))
}

/// Returns true if whoever made a credential still has the permission that it took.
pub(super) fn still_may(state: &State, maker: &Maker, permission: Permission) -> bool {
    let may = |user: User| user.is_enabled() && state.roles_of(&user).any(|role| role.permits(permission));
    state.by_id::<Token>(maker.id).is_some_and(|token| state.is_valid(&token)) || state.by_id(maker.id).is_some_and(may)
}

impl State {
    /// What a token or user made, and what those tokens made in turn. Leaves out the token of whoever is `asking`, and
    /// what that made: it may be the successor.
    pub fn made_by(&self, maker: Id, asking: Option<Id>, now_ms: u64) -> Made {
        let (mut makers, mut made) = (vec![maker], Made::default());
        let is_theirs =
            |makers: &[Id], maker: &Option<Maker>| maker.as_ref().is_some_and(|maker| makers.contains(&maker.id));
        // In order of creation, so that each comes after its maker.
        for token in self.rows::<Token>().filter(|token| token.id != asking) {
            if is_theirs(&makers, &token.maker) {
                makers.push(token.id());
                made.tokens.extend(self.is_valid(&token).then_some(token));
            }
        }
        let is_usable = |key: &EnrolKey| !key.revoked && key.expires_ms > now_ms && key.uses < key.uses_max;
        made.keys = self.rows::<EnrolKey>().filter(|key| is_theirs(&makers, &key.maker) && is_usable(key)).collect();
        let has_token = |row: &Directory| is_theirs(&makers, &row.token_maker) && !row.token_sha256.is_empty();
        made.directories = self.rows::<Directory>().filter(has_token).collect();
        let is_open = |invitation: &Invitation| invitation.expires_ms > now_ms && is_theirs(&makers, &invitation.maker);
        made.invited = self.rows::<Account>().filter(|row| row.invitation.as_ref().is_some_and(is_open)).collect();
        let is_live = |token: &PortalToken| is_theirs(&makers, &token.maker) && !token.has_ended(self, now_ms);
        made.portal_tokens = self.rows().filter(is_live).collect();
        made.join_rules = self.rows::<JoinRule>().filter(|rule| is_theirs(&makers, &rule.maker)).collect();
        made
    }
}
