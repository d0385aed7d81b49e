//! Version 4: groups record their origin, and credentials end with what they depend on.

use crate::Event;
use crate::decide::Draft;
use crate::decide::people::invitation_mail::is_as_created;
use crate::decide::people::{lifetime, portal_token};
use crate::rows::{Account, Directory, Group, PortalToken, User};

pub(super) fn migrate(draft: &mut Draft) {
    record_origins(draft);
    bind_invitations(draft);
    pin_names(draft);
    end_tokens_without_provider(draft);
    lifetime::shorten_logins(draft);
}

/// Earlier rules did not record who created a group of the local directory. With a SCIM token, any may have been pushed.
fn record_origins(draft: &mut Draft) {
    let Some(local) = draft.state.local_directory().filter(|local| local.token_sha256.is_empty()) else { return };
    for group in Vec::from_iter(draft.state.rows_of::<Group>(local.id(), 0)) {
        draft.emit(Event::GroupPut(Group { is_local: true, ..group }));
    }
}

fn bind_invitations(draft: &mut Draft) {
    for mut account in Vec::from_iter(draft.state.rows::<Account>()) {
        let user = draft.state.by_id::<User>(account.id()).filter(User::is_enabled);
        if let Some((invitation, user)) = account.invitation.as_mut().zip(user) {
            invitation.generation = user.generation;
            draft.put_quiet(&account);
        }
    }
}

/// Sets [`Account::invited_as`].
fn pin_names(draft: &mut Draft) {
    for account in Vec::from_iter(draft.state.rows::<Account>()) {
        if let Some(user) = draft.state.by_id::<User>(account.id()).filter(is_as_created) {
            // A restore under earlier rules removed roles without a trace.
            let had_role = user.id().epoch < draft.state.position().epoch;
            draft.put_quiet(&Account { invited_as: user.user_name, had_role, ..account });
        }
    }
}

fn end_tokens_without_provider(draft: &mut Draft) {
    for token in Vec::from_iter(draft.state.rows::<PortalToken>()) {
        let directory =
            draft.state.by_id::<User>(token.owner).and_then(|user| draft.state.by_id::<Directory>(user.directory?));
        if directory.is_some_and(|directory| directory.login.is_none() && !directory.is_local) {
            portal_token::end(draft, &token);
        }
    }
}
