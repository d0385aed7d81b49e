//! The review of a leaver: when they were disabled or deleted, and when their last byte passed.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::review::{Leaver, Review, StatusChange};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_domain::rows::User;
use selvedge_domain::{Id, State};

use super::review::{Recorded, recorded};
use crate::api::policy::explain::user_id;
use crate::ask::Ask;

/// Each costs a question to every broker.
const NAMESAKES_MAX: usize = 10;

/// Adds everybody who has this name or ID, or had it when they left.
pub(crate) async fn add(ask: &Ask, state: &State, name: &str, review: &mut Review) -> Result<(), Problem> {
    let mut former = Vec::new();
    // Records do not say which directory a user was in.
    let bare = name.split_once('/').filter(|_| id_in(name).is_none()).map_or(name, |(_, bare)| bare);
    for spelling in BTreeSet::from([name, bare, &selvedge_broker_context::spelling::composed(bare)]) {
        former.extend(recorded(ask, spelling.to_owned(), review).await?.changes);
    }
    let mut ids: BTreeSet<Id> = former.iter().filter_map(|it| id_in(&it.user)).collect();
    match id_in(name).map_or_else(|| user_id(state, name), Ok) {
        Ok(id) => _ = ids.insert(id),
        Err(problem) if problem.status == 404 => {}
        Err(problem) => return Err(problem),
    }
    if ids.len() > NAMESAKES_MAX {
        review
            .caveats
            .push(format!("Of {} users with this name, only the latest {NAMESAKES_MAX} are listed.", ids.len()));
    }
    for id in ids.into_iter().rev().take(NAMESAKES_MAX) {
        let user = state.by_id::<User>(id);
        let created = state
            .made_by(id, None, state.time_ms())
            .into_iter()
            .filter(|it| it.user.is_none() || it.kind == selvedge_domain::credential::CredentialKind::Phone)
            .count();
        review.caveats.extend((created > 0).then(|| format!("Leaves out the use of credentials that they created, which are not revoked ({created}): see `selvedge key list --made-by {id}`.")));
        let id = format!("user/{id}");
        let Recorded { uses, changes } = recorded(ask, id.clone(), review).await?;
        let roles = user.as_ref().map_or_else(Vec::new, |user| crate::api::people::roles(state, user));
        let (status, name) = match user {
            Some(user) => (if user.is_enabled() { "active" } else { "disabled" }, user.user_name),
            None if changes.is_empty() && uses.is_empty() => continue,
            None => ("deleted", changes.iter().map(|it| &it.name).rfind(|name| **name != id).unwrap_or(&id).clone()),
        };
        let left_ms = left_ms(&changes).filter(|_| status != "active");
        let last_byte_ms = uses.values().map(|last| last.at_ms).max();
        review.leavers.push(Leaver {
            id,
            name,
            status: status.to_owned(),
            left_ms,
            last_byte_ms,
            changes,
            uses,
            applications: BTreeMap::new(),
            roles,
        });
    }
    match (review.leavers.is_empty(), review.missing.first()) {
        (false, _) => Ok(()),
        (true, None) => {
            Err(Problem::not_found(format!("user `{}` not found among current or deleted users", clipped(name))))
        }
        (true, Some(broker)) => Err(Problem::not_found(format!(
            "user `{}` not found, but the records of broker `{broker}` are missing",
            clipped(name)
        ))),
    }
}

fn id_in(principal: &str) -> Option<Id> {
    principal.strip_prefix("user/")?.parse().ok()
}

/// Since when a user has been without access. A directory and an administrator each undo only their own decision.
fn left_ms(changes: &[StatusChange]) -> Option<u64> {
    let mut disabled = BTreeMap::new();
    let mut since_ms = None;
    for it in changes {
        disabled.insert((it.actor == "directory", it.change == "deleted"), it.change != "enabled");
        since_ms = disabled.values().any(|is| *is).then(|| since_ms.unwrap_or(it.at_ms));
    }
    since_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_left_since_they_last_lost_their_access() {
        let mut changes = Vec::new();
        for (at_ms, actor, change, since_ms) in [
            (1, "directory", "disabled", Some(1)),
            (2, "directory", "enabled", None),
            (3, "token", "disabled", Some(3)),
            (4, "directory", "disabled", Some(3)),
            (5, "user", "enabled", Some(3)),
            (6, "directory", "deleted", Some(3)),
        ] {
            let [user, name, actor_name, actor, change] = ["", "", "", actor, change].map(str::to_owned);
            changes.push(StatusChange { at_ms, user, name, change, actor, actor_name });
            assert_eq!(left_ms(&changes), since_ms, "{at_ms}");
        }
    }
}
