//! The only sessions that the state knows: those that must not be resumed.

use super::Row;
use crate::state::Table;

/// A session that an administrator has cut. Its connector may not have heard of that, and may still hold it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CutSession {
    /// The session's ID, 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub session: Vec<u8>,
    /// When it was cut.
    #[prost(uint64, tag = "2")]
    pub at_ms: u64,
}

impl Row for CutSession {
    const TABLE: Table = Table::CutSession;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.session.clone()
    }
}
