//! End dates.

use crate::id::Id;

/// See [`super::Body::SetEndDate`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetEndDate {
    /// The user.
    #[prost(message, required, tag = "1")]
    pub user: Id,
    /// For a membership: the name of the group.
    #[prost(string, optional, tag = "2")]
    pub group: Option<String>,
    /// The end date; 0 removes it.
    #[prost(uint64, tag = "3")]
    pub expires_ms: u64,
    /// Adds the user to the group first.
    #[prost(bool, tag = "4")]
    pub add: bool,
}

/// See [`super::Body::Expire`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Expire {
    /// The user or policy.
    #[prost(message, required, tag = "1")]
    pub id: Id,
}
