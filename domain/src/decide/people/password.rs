//! Users change or recover their own passwords. A broker has checked their one-time password, and the old password or the
//! mailed link.
//!
//! **Invariant:** nothing that the old password has obtained stays valid, and neither does a link that was mailed before.
//! **Invariant:** a mailed link never changes the password of an account that has a role.

use super::login::denied;
use super::sign_out;
use crate::command::{ChangePassword, LocalUser, SealedField};
use crate::decide::Draft;
use crate::decide::cluster::secret;
use crate::rows::{Account, User};
use crate::state::Table;
use crate::{Event, Rejected, State};

pub(crate) fn change(draft: &mut Draft, change: &ChangePassword) -> Result<(), Rejected> {
    draft.need_broker()?;
    let (user, account) = draft.state.local_user(change.user)?;
    if !account.has_password {
        return Err(denied("this account has no password"));
    }
    if change.recovered_by.is_some() && draft.state.recovery_address(&user) != change.recovered_by {
        return Err(denied("this account cannot be recovered by mail: ask an administrator to reset it"));
    }
    // An account with a password got all its passkeys through that.
    draft.emit(Event::AccountPut(Account { attempts: 0, locked_until_ms: 0, passkeys: Vec::new(), ..account }));
    draft.ids.push(user.id());
    let sealed = SealedField { field: Account::PASSWORD.to_owned(), value: change.password.clone() };
    secret::put_fields(draft, Table::Account, &[sealed])?;
    // Not counted as a sign-out, so that a restore treats it as a reset instead of bringing the old password back.
    sign_out::next_generation(draft, user)
}

impl State {
    /// Where a link for a forgotten password may be mailed, if anywhere.
    pub fn recovery_address(&self, user: &User) -> Option<String> {
        let (_, account) = self.local_user(LocalUser { id: user.id(), generation: user.generation }).ok()?;
        let is_allowed = self.allows_password_recovery() && account.has_password && self.may_mail_invitation(user);
        is_allowed.then(|| user.user_name.clone())
    }
}
