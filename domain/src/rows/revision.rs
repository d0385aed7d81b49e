//! The history of the configuration.

use super::Row;
use crate::id::Id;
use crate::state::Table;

/// A change of the configuration, with what it replaced.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Revision {
    /// The policy revision that it led to.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// When it was made.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// Kind of the actor, as in [`crate::Envelope`].
    #[prost(string, tag = "3")]
    pub actor: String,
    /// ID of the actor.
    #[prost(message, optional, tag = "4")]
    pub actor_id: Option<Id>,
    /// Why, in the author's words.
    #[prost(string, tag = "5")]
    pub reason: String,
    /// What it replaced.
    #[prost(message, repeated, tag = "6")]
    pub replaced: Vec<Replaced>,
    /// If it raised the rules version: the one before.
    #[prost(uint32, tag = "7")]
    pub version_before: u32,
}

/// A configuration object before a change.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Replaced {
    /// Number of its table.
    #[prost(uint32, tag = "1")]
    pub table: u32,
    /// Its ID.
    #[prost(message, optional, tag = "2")]
    pub id: Option<Id>,
    /// Its name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The row as it was stored; empty if the change created it.
    #[prost(bytes = "vec", tag = "4")]
    pub row: Vec<u8>,
    /// True if the change deleted it.
    #[prost(bool, tag = "5")]
    pub deleted: bool,
    /// Set if the change renamed, disabled or enabled it.
    #[prost(message, optional, tag = "6")]
    pub transition: Option<super::Transition>,
    /// For a group: how many users at the start of its list are left out of `row`, because the change kept them.
    #[prost(uint32, tag = "7")]
    pub same_first: u32,
    /// The same at the end of the list.
    #[prost(uint32, tag = "8")]
    pub same_last: u32,
}

impl Row for Revision {
    const TABLE: Table = Table::Revision;
    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.number.to_be_bytes().to_vec()
    }
}
