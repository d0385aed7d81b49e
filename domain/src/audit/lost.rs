//! Describes the changes that a restore loses and that may have taken access away, for an administrator to repeat.
//!
//! A restore does not replay them: each can also grant access, and the records may lack the change that undid it.

use std::collections::BTreeSet;

use serde::Deserialize as _;
use serde_json::{Map, Value};

use super::{Change, fields, put_of};
use crate::rows::User;
use crate::state::{IndexKey, Table};
use crate::{Id, State};

/// What a restore does about later changes to a table. For those that it lists: their kind in audit records, and the
/// fields that matter; all, if none is named.
fn listing(table: Table) -> Option<(&'static str, &'static [&'static str])> {
    use Table as T;
    Some(match table {
        T::Policy => ("Policy", &[]),
        T::Segment => ("Segment", &[]),
        T::SegmentGroup => ("SegmentGroup", &[]),
        T::Zone => ("Zone", &[]),
        T::ConnectorGroup => ("ConnectorGroup", &[]),
        T::Delegation => ("Delegation", &[]),
        T::Posture => ("Posture", &[]),
        T::Site => ("Site", &[]),
        T::Placement => ("Workload", &[]),
        T::Software => ("Software", &[]),
        T::Enforcement => ("mode", &[]),
        T::PortalGroup => ("PortalGroup", &[]),
        T::WebApplication => ("WebApplication", &[]),
        T::PhoneAccess => ("phone access", &[]),
        T::ServerKey => ("server key", &[]),
        T::AccessRequest => ("access request", &[]),
        T::Directory => ("directory", &["login"]),
        T::Group => ("group", &["display_name", "external_id", "users", "expires"]),
        T::User => ("user", &["user_name", "attributes", "expires_ms", "membership_ends"]),
        T::Holder => ("name holder", &["same_as"]),
        T::Connector => ("connector", &["group"]),
        T::Organisation => ("Organisation", &["approve_devices", "password_recovery", "login_life_s"]),
        // Their restrictions are replayed. Rotations and new memberships are listed separately.
        T::Account | T::Agent | T::Bar | T::Ca | T::Device | T::Gateway | T::Members | T::Portal | T::Workload => {
            return None;
        }
        // Void in a new epoch, or tied to an identity that is in quarantine.
        T::Broker | T::Certificate | T::CutSession | T::EnrolKey | T::Enrolment | T::Ephemeral | T::JoinRule => {
            return None;
        }
        T::Login | T::LoginCode | T::PortalToken | T::Readmission | T::RecentLogout | T::Token => return None,
        // Machines and device managers report them again.
        T::Availability | T::DeviceFacts | T::Inventory | T::Location | T::OfflineGrant | T::Sighting => return None,
        // Replayed or listed by `evidence::destinations`.
        T::Channel | T::Receiver => return None,
        // No change to these takes anybody's access away.
        T::Address | T::Client | T::ClientOutcomes | T::Cluster | T::Cursor | T::Idempotency => {
            return None;
        }
        T::LostIds | T::Managed | T::OpenAlert | T::Region | T::Revision => {
            return None;
        }
        T::LastWrite | T::Provisioning | T::Suspension => return None,
        T::Secret | T::SecretKey | T::UpdatePlan | T::WebCertificate => return None,
    })
}

fn kinds() -> impl Iterator<Item = (Table, &'static str, &'static [&'static str])> {
    Table::ALL.into_iter().filter_map(|table| listing(table).map(|(kind, fields)| (table, kind, fields)))
}

/// Describes a later emergency rotation.
pub const CA_COMPROMISED: &str = "the restored CA keys were reported stolen: keep this broker off the network until you \
    have repeated `selvedge ca rotate --emergency` (SE0141)";
/// Describes a later planned rotation.
pub const CA_REPLACED: &str =
    "the restored CA was replaced: machines may refuse it until you repeat or finish `selvedge ca rotate` (SE0141)";

/// Describes the differences between the restored state and a later one.
pub fn between(state: &State, later: &State) -> Vec<String> {
    let mut keys = BTreeSet::new();
    for row in state.all_rows().chain(later.all_rows()) {
        keys.extend(Table::from_number(row.table).and_then(|table| Some((table, listing(table)?.0, row.key))));
    }
    let mut lost = Vec::new();
    if let Some(ca) = later.ca() {
        let restored = state.ca().unwrap_or_default().current.serial;
        if restored < ca.current.serial {
            lost.push(if restored < ca.compromised_below { CA_COMPROMISED } else { CA_REPLACED }.to_owned());
        }
    }
    for (table, kind, key) in keys {
        if state.stored(table, &key) != later.stored(table, &key) {
            lost.extend(of_change(state, difference(kind, stored(state, table, &key), stored(later, table, &key))));
        }
    }
    for old in state.rows::<User>() {
        let Some(new) = later.by_id::<User>(old.id()) else { continue };
        let before: Vec<Id> = state.groups_of(&old).map(|group| group.id()).collect();
        for group in later.groups_of(&new).filter(|group| !before.contains(&group.id())) {
            lost.push(membership(&old.user_name, "joined", &later.unique_name(&group)));
        }
    }
    lost
}

/// Describes a later event, given its name and its row as JSON.
pub fn of_event(state: &State, event: &str, row: &Value) -> Vec<String> {
    if event == "ca.put" {
        return of_ca(state, row).into_iter().map(str::to_owned).collect();
    }
    if event != "members.changed" {
        return of_row(state, event, row).into_iter().collect();
    }
    let id = row["group"].as_str().unwrap_or("unknown");
    let group = id.parse::<Id>().ok().and_then(|id| state.group_without_users(id));
    let group = group.map_or_else(|| id.to_owned(), |group| state.unique_name(&group));
    let mut lost = Vec::new();
    // Removals too, so that nobody repeats an addition that was undone.
    for (field, verb) in [("added", "joined"), ("removed", "left")] {
        let numbers = row[field].as_array().into_iter().flatten().filter_map(|number| u32::deserialize(number).ok());
        let users = numbers.filter_map(|number| state.find::<User>(IndexKey::Number(number)));
        lost.extend(users.map(|user| membership(&user.user_name, verb, &group)));
    }
    lost
}

/// Describes a change from a later audit record, unless it cannot affect access in the restored state.
pub fn of_change(state: &State, change: Change) -> Option<String> {
    let Change { kind, name, id, change, mut old, mut new, .. } = change;
    let is_deleted = change == "deleted";
    if kind == "membership" {
        let (verb, values) = if is_deleted { ("left", &old) } else { ("joined", &new) };
        let group = values.get("group").or(values.get("group_id")).and_then(Value::as_str);
        return Some(membership(&name, verb, group.unwrap_or("unknown")));
    }
    let (table, _, wanted) = kinds().find(|(_, known, _)| *known == kind)?;
    let is_new = id.parse::<Id>().is_ok_and(|id| state.stored(table, &id.key()).is_none());
    if matches!(table, Table::User | Table::Connector | Table::AccessRequest | Table::Holder) && (is_new || is_deleted)
    {
        return None;
    }
    if is_deleted {
        return Some(format!("{kind} `{name}` ({id}) was deleted"));
    }
    for values in [&mut old, &mut new] {
        values.retain(|field, _| wanted.is_empty() || wanted.contains(&field.as_str()));
    }
    if old.is_empty() && new.is_empty() {
        return None;
    }
    let from = if old.is_empty() { String::new() } else { format!(" from {}", Value::Object(old)) };
    Some(format!("{kind} `{name}` ({id}) was set{from} to {}", Value::Object(new)))
}

fn of_ca(state: &State, row: &Value) -> Option<&'static str> {
    let is_emergency = row["emergency"] == true;
    let is_replaced = match state.ca() {
        Some(ca) => row["phase"] == "idle" && row["fingerprint"] != ca.current.fingerprint,
        // A state from before rules version 4 has no fingerprint to compare.
        None => is_emergency || row["phase"] == "sign_new",
    };
    is_replaced.then_some(if is_emergency { CA_COMPROMISED } else { CA_REPLACED })
}

fn of_row(state: &State, event: &str, row: &Value) -> Option<String> {
    let name = if event == "deleted" { row["table"].as_str()? } else { event.strip_suffix(".put")? };
    let (table, kind, wanted) = kinds().find(|(table, ..)| table.name() == name)?;
    let values = row.as_object()?.clone();
    if event == "deleted" {
        return of_change(state, difference(kind, values, Map::new()));
    }
    let id: Id = row["id"].as_str()?.parse().ok()?;
    // The whole object, because an event that equals the state may undo an earlier one.
    let mut old = if wanted.is_empty() { Map::new() } else { stored(state, table, &id.key()) };
    old.retain(|field, _| values.contains_key(field));
    of_change(state, difference(kind, old, values))
}

fn stored(state: &State, table: Table, key: &[u8]) -> Map<String, Value> {
    state.stored(table, key).and_then(|row| put_of(table, row)).as_ref().map_or_else(Map::new, fields)
}

fn difference(kind: &str, old: Map<String, Value>, new: Map<String, Value>) -> Change {
    let text = |field: &str| old.get(field).or(new.get(field)).and_then(Value::as_str).map(str::to_owned);
    let id = text("id").unwrap_or_default();
    let name = ["name", "user_name", "display_name", "target"].into_iter().find_map(text).unwrap_or_else(|| id.clone());
    let verb = if new.is_empty() { "deleted" } else { "changed" };
    let mut change = Change { kind: kind.to_owned(), name, id, change: verb.to_owned(), old, new, ..Change::default() };
    change.keep_differences();
    change
}

pub(crate) fn membership(user: &str, verb: &str, group: &str) -> String {
    format!("user `{user}` {verb} the group `{group}`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Replica, apply, objects};

    #[test]
    fn a_later_state_shows_new_members_and_deleted_objects() {
        let mut replica = Replica::new();
        replica.user("ann");
        let earlier = replica.state.clone();
        replica.user("bob");
        assert!(between(&earlier, &replica.state).is_empty(), "the restored state does not admit a later user");
        replica.done(replica.owner(), apply(objects("{kind: Group, name: denied, users: [ann]}")));
        assert!(between(&earlier, &replica.state).contains(&"user `ann` joined the group `denied`".to_owned()));
        let reverse = between(&replica.state, &earlier);
        assert!(reverse.iter().any(|line| line.starts_with("group `denied`") && line.ends_with("was deleted")));
    }
}
