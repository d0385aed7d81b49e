//! One side of a stream between two hops, for another process to continue. Builds of different versions exchange it.

use bytes::Bytes;

/// The state of a [`super::Machine`]. It is stale as soon as any machine that has this state reads, writes or receives.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Snapshot {
    #[prost(message, required, tag = "1")]
    pub(super) sent: Sent,
    #[prost(message, required, tag = "2")]
    pub(super) received: Received,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Sent {
    /// The unacknowledged writes, which end at `written`.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) chunks: Vec<Bytes>,
    #[prost(uint64, tag = "2")]
    pub(super) written: u64,
    #[prost(uint64, tag = "3")]
    pub(super) acknowledged: u64,
    #[prost(uint64, tag = "4")]
    pub(super) window: u64,
    #[prost(uint32, tag = "5")]
    pub(super) offered: u32,
    #[prost(uint32, tag = "6")]
    pub(super) round: u32,
    #[prost(bool, tag = "7")]
    pub(super) is_closed: bool,
}

/// Has no payload: the peer keeps all that is unread, and sends it again.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Received {
    #[prost(uint64, tag = "1")]
    pub(super) read: u64,
    #[prost(bool, tag = "2")]
    pub(super) is_at_end: bool,
    #[prost(uint64, tag = "3")]
    pub(super) window: u64,
    #[prost(uint32, tag = "4")]
    pub(super) round: u32,
}
