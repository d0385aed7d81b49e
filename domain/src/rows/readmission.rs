//! Machines that wait for readmission, and the IDs that a restore has lost.

use super::Row;
use crate::command::RequestReadmission;
use crate::id::Id;
use crate::state::Table;

/// A request for readmission, by the machine's key. It grants nothing.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Readmission {
    /// What the machine presented.
    #[prost(message, required, tag = "1")]
    pub request: RequestReadmission,
    /// When it was last recorded.
    #[prost(uint64, tag = "2")]
    pub asked_ms: u64,
    /// Rejected by an administrator.
    #[prost(bool, tag = "3")]
    pub rejected: bool,
}

impl Row for Readmission {
    const TABLE: Table = Table::Readmission;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.request.certificate.key_sha256.clone()
    }
}

/// IDs that may have been given out between a backup and its restore, and of which nothing is known. Any other ID
/// without a row was deleted, and so revoked.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LostIds {
    /// The first ID of the range.
    #[prost(message, required, tag = "1")]
    pub start: Id,
    /// The first ID after the range.
    #[prost(message, required, tag = "2")]
    pub end: Id,
    /// A certificate that expired before this time cannot claim an ID: its machine may have been deleted and forgotten.
    #[prost(uint64, tag = "3")]
    pub not_after_ms_min: u64,
}

impl Row for LostIds {
    const TABLE: Table = Table::LostIds;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.start.key().to_vec()
    }
}
