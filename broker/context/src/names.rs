//! Names of what IDs refer to, so that people can read events, audit records and sessions.

use selvedge_domain::rows::{
    ConnectorGroup, Directory, EnrolKey, EnrolKind, Policy, PortalGroup, PortalToken, Receiver, Segment, SegmentGroup,
    Site, Token, User, WebApplication,
};
use selvedge_domain::{Id, State};
use serde_json::{Map, Value};

/// Fields that contain the node ID of a broker.
const BROKERS: [&str; 3] = ["broker", "node", "proposer"];
/// Fields whose values look like references but are none: log positions, audit streams, and the object's own ID.
const NO_REFERENCES: [&str; 3] = ["id", "position", "stream"];

/// The current name of the object with this ID.
pub fn name_of(state: &State, id: Id) -> Option<String> {
    None.or_else(|| state.by_id::<User>(id).map(|row| row.user_name))
        .or_else(|| {
            EnrolKind::WITH_ID.into_iter().find_map(|kind| state.enrolled(kind.subject(id)?)).map(|row| row.name)
        })
        .or_else(|| state.by_id::<PortalGroup>(id).map(|row| row.spec.name))
        .or_else(|| state.by_id::<WebApplication>(id).map(|row| row.spec.name))
        .or_else(|| state.by_id::<PortalToken>(id).map(|row| row.name))
        .or_else(|| state.by_id::<Site>(id).map(|row| row.name))
        .or_else(|| state.by_id::<ConnectorGroup>(id).map(|row| row.name))
        .or_else(|| state.by_id::<Segment>(id).map(|row| row.name))
        .or_else(|| state.by_id::<SegmentGroup>(id).map(|row| row.name))
        .or_else(|| state.group_without_users(id).map(|row| row.display_name))
        .or_else(|| state.by_id::<Policy>(id).map(|row| row.name))
        .or_else(|| state.by_id::<Token>(id).map(|row| row.name))
        .or_else(|| state.by_id::<Directory>(id).map(|row| row.name))
        .or_else(|| state.by_id::<EnrolKey>(id).map(|row| row.name))
        .or_else(|| state.by_id::<Receiver>(id).map(|row| row.name))
}

/// The ID at the end of a text such as `user/1-42` or `spiffe://example.com/client/1-43`.
pub fn id_in(text: &str) -> Option<Id> {
    text.rsplit('/').next()?.parse().ok()
}

/// The name of each object and broker that a JSON object refers to, by ID; null if there are none.
pub fn of(state: &State, object: &Value) -> Value {
    let mut names = Map::new();
    collect(state, "", object, &mut names);
    if names.is_empty() { Value::Null } else { names.into() }
}

fn collect(state: &State, field: &str, value: &Value, names: &mut Map<String, Value>) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(field, value)| collect(state, field, value, names)),
        Value::Array(items) => items.iter().for_each(|item| collect(state, field, item, names)),
        _ if BROKERS.contains(&field) => {
            let node = value.as_u64().or_else(|| value.as_str()?.parse().ok());
            if let Some(broker) = node.and_then(|node| state.broker(node)) {
                names.insert(broker.node.to_string(), broker.name.into());
            }
        }
        Value::String(text) if !NO_REFERENCES.contains(&field) => {
            if let Some(id) = id_in(text)
                && let Some(name) = name_of(state, id)
            {
                names.insert(id.to_string(), name.into());
            }
        }
        _ => {}
    }
}

/// The first few of a list, for a message: "`a`, `b`, `c` and 4 more segments".
pub fn some_of(names: &[String], what: &str) -> String {
    const SHOWN: usize = 3;
    let shown: Vec<String> = names.iter().take(SHOWN).map(|name| format!("`{name}`")).collect();
    match names.len().saturating_sub(SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more {what}", shown.join(", ")),
    }
}
