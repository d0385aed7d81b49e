//! The health of directories that push over SCIM.

use crate::id::Id;
use crate::rows::Provisioning;

/// See [`super::Body::RecordProvisioning`](super::Body::RecordProvisioning).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordProvisioning {
    /// What the proposing broker has seen of each directory since its last report.
    #[prost(message, repeated, tag = "1")]
    pub reports: Vec<Provisioning>,
}

/// See [`super::Body::ChangeDirectory`](super::Body::ChangeDirectory).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeDirectory {
    /// The directory.
    #[prost(message, required, tag = "1")]
    pub directory: Id,
    /// The change.
    #[prost(oneof = "DirectoryChange", tags = "2, 3, 4")]
    pub change: Option<DirectoryChange>,
}

/// An administrator's change to how a directory provisions.
#[derive(Clone, Copy, PartialEq, prost::Oneof)]
pub enum DirectoryChange {
    /// Revokes its SCIM token, and expects no more requests.
    #[prost(message, tag = "2")]
    Disconnect(()),
    /// Dismisses its failed requests up to this time.
    #[prost(uint64, tag = "3")]
    Dismiss(u64),
    /// Sets its limit for silence, in seconds; 0 for none.
    #[prost(uint32, tag = "4")]
    SilenceLimit(u32),
}
