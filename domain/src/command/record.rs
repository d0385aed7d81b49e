//! What brokers keep up to date: availability, cursors and the journal.

use crate::id::Id;

/// See [`super::Body::Availability`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AvailabilityChanges {
    /// One entry per connector.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<AvailabilityChange>,
}

/// A connector connected, disconnected, or reported unreachable targets.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AvailabilityChange {
    /// Connector.
    #[prost(message, required, tag = "1")]
    pub connector: Id,
    /// The connector's stream number.
    #[prost(uint64, tag = "2")]
    pub stream: u64,
    /// True if it is connected to the proposing broker.
    #[prost(bool, tag = "3")]
    pub up: bool,
    /// Unreachable targets (`host:port`).
    #[prost(string, repeated, tag = "4")]
    pub down: Vec<String>,
}

/// See [`super::Body::MoveCursors`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct MoveCursors {
    /// One entry per receiver and stream.
    #[prost(message, repeated, tag = "1")]
    pub moves: Vec<CursorMove>,
}

/// A receiver acknowledged a stream up to, but not including, `next_seq`; 0 means that the proposing broker has deleted
/// the stream.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CursorMove {
    /// Receiver.
    #[prost(message, required, tag = "1")]
    pub receiver: Id,
    /// Broker that wrote the stream.
    #[prost(uint64, tag = "2")]
    pub broker: u64,
    /// Boot counter of that broker.
    #[prost(uint64, tag = "3")]
    pub boot: u64,
    /// Next sequence number to send.
    #[prost(uint64, tag = "4")]
    pub next_seq: u64,
}

/// See [`super::Body::CompactJournal`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompactJournal {
    /// Last sequence number to delete.
    #[prost(uint64, tag = "1")]
    pub upto_seq: u64,
}

/// See [`super::Body::KeepJournal`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepJournal {
    /// New retention period, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub keep_ms: u64,
}

/// See [`super::Body::Forget`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Forget {
    /// Rows to delete.
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<RowKey>,
}

/// Identifies a row of the state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RowKey {
    /// Table number (`state::Table`).
    #[prost(uint32, tag = "1")]
    pub table: u32,
    /// Row key.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}
