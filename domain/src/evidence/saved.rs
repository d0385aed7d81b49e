//! The parts of saved events and audit records from which a restore learns who has lost access.
//!
//! These types require only what a restore needs, because a log receiver may have dropped or hashed any other field.

use super::people::LaterPeople;
use crate::audit::{Change, lost};
use crate::end_date::{self, Saved};
use crate::phone::Restriction;
use crate::rows::EnrolKind;
use crate::{Id, State};
use serde::Deserialize;
use serde_json::Value;

/// A saved event.
#[derive(Debug, Deserialize)]
pub struct SavedEvent {
    /// Its log position.
    pub id: Id,
    event: String,
    #[serde(default)]
    row: Value,
}

impl SavedEvent {
    /// The end dates in which it differs from an earlier state.
    pub fn end_dates(&self, state: &State) -> Vec<Saved> {
        let id =
            Id::deserialize(&self.row["id"]).ok().filter(|_| matches!(self.event.as_str(), "user.put" | "policy.put"));
        id.map_or_else(Vec::new, |id| end_date::in_fields(state, id, &self.row))
    }

    /// How it restricts the phone access of an earlier state.
    pub fn phone_restrictions(&self, state: &State) -> Vec<Restriction> {
        let group = Id::deserialize(&self.row["id"]).ok().filter(|_| self.event == "phone_access.put");
        group.map_or_else(Vec::new, |group| Restriction::in_fields(state, group, &self.row))
    }

    /// Describes what an administrator has to repeat after restoring an earlier state.
    pub fn lost(&self, state: &State) -> Vec<String> {
        lost::of_event(state, &self.event, &self.row)
    }

    /// The group or application that it shows to be disabled.
    pub fn disabled_object(&self) -> Option<Id> {
        let is_disabled = ["group.put", "segment.put"].contains(&self.event.as_str()) && self.row["disabled"] == true;
        self.row["id"].as_str().filter(|_| is_disabled)?.parse().ok()
    }

    /// Adds what it says about users and their groups.
    pub(super) fn read_people(&self, state: &State, people: &mut LaterPeople) {
        let id = |field: &str| Id::deserialize(&self.row[field]).ok();
        match (self.event.as_str(), self.row["table"].as_str(), id("id"), id("group")) {
            ("user.put", _, Some(user), _) => people.user_fields(self.id, user, &self.row),
            ("group.put", _, Some(group), _) => people.names.read_group(group, &self.row),
            ("deleted", Some("user"), Some(user), _) => people.user_removed(self.id, user),
            ("deleted", Some("group"), Some(group), _) => {
                let members = state.group_without_users(group).map(|row| state.members_of(&row)).unwrap_or_default();
                members.iter().for_each(|user| people.membership(self.id, group, user.id(), false));
            }
            ("members.changed", _, _, Some(group)) => {
                for (field, is_member) in [("added", true), ("removed", false)] {
                    for number in Vec::<u32>::deserialize(&self.row[field]).unwrap_or_default() {
                        if let Some(user) = people.numbered(state, number) {
                            people.membership(self.id, group, user, is_member);
                        }
                    }
                }
            }
            _ => {}
        }
    }

    /// Reads the row; `None` for kinds of events that a restore does not look at.
    ///
    /// **Errors** if the row does not match its kind.
    pub fn row(&self) -> serde_json::Result<Option<SavedRow>> {
        let enrolled = self.event.strip_suffix(".put").and_then(EnrolKind::named);
        Ok(Some(match (self.event.as_str(), enrolled.filter(|kind| EnrolKind::WITH_ID.contains(kind))) {
            (_, Some(kind)) => SavedRow::Enrolled(kind, EnrolledPut::deserialize(&self.row)?),
            ("user.put", _) => SavedRow::User(UserPut::deserialize(&self.row)?),
            ("deleted", _) => SavedRow::Deleted(Deleted::deserialize(&self.row)?),
            ("members.changed", _) => {
                // Joining a denied group takes access away too.
                Option::<Vec<u32>>::deserialize(&self.row["added"])?;
                SavedRow::Members(MembersChanged::deserialize(&self.row)?)
            }
            _ => return Ok(None),
        }))
    }
}

/// The row of an event that may take access away.
#[derive(Debug, PartialEq, Eq)]
pub enum SavedRow {
    /// A device, workload or machine was written.
    Enrolled(EnrolKind, EnrolledPut),
    /// A user was written.
    User(UserPut),
    /// Something was deleted.
    Deleted(Deleted),
    /// The members of a group changed.
    Members(MembersChanged),
}

/// A device, workload or machine.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct EnrolledPut {
    /// Its ID.
    pub id: Id,
    /// Increases with each revocation.
    pub generation: u64,
    /// True if it was revoked.
    pub revoked: bool,
    /// True for a device that an administrator has disabled.
    #[serde(default)]
    pub disabled: bool,
}

/// A user.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct UserPut {
    /// ID of the user.
    pub id: Id,
    /// Increases when the user's logins become void.
    pub generation: u64,
    /// `active` in the directory.
    pub active: bool,
    /// True if an administrator has disabled the user.
    #[serde(default)]
    pub disabled: bool,
    /// How many of the generations are due to a sign-out.
    #[serde(default)]
    pub sign_outs: u64,
}

/// A deleted row.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct Deleted {
    /// Its table, such as `user`.
    pub table: String,
    /// Its ID; may be null, but not absent.
    #[serde(deserialize_with = "Option::deserialize")]
    pub id: Option<Id>,
}

/// A change of a group's members.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct MembersChanged {
    /// ID of the group.
    pub group: Id,
    /// Numbers of the users who left.
    pub removed: Vec<u32>,
}

/// A saved audit record.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind")]
pub enum SavedRecord {
    /// An administrator or a directory changed something, or tried to.
    #[serde(rename = "admin.change")]
    AdminChange(SavedChange),
    /// Any other kind.
    #[serde(other)]
    Other,
}

impl SavedRecord {
    /// Reads a record, alone or in the envelope of the API or of a log receiver; `None` if the line has none.
    ///
    /// **Errors** if the record does not match its kind.
    pub fn in_line(line: &Value) -> serde_json::Result<Option<Self>> {
        let record = line.get("record").filter(|record| record.is_object()).unwrap_or(line);
        record["kind"].is_string().then(|| Self::deserialize(record)).transpose()
    }
}

/// The groups and applications that the change in a line disabled.
pub fn disabled_objects(line: &Value) -> Vec<Id> {
    let record = line.get("record").filter(|record| record.is_object()).unwrap_or(line);
    let changes = record["changes"].as_array().into_iter().flatten();
    let disabled =
        changes.filter(|it| (it["kind"] == "group" || it["kind"] == "Segment") && it["new"]["disabled"] == true);
    disabled.filter_map(|change| change["id"].as_str()?.parse().ok()).collect()
}

/// The changes in a line's record. A log receiver may have dropped or hashed fields, which are then empty.
pub fn changes(line: &Value) -> Vec<Change> {
    let record = line.get("record").filter(|record| record.is_object()).unwrap_or(line);
    let change = |it: &Value| {
        let text =
            |field: &str| it[field].as_str().filter(|text| !text.starts_with("hash:")).unwrap_or_default().to_owned();
        let values = |field: &str| it[field].as_object().cloned().unwrap_or_default();
        let (old, new) = (values("old"), values("new"));
        Change {
            kind: text("kind"),
            name: text("name"),
            id: text("id"),
            user: text("user"),
            change: text("change"),
            old,
            new,
            ..Change::default()
        }
    };
    record["changes"].as_array().into_iter().flatten().filter(|it| it["continued"] != true).map(change).collect()
}

/// A saved `admin.change` record.
#[derive(Debug, Deserialize)]
pub struct SavedChange {
    /// Who made it, such as `directory/1-7`.
    pub actor: Option<String>,
    /// Requested action, such as `revoke`.
    pub action: String,
    /// What it was applied to.
    pub target: String,
    /// `done`, or the code of the refusal.
    pub outcome: String,
    /// Position after the change; null if it is not in the log, but not absent.
    #[serde(deserialize_with = "Option::deserialize")]
    pub position: Option<Id>,
    #[serde(default)]
    changes: Vec<ChangedObject>,
}

impl SavedChange {
    /// The end dates in which it differs from an earlier state.
    pub fn end_dates(&self, state: &State) -> Vec<Saved> {
        let of = |it: &ChangedObject| Some(end_date::in_fields(state, it.id.as_ref()?.parse().ok()?, &it.new));
        self.changes.iter().filter_map(of).flatten().collect()
    }

    /// How it restricts the phone access of an earlier state.
    pub fn phone_restrictions(&self, state: &State) -> Vec<Restriction> {
        let of = |it: &ChangedObject| Some(Restriction::in_fields(state, it.id.as_ref()?.parse().ok()?, &it.new));
        self.changes.iter().filter_map(of).flatten().collect()
    }

    /// For a deletion, the ID of what was deleted.
    pub fn deleted(&self) -> Option<Id> {
        self.changes.first()?.old.as_ref()?.id.as_ref()?.parse().ok()
    }

    /// The ID of the first object that it changed.
    pub fn changed(&self) -> Option<Id> {
        self.changes.first()?.id.as_ref()?.parse().ok()
    }

    /// The memberships that it removed, each as group and user.
    pub fn removed_members(&self) -> impl Iterator<Item = (Id, Id)> {
        self.changes.iter().filter_map(|change| {
            let group = change.old.as_ref()?.group_id.as_ref()?.parse().ok()?;
            Some((group, change.user.as_ref()?.strip_prefix("user/")?.parse().ok()?))
        })
    }
}

#[derive(Debug, Deserialize)]
struct ChangedObject {
    id: Option<String>,
    old: Option<OldValues>,
    #[serde(default)]
    new: Value,
    user: Option<String>,
}

#[derive(Debug, Deserialize)]
struct OldValues {
    /// In a large change, a placeholder instead of an ID.
    id: Option<String>,
    /// Of a membership.
    group_id: Option<String>,
}
