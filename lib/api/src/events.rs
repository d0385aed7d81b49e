//! Lines of the event log.

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A line of the event log.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "a line is neither an event nor a bookmark")]
pub enum LogLine {
    /// Something changed.
    Event(Box<EventLine>),
    /// The log has reached a position.
    Bookmark(Bookmark),
}

impl LogLine {
    /// The log position after this line.
    pub fn position(&self) -> Option<Id> {
        match self {
            Self::Event(event) => event.id,
            Self::Bookmark(line) => Some(line.bookmark),
        }
    }
}

/// An event.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EventLine {
    /// Its log position.
    #[schema(value_type = Id)]
    pub id: Option<Id>,
    /// When it happened: cluster time in milliseconds.
    pub time_ms: u64,
    /// Node ID of the broker that proposed its command.
    pub proposer: String,
    /// Who caused it, such as `token/1-2`.
    pub actor: String,
    /// True for the last event of a command.
    pub last: bool,
    /// Its type, such as `user.put`.
    pub event: String,
    /// What was written; the fields depend on the type.
    pub row: Value,
    /// Current names of the objects and brokers that it refers to, by ID; absent if there are none.
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub names: Value,
}

/// A row of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SnapshotLine {
    /// The type of event that would write it: `user.put`, `group.put` or `members.changed`.
    pub event: String,
    /// The row of that event.
    pub row: Value,
}

/// The reader has received everything up to a position between two commands.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Bookmark {
    /// The position.
    pub bookmark: Id,
    /// Hash of the state there, hex.
    pub state_hash: String,
    /// Hash of the event journal up to there, hex.
    pub journal_hash: String,
}
