//! What users do with their accounts. Brokers that serve `web` have checked passwords and signatures.
//!
//! **Invariant:** an invitation and a one-time password count once in the whole cluster.
//! **Invariant:** a lock-out never blocks a passkey.
//! **Invariant:** only local users have passwords: others would enter the password of their directory.

use super::{leaver, login, maker};
use crate::command::{AcceptInvitation, AccountUse, LocalUser, Rejected, RejectedCode, SealedField, UseAccount};
use crate::credential::CredentialKind;
use crate::decide::cluster::secret;
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::id::Id;
use crate::limits::{LOCK_OUT_MS, LOCK_OUT_MS_MAX, PASSWORD_ATTEMPTS};
use crate::permission::Permission;
use crate::rows::{Account, Directory, MailStatus, User};
use crate::state::{IndexKey, State, Table};

pub(crate) fn accept(draft: &mut Draft, accept: &AcceptInvitation) -> Result<(), Rejected> {
    draft.need_broker()?;
    let (user, account) = draft.state.invited(&accept.secret_sha256, draft.now_ms())?;
    let is_too_long = accept.passkey.as_ref().is_some_and(super::passkey::is_too_long);
    if accept.passkey.is_some() == accept.password.is_some() || is_too_long {
        return Err(invalid("an account needs either a passkey or a password"));
    }
    if accept.password.is_some() && !draft.state.is_local_user(&user) {
        return Err(invalid("this account needs a passkey: only local users can have a password"));
    }
    let passkeys = accept.passkey.iter().cloned().collect();
    let (has_password, otp_step) = (accept.password.is_some(), accept.otp_step);
    draft.emit(Event::AccountPut(Account { invitation: None, passkeys, has_password, otp_step, ..account }));
    draft.ids.push(user.id());
    let sealed = accept.password.clone().map(|value| SealedField { field: Account::PASSWORD.to_owned(), value });
    secret::put_fields(draft, Table::Account, sealed.as_slice())
}

pub(crate) fn record_use(draft: &mut Draft, UseAccount { user, how, passkey }: &UseAccount) -> Result<(), Rejected> {
    draft.need_broker()?;
    let (_, mut account) = draft.state.local_user(*user)?;
    match how.ok_or_else(|| invalid("nothing to record"))? {
        AccountUse::Attempt(()) => {
            if account.locked_until_ms > draft.now_ms() {
                return Err(denied("the account is locked after repeated failures"));
            }
            account.attempts = account.attempts.saturating_add(1);
            if account.attempts.is_multiple_of(PASSWORD_ATTEMPTS) {
                let factor = 2_u64.saturating_pow(account.attempts / PASSWORD_ATTEMPTS - 1);
                account.locked_until_ms = draft.now_ms() + LOCK_OUT_MS.saturating_mul(factor).min(LOCK_OUT_MS_MAX);
            }
        }
        AccountUse::Password(step) => {
            if step <= account.otp_step {
                return Err(denied("the one-time password was already used"));
            }
            account = Account { otp_step: step, attempts: 0, locked_until_ms: 0, ..account };
        }
        AccountUse::Passkey(counter) => {
            let passkey =
                account.passkeys.get_mut(*passkey as usize).ok_or_else(|| denied("the account has no passkey"))?;
            if passkey.counter != 0 && counter <= passkey.counter {
                return Err(denied("the passkey's signature counter decreased, so it may have been cloned"));
            }
            passkey.counter = counter;
        }
    }
    draft.put_quiet(&account);
    Ok(())
}

/// Deletes a user's passkey, password and invitation, and ends the logins that were made with them.
pub(crate) fn void(draft: &mut Draft, user: Id) {
    if let Some(Account { id, is_owner, invited_as, had_role, .. }) = draft.state.by_id(user) {
        draft.emit(Event::AccountPut(Account { id, is_owner, invited_as, had_role, ..Account::default() }));
        draft.state.logins_of(user).iter().filter(|row| row.is_local()).for_each(|row| login::end(draft, row));
    }
}

/// An identity provider takes over a directory: whom it removes must not get in with an old password later.
pub(crate) fn hand_over(draft: &mut Draft, directory: Id) {
    let mut users: Vec<Id> = draft.state.rows::<Account>().filter(|row| !row.is_owner).map(|row| row.id()).collect();
    users.retain(|id| draft.state.by_id::<User>(*id).is_some_and(|user| user.directory == Some(directory)));
    users.into_iter().for_each(|user| void(draft, user));
}

/// Returns true if a directory gives an account's user another permanent ID. Directories that match users by name do
/// that to hand a leaver's row to a namesake.
pub(crate) fn changes_hands(state: &State, user: &User, external_id: &str) -> bool {
    !user.external_id.is_empty()
        && user.external_id != external_id
        && state.by_id::<Account>(user.id()).is_some()
        && !state.is_local_user(user)
        && !state.has_sso(user)
}

/// For a new epoch: any invitation and any owner may have been withdrawn after the state was saved.
pub(crate) fn void_grants(draft: &mut Draft) {
    let accounts = draft.state.rows::<Account>().filter(|account| account.is_owner || account.invitation.is_some());
    for account in accounts.collect::<Vec<_>>() {
        draft.emit(Event::AccountPut(Account { is_owner: false, invitation: None, ..account }));
    }
}

fn denied(why: impl Into<String>) -> Rejected {
    Rejected::new(RejectedCode::Forbidden, why)
}

impl State {
    /// The user whom an invitation is for.
    ///
    /// **Errors** with the reason why it cannot be used.
    pub fn invited(&self, secret_sha256: &[u8], now_ms: u64) -> Result<(User, Account), Rejected> {
        let void = |why: &str| Rejected::new(RejectedCode::KeyVoid, why);
        let found = self.find::<Account>(IndexKey::secret(secret_sha256));
        let found =
            found.and_then(|account| Some((self.by_id::<User>(account.id())?, account.invitation.clone()?, account)));
        let (user, invitation, account) =
            found.ok_or_else(|| void("this invitation was used or replaced, or the link is incomplete"))?;
        if invitation.expires_ms <= now_ms {
            return Err(void("this invitation has expired"));
        }
        if invitation.mail() != MailStatus::NotMailed && leaver::has_role(self, user.id()) {
            return Err(void("this invitation was sent by mail, and its user has since become an administrator"));
        }
        let needed = if account.is_owner { Permission::Own } else { Permission::Manage };
        let is_by_leaver = leaver::has_role(self, user.id())
            && self.departed_maker(CredentialKind::Invitation, invitation.maker.clone()).is_some();
        if is_by_leaver || !invitation.maker.is_some_and(|maker| maker::still_may(self, &maker, needed)) {
            return Err(void(
                "this invitation is no longer valid, because its creator lost the required permissions: ask for a \
                 new one",
            ));
        }
        if !user.is_enabled() {
            return Err(void("this invitation is for a user who is disabled"));
        }
        if invitation.generation != user.generation {
            return Err(void(
                "this invitation is no longer valid, because the user was disabled after it was created: ask for \
                 a new one",
            ));
        }
        Ok((user, account))
    }

    /// A user who may sign in with an account.
    ///
    /// **Errors** with the reason why not.
    pub fn local_user(&self, wanted: LocalUser) -> Result<(User, Account), Rejected> {
        let user = self.by_id::<User>(wanted.id).filter(|user| user.generation == wanted.generation);
        let account = self.by_id::<Account>(wanted.id).filter(|account| account.invitation.is_none());
        let (user, account) = user.zip(account).ok_or_else(|| denied("the account was reset or deleted"))?;
        if !user.is_enabled() {
            return Err(denied(format!("the user `{}` is disabled", user.user_name)));
        }
        let directory = user.directory.and_then(|id| self.by_id::<Directory>(id));
        if !account.is_owner && directory.is_none_or(|directory| directory.login.is_some()) {
            return Err(denied("this account now uses SSO: sign in with your identity provider"));
        }
        Ok((user, account))
    }
}
