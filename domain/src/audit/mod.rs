//! What a command changed, with old and new values, for its audit records.
//!
//! **Invariant:** replaying the changes in the order of the log gives the memberships and roles of the state.

mod elements;
pub mod json;
pub mod lost;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::enrolled::Home;
use crate::event::MembersChanged;
use crate::policy::Principal;
use crate::rows::{self, Row};
use crate::state::{IndexKey, Table, decoded};
use crate::{Envelope, Event, Id, State};

/// Bytes of the changes in one record: some receivers cut lines at 8 KiB.
const RECORD_BYTES_MAX: usize = 5_000;
/// Bytes of added and removed elements that join a change even if it is full, so that a small edit needs one record.
const ELEMENTS_BYTES_MIN: usize = 800;
/// Bytes of the elements that one field adds, or removes. The rest is only counted.
const ELEMENTS_BYTES_MAX: usize = 250_000;
/// Fields that change with everything else.
const SECONDARY: [&str; 4] = ["policy_revision", "modified_ms", "created_ms", "number"];

/// An object that changed. Only fields that differ are listed; secrets never are.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// Kind of object, such as `Segment`, `user` or `membership`.
    pub kind: String,
    /// Its name, or its ID if it has none. An account, login or membership has the name of its user.
    pub name: String,
    /// Its ID, if it has one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The user whom it belongs to: `user/1-42`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// `created`, `changed` or `deleted`.
    pub change: String,
    /// Values before the change.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub old: Map<String, Value>,
    /// Values after the change.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub new: Map<String, Value>,
    /// For each field whose old or new value was replaced by its length: the items, entries or lines that it gained.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub added: BTreeMap<String, Vec<Value>>,
    /// The same for those that it lost.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: BTreeMap<String, Vec<Value>>,
    /// Number of further added and removed elements, which no record lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<usize>,
    /// It only has more of `added` and `removed` for the previous change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continued: bool,
}

impl Change {
    /// The new value of a user's `active`, if that changed. A sync creates every user inactive, which offboards nobody.
    pub fn active(&self) -> Option<bool> {
        self.new.get("active")?.as_bool().filter(|_| self.change != "created")
    }

    /// Drops the fields that are the same on both sides, or say nothing.
    fn keep_differences(&mut self) {
        if let (Some(Value::Object(old)), Some(Value::Object(new))) =
            (self.old.get_mut("attributes"), self.new.get_mut("attributes"))
        {
            drop_common(old, new);
        }
        drop_common(&mut self.old, &mut self.new);
        let is_secondary = |field: &str| SECONDARY.contains(&field) || (field == "version" && self.kind != "cluster");
        let is_empty = |value: &Value| [json!(null), json!(""), json!([]), json!({})].contains(value);
        self.new.retain(|field, value| !is_secondary(field) && (!is_empty(value) || self.old.contains_key(field)));
        self.old.retain(|field, value| !is_secondary(field) && !is_empty(value));
    }

    /// Replaces the longest values by their lengths until the rest fits into a record, and lists how they differ.
    fn shorten(&mut self) {
        let mut excess = self.bytes().saturating_sub(RECORD_BYTES_MAX);
        if excess == 0 {
            return;
        }
        let (old, new) = (self.old.clone(), self.new.clone());
        let mut values: Vec<_> =
            self.old.iter_mut().chain(&mut self.new).map(|(field, it)| (it.to_string(), field, it)).collect();
        values.sort_by_key(|(text, ..)| text.len());
        let mut shortened = BTreeSet::new();
        while let Some((text, field, value)) = values.pop().filter(|_| excess > 0) {
            *value = format!("[{} characters]", text.chars().count()).into();
            excess = excess.saturating_sub(text.len());
            shortened.insert(field.clone());
        }
        for field in shortened {
            let sides = elements::removed_and_added(old.get(&field), new.get(&field));
            for (listed, elements) in [&mut self.removed, &mut self.added].into_iter().zip(sides) {
                let mut total = 0;
                for element in elements {
                    let bytes = element.to_string().len();
                    // Only an object's key can make an element too long for a record.
                    if total + bytes > ELEMENTS_BYTES_MAX || bytes > RECORD_BYTES_MAX / 2 {
                        *self.omitted.get_or_insert(0) += 1;
                    } else {
                        total += bytes;
                        listed.entry(field.clone()).or_default().push(element);
                    }
                }
            }
        }
    }

    /// Moves the elements that do not fit into one record to further changes.
    fn with_continuations(mut self) -> Vec<Self> {
        if self.added.is_empty() && self.removed.is_empty() {
            return vec![self];
        }
        let sides = [(true, std::mem::take(&mut self.added)), (false, std::mem::take(&mut self.removed))];
        let empty = Self {
            kind: self.kind.clone(),
            name: self.name.clone(),
            id: self.id.clone(),
            user: self.user.clone(),
            // A reader that replays changes must neither create the object again nor bring it back.
            change: if self.change == "deleted" { "deleted" } else { "changed" }.to_owned(),
            continued: true,
            ..Self::default()
        };
        let mut room = RECORD_BYTES_MAX.saturating_sub(self.bytes()).max(ELEMENTS_BYTES_MIN);
        let mut changes = Vec::new();
        for (is_added, fields) in sides {
            for (field, elements) in fields {
                for element in elements {
                    let bytes = element.to_string().len() + 1;
                    if bytes > room {
                        changes.push(std::mem::replace(&mut self, empty.clone()));
                        room = RECORD_BYTES_MAX.saturating_sub(empty.bytes());
                    }
                    room = room.saturating_sub(bytes);
                    let listed = if is_added { &mut self.added } else { &mut self.removed };
                    listed.entry(field.clone()).or_default().push(element);
                }
            }
        }
        changes.push(self);
        changes
    }

    fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |text| text.len())
    }
}

/// Lists what a command's events changed. `after` is any later state. `before` supplies the old values that events lack
/// before rules version 4, and the names of users who were deleted since.
pub fn changes(before: Option<&State>, after: &State, events: &[Envelope]) -> Vec<Change> {
    let states = States { before, after };
    let mut changes = Vec::new();
    for envelope in events {
        match &envelope.event {
            Some(Event::MembersChanged(members)) => changes.extend(states.memberships(members)),
            // Without old values, the new revision that ends a change would look like a change of every setting.
            Some(Event::ClusterPut(_)) if before.is_none() && envelope.before.is_none() && events.len() > 1 => {}
            Some(event) if is_listed(event, &envelope.actor) => changes.extend(states.change(envelope, event)),
            _ => {}
        }
        if let Some(members) = states.members_of_deleted(envelope) {
            changes.extend(states.memberships(&members));
        }
    }
    changes
}

/// Divides changes among as few records as they fit into, and at least one.
pub fn in_parts(changes: Vec<Change>) -> Vec<Vec<Change>> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut total = 0;
    for change in changes.into_iter().flat_map(Change::with_continuations) {
        let bytes = change.bytes();
        if total + bytes > RECORD_BYTES_MAX && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            total = 0;
        }
        total += bytes;
        part.push(change);
    }
    parts.push(part);
    parts
}

/// Returns true if records list the object of an event by this kind of actor.
pub(crate) fn is_listed(event: &Event, actor: &str) -> bool {
    // A user's own sign-in has a record that says more, and a device's own reports have none.
    let is_routine = |table| {
        matches!(table, Table::Login | Table::DeviceFacts | Table::Secret) && matches!(actor, "broker" | "enrolment")
    };
    kind_of(event).is_some_and(|(table, _)| !is_routine(table))
}

macro_rules! listed {
    ($($row:ident $put:ident $kind:literal,)*) => {
        /// The table of an event's object, and its kind in records.
        fn kind_of(event: &Event) -> Option<(Table, &'static str)> {
            match event {
                $(Event::$put(_) => Some((Table::$row, $kind)),)*
                Event::Deleted(gone) => match Table::from_number(gone.table.try_into().ok()?)? {
                    $(Table::$row => Some((Table::$row, $kind)),)*
                    Table::Bar => Some((Table::Bar, "block on deleted user")),
                    _ => None,
                },
                Event::TimeSet(_) => Some((Table::Cluster, "cluster time")),
                Event::MembersChanged(_)
                | Event::Enrolled(_)
                | Event::CertificatePut(_)
                | Event::AvailabilityPut(_)
                | Event::ClientPut(_)
                | Event::JournalCompacted(_)
                | Event::EpochBegan(_)
                | Event::SecretKeyGone(_)
                | Event::AddressPut(_)
                | Event::LocationPut(_)
                | Event::WebCertificatePut(_) => None,
            }
        }

        fn key_of(event: &Event) -> Option<Vec<u8>> {
            match event {
                $(Event::$put(row) => Some(row.key()),)*
                Event::Deleted(gone) => Some(gone.id?.key().to_vec()),
                _ => None,
            }
        }

        /// The event that would write a stored row.
        fn put_of(table: Table, row: &[u8]) -> Option<Event> {
            match table {
                $(Table::$row => Some(Event::$put(decoded(row))),)*
                _ => None,
            }
        }
    };
}

listed! {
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
    Channel ChannelPut "Channel",
    Delegation DelegationPut "Delegation",
    Organisation OrganisationPut "Organisation",
    Posture PosturePut "Posture",
    DeviceFacts DeviceFactsPut "device facts",
    AccessRequest AccessRequestPut "access request",
    Login LoginPut "login",
    Secret SecretPut "secret",
    SecretKey SecretKeyPut "secret key",
    ServerKey ServerKeyPut "server key",
    Broker BrokerPut "broker",
    Cluster ClusterPut "cluster",
    Ca CaPut "certificate authority",
    UpdatePlan UpdatePlanPut "update plan",
    PhoneAccess PhoneAccessPut "phone access",
    Holder HolderPut "name holder",
}

struct States<'a> {
    before: Option<&'a State>,
    after: &'a State,
}

impl States<'_> {
    fn change(&self, envelope: &Envelope, event: &Event) -> Option<Change> {
        let (table, kind) = kind_of(event)?;
        let stored = envelope.before.as_deref().or_else(|| Some(&**self.before?.stored(table, &key_of(event)?)?));
        let old_put = stored.filter(|row| !row.is_empty()).and_then(|row| put_of(table, row));
        let mut old = old_put.as_ref().map_or_else(Map::new, fields);
        let mut new = fields(event);
        let is_new = new.get("id") == Some(&json!(envelope.id)) || stored.is_some_and(<[u8]>::is_empty);
        let change = match event {
            Event::Deleted(_) => {
                let key = std::mem::take(&mut new);
                if old.is_empty() {
                    old = key;
                }
                "deleted"
            }
            _ if is_new => "created",
            _ => "changed",
        };
        let text =
            |field: &str| [&new, &old].into_iter().find_map(|fields| fields.get(field)?.as_str().map(str::to_owned));
        let user = self.user_of(old_put.as_ref().unwrap_or(event));
        let name = ["name", "user_name", "display_name", "field", "fingerprint"].into_iter().find_map(text);
        let name = name.or_else(|| Some(self.find(|state| state.by_id::<rows::User>(user?))?.user_name));
        let name = match event {
            Event::PhoneAccessPut(row) => self.find(|state| Home::PortalGroup.name(state, row.group)),
            Event::HolderPut(row) => self.find(|state| state.last_identity(row.kind(), row.id())).map(|it| it.name),
            _ => name,
        };
        let id = ["id", "node", "object", "device"].into_iter().find_map(text).unwrap_or_default();
        let mut change = Change {
            kind: kind.to_owned(),
            name: name.unwrap_or_else(|| id.clone()),
            id,
            user: user.map_or_else(String::new, |id| Principal::User(id).to_string()),
            change: change.to_owned(),
            old,
            new,
            ..Change::default()
        };
        change.keep_differences();
        change.shorten();
        (!change.old.is_empty() || !change.new.is_empty() || table == Table::Secret).then_some(change)
    }

    /// A group's memberships end with it, without an event of their own.
    fn members_of_deleted(&self, envelope: &Envelope) -> Option<MembersChanged> {
        let Some(Event::Deleted(gone)) = &envelope.event else { return None };
        let before = self.before?;
        let removed = before.members_of(&before.by_id(gone.id?)?).iter().map(|user| user.number).collect();
        Some(MembersChanged { group: gone.id, removed, ..MembersChanged::default() })
    }

    fn memberships(&self, members: &MembersChanged) -> Vec<Change> {
        let mut values = Map::from_iter([("group_id".to_owned(), json!(members.group))]);
        if let Some(group) = self.find(|state| state.group_without_users(members.group?)) {
            values.insert("group".to_owned(), self.after.unique_name(&group).into());
            values.insert("role".to_owned(), group.role().name().into());
        }
        let of = |number: &u32, change: &str| {
            let user = self.find(|state| state.find::<rows::User>(IndexKey::Number(*number)));
            Change {
                kind: "membership".to_owned(),
                user: user.as_ref().map_or_else(String::new, |user| Principal::User(user.id()).to_string()),
                name: user.map_or_else(|| "(deleted since)".to_owned(), |user| user.user_name),
                change: change.to_owned(),
                ..Change::default()
            }
        };
        let added = members.added.iter().map(|number| Change { new: values.clone(), ..of(number, "created") });
        added
            .chain(members.removed.iter().map(|number| Change { old: values.clone(), ..of(number, "deleted") }))
            .collect()
    }

    fn user_of(&self, event: &Event) -> Option<Id> {
        match event {
            Event::UserPut(row) => row.id,
            Event::AccountPut(row) => row.id,
            Event::HolderPut(row) if row.kind() == rows::HolderKind::User => row.id,
            Event::DevicePut(row) => row.user,
            Event::LoginPut(row) => row.user,
            Event::AccessRequestPut(row) => row.user,
            Event::EnrolKeyPut(row) if row.kind() == rows::EnrolKind::Device => row.target,
            Event::PortalTokenPut(row) if !row.is_for_workload => Some(row.owner),
            Event::DeviceFactsPut(row) => self.after.by_id::<rows::Device>(row.device)?.user,
            Event::Deleted(gone) if gone.table == Table::Device as u32 => {
                self.before?.by_id::<rows::Device>(gone.id?)?.user
            }
            Event::Deleted(gone) if [Table::User as u32, Table::Bar as u32].contains(&gone.table) => gone.id,
            _ => None,
        }
    }

    fn find<R>(&self, find: impl Fn(&State) -> Option<R>) -> Option<R> {
        find(self.after).or_else(|| find(self.before?))
    }
}

pub(crate) fn fields(event: &Event) -> Map<String, Value> {
    let Value::Object(mut fields) = json::row(event) else { return Map::new() };
    match event {
        // Policies decide by these.
        Event::UserPut(user) => {
            fields.extend(serde_json::from_str(&user.attributes).map(|it| ("attributes".to_owned(), it)))
        }
        Event::LoginPut(_) => drop(fields.remove("claims")),
        _ => {}
    }
    fields
}

fn drop_common(old: &mut Map<String, Value>, new: &mut Map<String, Value>) {
    let mut common = Vec::new();
    for (field, value) in std::mem::take(old) {
        if new.get(&field) == Some(&value) {
            common.push(field);
        } else {
            old.insert(field, value);
        }
    }
    new.retain(|field, _| !common.contains(field));
}
