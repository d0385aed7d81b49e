//! IPv4 addresses that stand for private names.

use crate::id::Id;

/// See [`super::Body::AssignAddress`](super::Body::AssignAddress).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AssignAddress {
    /// Canonical host name, which the principal may reach.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The user or workload that asks for it.
    #[prost(message, required, tag = "2")]
    pub principal: Id,
}
