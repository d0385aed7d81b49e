//! Offline access.

use crate::id::Id;

/// See [`super::Body::GrantOffline`](super::Body::GrantOffline).
#[derive(Clone, PartialEq, prost::Message)]
pub struct GrantOffline {
    /// Each gets a grant for every application of its group that has `offline_for`.
    #[prost(message, repeated, tag = "1")]
    pub connectors: Vec<Id>,
}
