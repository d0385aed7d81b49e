//! Lines of the event log.

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventLine {
    /// Its log position.
    pub id: Option<Id>,
    /// When it happened: cluster time in milliseconds.
    pub time_ms: u64,
    /// Node ID of the broker that proposed its command.
    pub proposer: String,
    /// Who caused it, such as `token/1-2`.
    pub actor: String,
    /// True for the last event of a command.
    pub last: bool,
    /// Its kind, such as `user.put`.
    pub event: String,
    /// What was written; the fields depend on the kind.
    pub row: Value,
    /// Names of the objects and brokers that it refers to, by ID.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub names: Value,
}

/// A position between two commands.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bookmark {
    /// The position.
    pub bookmark: Id,
    /// Hash of the state there, hex.
    pub state_hash: String,
    /// Hash of the event journal up to there, hex.
    pub journal_hash: String,
}
