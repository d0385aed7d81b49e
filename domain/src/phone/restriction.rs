//! Finds the restrictions of phone access that are newer than a saved state, for a restore to repeat.

use serde_json::Value;

use crate::audit::json;
use crate::rows::PhoneAccess;
use crate::{Event, Id, State};

/// How the phone access of a portal group was restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// It was turned off, or lost a group or application. A restore turns it off.
    Narrowed(Id),
    /// Its key was replaced.
    KeyReplaced(Id),
}

impl Restriction {
    /// Compares a state with a later one.
    pub fn between(state: &State, later: &State) -> Vec<Self> {
        let compare = |old: PhoneAccess| {
            let new = later.phone_access(old.group).unwrap_or_default();
            Self::in_fields(state, old.group, &json::row(&Event::PhoneAccessPut(new)))
        };
        state.rows::<PhoneAccess>().flat_map(compare).collect()
    }

    /// Compares a state with the row of a later event, or with the changed fields in an audit record. Finds nothing if
    /// those are about another object.
    pub fn in_fields(state: &State, group: Id, fields: &Value) -> Vec<Self> {
        let Some(old) = state.phone_access(group) else { return Vec::new() };
        // A list that was too long for its record lacks everything.
        let lacks = |name: &str, ids: &[Id]| {
            let listed = fields[name].as_array().map(Vec::as_slice).unwrap_or_default();
            ids.iter().any(|id| !listed.contains(&Value::String(id.to_string())))
        };
        let shrank = |name: &str, ids: &[Id]| fields.get(name).is_some() && lacks(name, ids);
        let lists = [("applications", &old.applications), ("application_groups", &old.application_groups)];
        let lost_applications = match fields["all_applications"].as_bool() {
            Some(true) => false,
            // A record omits a list that stays empty.
            Some(false) => old.all_applications || lists.into_iter().any(|(name, ids)| lacks(name, ids)),
            None => lists.into_iter().any(|(name, ids)| shrank(name, ids)),
        };
        let mut found = Vec::new();
        if fields["disabled"] == true || shrank("groups", &old.groups) || lost_applications {
            found.push(Self::Narrowed(group));
        }
        if fields["public_key"].as_str().is_some_and(|key| key != hex::encode(&old.public_key)) {
            found.push(Self::KeyReplaced(group));
        }
        found
    }
}
