//! Modes of agents.

use crate::id::Id;
use crate::rows::Mode;

/// See [`super::Body::SetMode`](super::Body::SetMode).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetMode {
    /// An agent, a site or a policy.
    #[prost(message, required, tag = "1")]
    pub target: Id,
    /// The new mode.
    #[prost(enumeration = "Mode", tag = "2")]
    pub mode: i32,
    /// How long a change that begins to enforce lasts without a confirmation.
    #[prost(uint64, tag = "3")]
    pub trial_ms: u64,
}

/// See [`super::Body::ConfirmMode`](super::Body::ConfirmMode).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfirmMode {
    /// An agent, a site or a policy.
    #[prost(message, required, tag = "1")]
    pub target: Id,
}
