//! Applies a shorter lifetime to the credentials that exist. Raising it again brings none back.
//!
//! The change of the setting has every session evaluated again, so these rows need no events.

use std::collections::BTreeMap;

use crate::Id;
use crate::decide::Draft;
use crate::limits::Limit;
use crate::rows::{Directory, EnrolKey, Ephemeral, JoinRule, Login, PortalGroup, User};

/// Logins count from the sign-in.
pub(crate) fn shorten_logins(draft: &mut Draft) {
    let directories = draft.state.rows::<Directory>().filter_map(|row| Some((row.id(), row.login?.login_life_ms())));
    let portals = draft.state.rows::<PortalGroup>().map(|row| (row.id(), row.spec.login_life_ms()));
    let lives_ms: BTreeMap<Id, u64> = directories.chain(portals).collect();
    let local_ms = draft.state.local_sign_in().login_life_ms();
    for login in Vec::from_iter(draft.state.rows::<Login>().filter(|login| !login.is_by_code())) {
        let directory = login.user.and_then(|id| draft.state.by_id::<User>(id)?.directory);
        let settings = directory.into_iter().chain(login.browser.as_ref().map(|browser| browser.group));
        // The owners of a directory with an identity provider follow its setting.
        let is_local = login.method == Login::LOCAL && directory.is_none_or(|id| !lives_ms.contains_key(&id));
        let lives = settings.filter_map(|id| lives_ms.get(&id).copied()).chain(is_local.then_some(local_ms));
        let end_ms = lives.min().map(|life_ms| login.login_ms + life_ms);
        if let Some(expires_ms) = end_ms.filter(|end_ms| *end_ms < login.expires_ms) {
            draft.put_quiet(&Login { expires_ms, ..login });
        }
    }
}

/// Identities that have joined count from now, because their last renewal is not stored.
pub(crate) fn shorten_joined(draft: &mut Draft, rule: &JoinRule) {
    let expires_ms = draft.now_ms() + rule.spec.life_ms();
    for identity in draft.state.joined_by(rule.id()).into_iter().filter(|it| it.expires_ms > expires_ms) {
        draft.put_quiet(&Ephemeral { expires_ms, ..identity });
    }
}

/// Join tokens and codes count from now, because their creation time is not stored.
pub(crate) fn shorten_keys(draft: &mut Draft) {
    let expires_ms = draft.now_ms().saturating_add(draft.limit(Limit::KeyLifeMs) as u64);
    for key in Vec::from_iter(draft.state.rows::<EnrolKey>().filter(|key| key.expires_ms > expires_ms)) {
        draft.put_quiet(&EnrolKey { expires_ms, ..key });
    }
}
