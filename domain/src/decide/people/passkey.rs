//! Users add and remove their own passkeys.
//!
//! **Invariant:** only a recent sign-in with the account itself changes them: no identity provider, code or token does.
//! **Invariant:** an account keeps a way to sign in, and nothing that a removed passkey has obtained stays valid.

use super::sign_out;
use crate::command::{ChangePasskeys, LocalUser, PasskeyChange};
use crate::decide::{Draft, forbidden, invalid};
use crate::limits::{FRESH_LOGIN_MS, PASSKEYS_MAX};
use crate::rows::{Account, Login, Passkey};
use crate::{ActorKind, Event, Rejected, RejectedCode};

/// Longest public key, and longest credential ID.
const FIELD_BYTES_MAX: usize = 2_048;

impl Login {
    /// Returns true if the user has signed in with their local account in the last few minutes.
    pub fn is_fresh_and_local(&self, now_ms: u64) -> bool {
        self.is_local() && now_ms < self.login_ms + FRESH_LOGIN_MS
    }
}

pub(crate) fn change(draft: &mut Draft, ChangePasskeys { change }: &ChangePasskeys) -> Result<(), Rejected> {
    let id = draft.actor.id.filter(|_| draft.actor.kind == ActorKind::Login);
    let login = id.and_then(|id| draft.state.by_id::<Login>(id)).ok_or_else(forbidden)?;
    let user = draft.state.user_in(&login).filter(|_| login.is_fresh_and_local(draft.now_ms()));
    let user = user
        .ok_or_else(|| Rejected::new(RejectedCode::Forbidden, "sign in again with your passkey or password first"))?;
    let (user, mut account) = draft.state.local_user(LocalUser { id: user.id(), generation: user.generation })?;
    match change.as_ref().ok_or_else(|| invalid("nothing to change"))? {
        PasskeyChange::Add(new) => {
            check_new(&account, new)?;
            account.passkeys.push(new.clone());
            draft.emit(Event::AccountPut(account));
            Ok(())
        }
        PasskeyChange::Remove(public_key) => {
            let index = account.passkeys.iter().position(|own| own.public_key == *public_key);
            account.passkeys.remove(index.ok_or_else(|| Rejected::new(RejectedCode::NotFound, "passkey not found"))?);
            if account.passkeys.is_empty() && !account.has_password {
                return Err(invalid("this is your only passkey: add another one first"));
            }
            draft.emit(Event::AccountPut(account));
            // Not counted as a sign-out, so that a restore treats it as a reset instead of bringing the passkey back.
            sign_out::next_generation(draft, user)
        }
    }
}

pub(crate) fn is_too_long(passkey: &Passkey) -> bool {
    passkey.public_key.len().max(passkey.credential_id.len()) > FIELD_BYTES_MAX
}

fn check_new(account: &Account, new: &Passkey) -> Result<(), Rejected> {
    crate::name::check_device(&new.name).map_err(|_| invalid("a passkey needs a short name on one line"))?;
    if is_too_long(new) {
        return Err(invalid("this kind of passkey is not supported"));
    }
    if account.passkeys.iter().any(|own| own.public_key == new.public_key) {
        return Err(Rejected::new(RejectedCode::Conflict, "this passkey is already registered"));
    }
    if account.passkeys.len() >= PASSKEYS_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("an account can have at most {PASSKEYS_MAX} passkeys")));
    }
    Ok(())
}
