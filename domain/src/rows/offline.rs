//! Until when connectors may carry sessions without a quorum.

use super::Row;
use crate::id::Id;
use crate::state::Table;

/// An upper bound on a connector's own deadline for one application. It outlives the setting that caused it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct OfflineGrant {
    /// The connector.
    #[prost(message, required, tag = "1")]
    pub connector: Id,
    /// The application.
    #[prost(message, required, tag = "2")]
    pub segment: Id,
    /// Cluster time. It never decreases.
    #[prost(uint64, tag = "3")]
    pub until_ms: u64,
}

impl OfflineGrant {
    /// The key of a row; all rows of a connector share its prefix.
    pub fn key_of(connector: Id, segment: Id) -> Vec<u8> {
        [connector.key(), segment.key()].concat()
    }
}

impl Row for OfflineGrant {
    const TABLE: Table = Table::OfflineGrant;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        Self::key_of(self.connector, self.segment)
    }
}
