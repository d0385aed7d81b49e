//! Problems that have been reported, so that a new leader neither repeats them nor omits their recovery.

use super::Row;
use crate::id::Id;
use crate::state::Table;

/// A problem that one destination has been told about, and whose recovery it has not been told yet.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OpenAlert {
    /// The notification channel; none for the audit log.
    #[prost(message, optional, tag = "1")]
    pub channel: Option<Id>,
    /// The kind of finding; for the audit log, the kind of object that is down.
    #[prost(string, tag = "2")]
    pub kind: String,
    /// The affected object; unique within `kind`.
    #[prost(string, tag = "3")]
    pub subject: String,
    /// Description of the problem; for the audit log, the object's name.
    #[prost(string, tag = "4")]
    pub message: String,
    /// When the problem began.
    #[prost(uint64, optional, tag = "5")]
    pub since_ms: Option<u64>,
    /// Node ID of the only broker that can observe the problem; none if any leader can.
    #[prost(uint64, optional, tag = "6")]
    pub observer: Option<u64>,
}

impl OpenAlert {
    /// The prefix of the keys of a destination's rows.
    pub fn keys_of(channel: Option<Id>) -> [u8; 12] {
        channel.unwrap_or_default().key()
    }
}

impl Row for OpenAlert {
    const TABLE: Table = Table::OpenAlert;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        let problem = crate::sha256(&[self.kind.as_bytes(), b"/".as_slice(), self.subject.as_bytes()]);
        [Self::keys_of(self.channel).as_slice(), problem.as_slice()].concat()
    }
}
