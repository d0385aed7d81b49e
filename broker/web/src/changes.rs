//! What a command changed, with old and new values, for its audit record.

use selvedge_broker_audit::Change;
use selvedge_domain::State;
use selvedge_domain::event::{Envelope, Event};
use selvedge_domain::rows::{
    Account, Agent, Broker, Connector, ConnectorGroup, Device, Directory, Enforcement, EnrolKey, Ephemeral, Gateway,
    Group, JoinRule, Placement, Policy, Portal, PortalGroup, PortalToken, Receiver, Region, Segment, SegmentGroup,
    Site, Software, Token, User, WebApplication, Workload, Zone,
};
use selvedge_domain::state::Table;
use serde_json::{Map, Value};

use super::api::event_json;

/// Objects listed in one record, and characters of all their values: some receivers cut lines at 8 KiB.
const CHANGES_MAX: usize = 20;
const VALUES_CHARS_MAX: usize = 3_000;
/// Longest value that is recorded whole.
const VALUE_CHARS_MAX: usize = 1_000;
/// Fields that change with everything else.
const SECONDARY: [&str; 5] = ["policy_revision", "version", "modified_ms", "created_ms", "number"];

/// Compares the rows that a command wrote with those of the state before it.
pub(super) fn of(before: &State, events: &[Envelope]) -> Vec<Change> {
    let (mut changes, mut left) = (Vec::new(), VALUES_CHARS_MAX);
    for event in events.iter().filter_map(|envelope| envelope.event.as_ref()) {
        let Some((kind, old)) = earlier(before, event) else { continue };
        let mut change = match (old, event) {
            (Some(old), Event::Deleted(_)) => change(kind, "deleted", old, Map::new()),
            (None, Event::Deleted(_)) => continue,
            (Some(old), new) => change(kind, "changed", old, fields(new)),
            (None, new) => change(kind, "created", Map::new(), fields(new)),
        };
        if change.old.is_empty() && change.new.is_empty() {
            continue;
        }
        shorten(&mut change.old, &mut left);
        shorten(&mut change.new, &mut left);
        changes.push(change);
        if changes.len() == CHANGES_MAX {
            break;
        }
    }
    changes
}

/// What a command wrote, for when the state before it is no longer known.
pub fn without_old_values(events: &[Envelope]) -> Vec<Change> {
    let mut changes = of(&State::default(), events);
    if changes.len() > 1 {
        // Its revision rises with every change of the configuration.
        changes.retain(|change| change.kind != "cluster");
    }
    let is_new = |change: &Change, envelope: &Envelope| {
        change.new.get("id") == envelope.id.map(|id| id.to_string().into()).as_ref()
    };
    for change in changes.iter_mut().filter(|change| !events.iter().any(|envelope| is_new(change, envelope))) {
        "changed".clone_into(&mut change.change);
    }
    let deleted = events.iter().filter_map(|envelope| match envelope.event.as_ref()? {
        Event::Deleted(gone) => {
            let table = Table::from_number(u8::try_from(gone.table).ok()?)?;
            let old = Map::from_iter([("id".to_owned(), gone.id?.to_string().into())]);
            Some(change(&format!("{table:?}"), "deleted", old, Map::new()))
        }
        _ => None,
    });
    changes.extend(deleted.take(CHANGES_MAX - changes.len()));
    changes
}

/// The kind of the object that an event is about, and its fields in the state before; no kind for events about nothing
/// that people manage.
fn earlier(before: &State, event: &Event) -> Option<(&'static str, Option<Map<String, Value>>)> {
    macro_rules! rows {
        ($($row:ident $put:ident $kind:literal),* $(,)?) => {
            match event {
                $(Event::$put(new) => ($kind, before.by_id::<$row>(new.id()).map(Event::$put)),)*
                Event::BrokerPut(new) => ("broker", before.row::<Broker>(&new.node.to_be_bytes()).map(Event::BrokerPut)),
                Event::ClusterPut(_) => ("cluster", before.cluster().map(Event::ClusterPut)),
                Event::Deleted(gone) => match u8::try_from(gone.table).ok().and_then(Table::from_number)? {
                    $(Table::$row => ($kind, before.by_id::<$row>(gone.id?).map(Event::$put)),)*
                    _ => return None,
                },
                _ => return None,
            }
        };
    }
    let (kind, old) = rows!(
        Region RegionPut "Region", Zone ZonePut "Zone", ConnectorGroup ConnectorGroupPut "ConnectorGroup",
        SegmentGroup SegmentGroupPut "SegmentGroup", Segment SegmentPut "Segment", Policy PolicyPut "Policy",
        Receiver ReceiverPut "Receiver", User UserPut "user", Group GroupPut "group", Device DevicePut "device",
        Workload WorkloadPut "workload", Connector ConnectorPut "connector", Token TokenPut "token",
        Directory DirectoryPut "directory", EnrolKey EnrolKeyPut "key", Site SitePut "Site",
        Placement PlacementPut "Workload", Gateway GatewayPut "gateway", Software SoftwarePut "Software",
        Agent AgentPut "agent", Enforcement EnforcementPut "mode", Portal PortalPut "portal",
        PortalGroup PortalGroupPut "PortalGroup", WebApplication WebApplicationPut "WebApplication",
        Account AccountPut "account", PortalToken PortalTokenPut "portal token", JoinRule JoinRulePut "JoinRule",
        Ephemeral EphemeralPut "ephemeral identity",
    );
    Some((kind, old.as_ref().map(fields)))
}

fn fields(event: &Event) -> Map<String, Value> {
    match event_json::row(event) {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

/// Keeps only the fields that differ.
fn change(kind: &str, change: &str, mut old: Map<String, Value>, mut new: Map<String, Value>) -> Change {
    let text = |field: &str| [&new, &old].into_iter().find_map(|fields| fields.get(field)?.as_str().map(str::to_owned));
    let names = ["name", "user_name", "display_name", "id", "node"];
    let name = names.into_iter().find_map(text).unwrap_or_default();
    let is_empty = |value: &Value| match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    };
    let before = old.clone();
    old.retain(|field, value| {
        !SECONDARY.contains(&field.as_str()) && !is_empty(value) && new.get(field) != Some(value)
    });
    new.retain(|field, value| {
        let was = before.get(field);
        !SECONDARY.contains(&field.as_str()) && was != Some(value) && !(was.is_none() && is_empty(value))
    });
    Change { kind: kind.to_owned(), name, change: change.to_owned(), old, new }
}

/// Replaces values that are too long, and all once `left` is used up.
fn shorten(fields: &mut Map<String, Value>, left: &mut usize) {
    for value in fields.values_mut() {
        let length = value.to_string().chars().count();
        if length > VALUE_CHARS_MAX.min(*left) {
            *value = format!("[{length} characters]").into();
        }
        *left = left.saturating_sub(length.min(VALUE_CHARS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn map(value: Value) -> Map<String, Value> {
        value.as_object().cloned().unwrap()
    }

    #[test]
    fn only_what_differs_is_listed() {
        let old = map(json!({ "id": "1-2", "name": "crm", "tcp": ["443"], "groups": [], "version": 1 }));
        let new = map(json!({ "id": "1-2", "name": "crm", "tcp": ["443", "8443"], "groups": [], "version": 2 }));
        let changed = change("Segment", "changed", old.clone(), new);
        assert_eq!((changed.name.as_str(), changed.old), ("crm", map(json!({ "tcp": ["443"] }))));
        assert_eq!(changed.new, map(json!({ "tcp": ["443", "8443"] })));
        let deleted = change("Segment", "deleted", old, Map::new());
        assert_eq!(deleted.old, map(json!({ "id": "1-2", "name": "crm", "tcp": ["443"] })));
    }

    #[test]
    fn long_values_are_replaced_by_their_length() {
        let mut fields = map(json!({ "cedar": "x".repeat(VALUE_CHARS_MAX), "name": "p" }));
        shorten(&mut fields, &mut VALUES_CHARS_MAX.clone());
        assert_eq!(Value::Object(fields), json!({ "cedar": "[1002 characters]", "name": "p" }));
    }
}
