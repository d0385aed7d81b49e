//! When devices were last connected.

use super::Row;
use crate::id::Id;
use crate::state::Table;

/// How often a device that stays connected is recorded.
const REFRESH_MS: u64 = 3_600_000;
/// How often a device can change its platform or client version.
const CHANGE_MS: u64 = 60_000;

/// The last time that a broker heard from a device, and what its client claimed to be. No policy reads this.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Sighting {
    /// The device.
    #[prost(message, required, tag = "1")]
    pub device: Id,
    /// Cluster time.
    #[prost(uint64, tag = "2")]
    pub at_ms: u64,
    /// `linux`, `macos` or `windows`; empty for early clients.
    #[prost(string, tag = "3")]
    pub platform: String,
    /// Version of the client.
    #[prost(string, tag = "4")]
    pub client_version: String,
}

impl Sighting {
    /// Longest platform and client version.
    pub const TEXT_BYTES_MAX: usize = 64;

    /// Returns true if this is enough newer than the stored row to be worth a write.
    pub fn supersedes(&self, stored: &Self) -> bool {
        let is_same = self.platform == stored.platform && self.client_version == stored.client_version;
        self.at_ms.saturating_sub(stored.at_ms) >= if is_same { REFRESH_MS } else { CHANGE_MS }
    }
}

impl Row for Sighting {
    const TABLE: Table = Table::Sighting;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.device.key().to_vec()
    }
}
