//! Keeps the claims of logins from outliving what they stand in for.

use std::collections::BTreeMap;

use crate::decide::Draft;
use crate::event::Event;
use crate::id::Id;
use crate::policy::{GROUPS, withdrawn};
use crate::rows::{Login, User};

/// After a directory has changed a user: an attribute that it no longer pushes must not fall back to an older claim.
pub(crate) fn user_changed(draft: &mut Draft, before: &User, after: &User) {
    let logins = draft.state.logins_of(after.id());
    if logins.iter().any(|login| !login.claims.is_empty()) {
        forget(draft, logins, &withdrawn(before, after));
    }
}

/// After a directory has deleted a group: the same for `groups`, if that was its last one.
pub(crate) fn group_deleted(draft: &mut Draft, directory: Id) {
    if draft.state.first_pushed_group(directory).is_none() {
        forget(draft, logins_in(draft, directory), &[GROUPS.to_owned()]);
    }
}

/// After the `claims` of a directory have changed: logins do not have those that were added or mean something else now.
pub(crate) fn settings_changed(
    draft: &mut Draft,
    directory: Id,
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) {
    for mut login in logins_in(draft, directory).into_iter().filter(|login| !login.is_by_code()) {
        let is_kept = |name: &String| after.contains_key(name) && before.get(name) == after.get(name);
        login.claims.retain(|name, _| is_kept(name));
        login.omitted.retain(|name| is_kept(name) || !before.contains_key(name));
        login.unasked.retain(is_kept);
        login.unasked.extend(after.keys().filter(|name| !is_kept(name)).cloned());
        // The new revision of the configuration has every session judged again.
        draft.put_quiet(&login);
    }
}

/// The logins of a directory's users.
pub(crate) fn logins_in(draft: &Draft, directory: Id) -> Vec<Login> {
    let is_here = |login: &Login| {
        let user = draft.state.by_id::<User>(login.user.unwrap_or_default());
        user.is_some_and(|user| user.directory == Some(directory))
    };
    draft.state.rows::<Login>().filter(is_here).collect()
}

fn forget(draft: &mut Draft, logins: Vec<Login>, names: &[String]) {
    for mut login in logins {
        let count = login.claims.len();
        login.claims.retain(|claim, _| !names.iter().any(|name| name.eq_ignore_ascii_case(claim)));
        if login.claims.len() < count {
            // The provider is the source of groups again, and its current answer is unknown.
            login.unasked.extend(names.iter().filter(|name| *name == GROUPS).cloned());
            draft.emit(Event::LoginPut(login));
        }
    }
}
