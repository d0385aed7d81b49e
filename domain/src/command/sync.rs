//! The synchronisation of directories.

use crate::id::Id;

/// See [`super::Body::ChangeSync`](super::Body::ChangeSync).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeSync {
    /// The directory.
    #[prost(message, required, tag = "1")]
    pub directory: Id,
    /// The change.
    #[prost(oneof = "SyncChange", tags = "2, 3, 4")]
    pub change: Option<SyncChange>,
}

/// A change to a directory's synchronisation.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum SyncChange {
    /// The sync reports its settings and its last run, with the directory's token.
    #[prost(message, tag = "2")]
    Report(ReportSync),
    /// An administrator confirms the plan with this digest.
    #[prost(string, tag = "3")]
    Confirm(String),
    /// An administrator says that no more runs are expected.
    #[prost(message, tag = "4")]
    Stop(()),
}

/// The part of a sync's report that can change the state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReportSync {
    /// Description of the source.
    #[prost(string, tag = "1")]
    pub source: String,
    /// Seconds between runs.
    #[prost(uint32, tag = "2")]
    pub interval_s: u32,
    /// The scope of the last run, if that was applied.
    #[prost(string, optional, tag = "3")]
    pub applied_scope: Option<String>,
    /// Digest of the plan that the last run held, or applied after confirmation; otherwise empty.
    #[prost(string, tag = "4")]
    pub plan: String,
}
