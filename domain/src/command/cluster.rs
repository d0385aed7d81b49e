//! The cluster itself: its brokers, settings, limits and time.

use crate::limits::Limit;
use crate::rows::BrokerRole;

/// The first command of a cluster.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InitCluster {
    /// Random, 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub cluster_id: Vec<u8>,
    /// Trust domain; never changes.
    #[prost(string, tag = "2")]
    pub trust_domain: String,
    /// Encoded trust anchors.
    #[prost(bytes = "vec", tag = "3")]
    pub anchors: Vec<u8>,
    /// SHA-256 of the first owner's token.
    #[prost(bytes = "vec", tag = "4")]
    pub owner_sha256: Vec<u8>,
    /// Random secret from which knock keys are derived.
    #[prost(bytes = "vec", tag = "5")]
    pub knock_secret: Vec<u8>,
    /// Freshness lease, in milliseconds.
    #[prost(uint64, tag = "6")]
    pub lease_ms: u64,
    /// Hold time after the lease expires, in milliseconds.
    #[prost(uint64, tag = "7")]
    pub hold_ms: u64,
    /// Initial cluster version. A lower one than [`crate::decide::VERSION_MIN`] means that one.
    #[prost(uint32, tag = "8")]
    pub version: u32,
}

/// See [`super::Body::RaiseMinVersion`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaiseMinVersion {
    /// The new version.
    #[prost(uint32, tag = "1")]
    pub version: u32,
}

/// See [`super::Body::RegisterClient`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterClient {
    /// Boot counter of the broker.
    #[prost(uint64, tag = "1")]
    pub boot: u64,
}

/// A broker's own description.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutBroker {
    /// Node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Region name.
    #[prost(string, tag = "3")]
    pub region: String,
    /// Host name in TLS server names.
    #[prost(string, tag = "4")]
    pub host: String,
    /// Advertised edge address.
    #[prost(string, tag = "5")]
    pub edge: String,
    /// Advertised web address.
    #[prost(string, tag = "6")]
    pub web: String,
    /// Advertised peer address.
    #[prost(string, tag = "7")]
    pub peer: String,
    /// `BrokerRole`s.
    #[prost(enumeration = "BrokerRole", repeated, tag = "8")]
    pub roles: Vec<i32>,
}

/// See [`super::Body::RemoveBroker`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RemoveBroker {
    /// Node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
}

/// See [`super::Body::DrainBroker`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DrainBroker {
    /// Node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// True to start draining, false to stop.
    #[prost(bool, tag = "2")]
    pub draining: bool,
    /// Time after which remaining sessions are closed, in milliseconds.
    #[prost(uint64, tag = "3")]
    pub within_ms: u64,
}

/// See [`super::Body::PutSettings`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutSettings {
    /// Freshness lease, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub lease_ms: u64,
    /// Hold, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub hold_ms: u64,
}

/// See [`super::Body::SetAutopilot`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetAutopilot {
    /// The wanted number of voters; 0 turns it off.
    #[prost(uint32, tag = "1")]
    pub voters: u32,
    /// The region that should lead; empty for any.
    #[prost(string, tag = "2")]
    pub leader_region: String,
}

/// See [`super::Body::SetLimit`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetLimit {
    /// `Limit`.
    #[prost(enumeration = "Limit", tag = "1")]
    pub limit: i32,
    /// New value.
    #[prost(uint64, tag = "2")]
    pub value: u64,
}

/// See [`super::Body::SetTime`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetTime {
    /// New cluster time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
}
