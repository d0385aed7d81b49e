//! Audit streams, and records as the API returns them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::list;
use crate::record::Record;

/// An audit record with its place in a stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuditLine {
    /// ID of the stream.
    pub stream: String,
    /// Sequence number in the stream.
    pub seq: u64,
    /// When it was written: cluster time in milliseconds.
    pub time_ms: u64,
    /// Hash of the previous record, hex.
    pub prev_hash: String,
    /// Hash of this record, hex.
    pub hash: String,
    /// The record as it was stored, by whichever build; see [`Self::typed`].
    pub record: Value,
    /// The canonical bytes in base64, if they were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw: Option<String>,
    /// Names of the objects and brokers that it refers to, by ID.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub names: Value,
}

impl AuditLine {
    /// Parses the record; `None` if this build does not know its kind or shape.
    pub fn typed(&self) -> Option<Record> {
        Record::deserialize(&self.record).ok()
    }

    /// The name of an object or broker that the record refers to, or else its ID.
    pub fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.names[id].as_str().unwrap_or(id)
    }
}

/// Records that match a search.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FoundList {
    /// Newest first, in the format of `GET /audit`.
    #[schema(value_type = Vec<Object>)]
    pub records: Vec<AuditLine>,
    /// True if older records may match, too.
    pub more: bool,
    /// With `more`: the value of `before` that continues the search at the same broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Where damage on disk (SE0202) hides records that may match, as `stream/seq`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<String>,
}

list!(FoundList, records, AuditLine);

/// A stream of audit records.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StreamView {
    /// ID of the stream.
    pub stream: String,
    /// Node ID of the broker that wrote it.
    pub broker: String,
    /// True if it is being written now.
    pub current: bool,
    /// Sequence number of the last durable record; only for the current stream.
    pub durable_seq: Option<u64>,
    /// Where this broker found the stream broken, if it did.
    pub broken: Option<String>,
}

/// Audit streams.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StreamList {
    /// Streams on this broker's disk.
    pub streams: Vec<StreamView>,
}

list!(StreamList, streams, StreamView);
