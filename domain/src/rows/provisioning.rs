//! What directories have written, and what they failed to write.

use serde::{Deserialize, Serialize};

use super::{AdminRole, Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Table};

/// When a directory, user, group or device was last written, even if that changed nothing. 0 stands for never.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LastWrite {
    /// The directory that wrote, or the object that was written.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The last successful SCIM write.
    #[prost(uint64, tag = "2")]
    pub pushed_ms: u64,
    /// The last of those that said `active: true`.
    #[prost(uint64, tag = "3")]
    pub activated_ms: u64,
    /// When an administrator last enabled the user or device.
    #[prost(uint64, tag = "4")]
    pub enabled_ms: u64,
    /// That administrator's role.
    #[prost(enumeration = "AdminRole", tag = "5")]
    pub enabled_by: i32,
}

by_id!(LastWrite, Table::LastWrite, |_row| Vec::new());

/// The failed requests of a directory. Brokers report theirs in the same form.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Provisioning {
    /// The directory.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// A recent successful request. Brokers report it only when a finding depends on it.
    #[prost(uint64, tag = "2")]
    pub contact_ms: u64,
    /// Oldest first. Some may have been repeated successfully since.
    #[prost(message, repeated, tag = "3")]
    pub failures: Vec<FailedRequest>,
    /// When a failure last did not fit into `failures`; 0 if none has since the last dismissal.
    #[prost(uint64, tag = "4")]
    pub overflowed_ms: u64,
    /// The latest failure, whatever became of it.
    #[prost(message, optional, tag = "5")]
    pub last_failure: Option<FailedRequest>,
}

by_id!(Provisioning, Table::Provisioning, |_row| Vec::new());

/// A SCIM write that failed, or any request with a token that was replaced.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct FailedRequest {
    /// Later than everything in the state of the broker that answered.
    #[prost(uint64, tag = "1")]
    pub at_ms: u64,
    /// The HTTP status of the response.
    #[prost(uint32, tag = "2")]
    pub status: u32,
    /// The reason in the response.
    #[prost(string, tag = "3")]
    pub reason: String,
    /// What the directory asked for.
    #[prost(enumeration = "ScimAction", tag = "4")]
    pub action: i32,
    /// The user or group, if the request had its ID.
    #[prost(message, optional, tag = "5")]
    pub target: Option<Id>,
    /// Its name; empty if that is unknown.
    #[prost(string, tag = "6")]
    pub name: String,
    /// The first of the users who were to join a group.
    #[prost(message, repeated, tag = "7")]
    pub added: Vec<Id>,
    /// The first of those who were to leave it.
    #[prost(message, repeated, tag = "8")]
    pub removed: Vec<Id>,
}

/// What a SCIM request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
#[allow(missing_docs, reason = "the names say it")]
pub enum ScimAction {
    /// Stands for every request with a token that was replaced.
    Authenticate = 0,
    CreateUser = 1,
    ChangeUser = 2,
    DisableUser = 3,
    DeleteUser = 4,
    CreateGroup = 5,
    ChangeGroup = 6,
    DeleteGroup = 7,
}
