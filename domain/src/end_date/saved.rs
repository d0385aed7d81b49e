//! End dates that were changed after a backup.

use serde_json::Value;

use crate::audit::json;
use crate::rows::{Policy, User};
use crate::{Event, Id, State};

/// An end date that differs from the one in a restored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Saved {
    /// The user or policy.
    pub id: Id,
    /// For a membership: the group.
    pub group: Option<Id>,
    /// The date; 0 if it was removed.
    pub expires_ms: u64,
}

/// Compares a state with a later one.
pub fn between(state: &State, later: &State) -> Vec<Saved> {
    let users = later.rows::<User>().map(|row| (row.id(), Event::UserPut(row)));
    let policies = later.rows::<Policy>().map(|row| (row.id(), Event::PolicyPut(row)));
    users.chain(policies).flat_map(|(id, event)| in_fields(state, id, &json::row(&event))).collect()
}

/// Compares a state with an object's row in a later event, or with its new values in an audit record.
pub fn in_fields(state: &State, id: Id, fields: &Value) -> Vec<Saved> {
    let user = state.by_id::<User>(id);
    let old_ms = user.as_ref().map(|it| it.expires_ms).or_else(|| Some(state.by_id::<Policy>(id)?.expires_ms));
    let new_ms = fields.get("expires_ms").and_then(|it| if it.is_null() { Some(0) } else { it.as_u64() });
    let changed = old_ms.zip(new_ms).filter(|(old_ms, new_ms)| old_ms != new_ms);
    let mut found = Vec::from_iter(changed.map(|(_, expires_ms)| Saved { id, group: None, expires_ms }));
    let (Some(user), Some(ends)) = (user, fields["membership_ends"].as_array()) else { return found };
    if ends.is_empty() && user.membership_ends.is_empty() {
        return found;
    }
    for group in state.groups_of(&user) {
        let key = group.id().to_string();
        let new_ms = ends.iter().find(|end| end["group"] == key).map_or(Some(0), |end| end["expires_ms"].as_u64());
        let changed = new_ms.filter(|new_ms| *new_ms != user.member_until_ms(group.number));
        found.extend(changed.map(|expires_ms| Saved { id, group: group.id, expires_ms }));
    }
    found
}
