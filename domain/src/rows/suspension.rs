//! What became of shut-outs.

use super::{Row, by_id};
use crate::id::Id;
use crate::shut_out::ShutOut;
use crate::state::{IndexKey, Table};

/// The leader's answers to the recent shut-outs of one user or device. Brokers that hold a copy learn the answer from it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Suspension {
    /// The user or device.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Time of the last answer.
    #[prost(uint64, tag = "2")]
    pub answered_ms: u64,
    /// Oldest first.
    #[prost(message, repeated, tag = "3")]
    pub answers: Vec<SuspensionAnswer>,
}

by_id!(Suspension, Table::Suspension, |row| Vec::from_iter(row.is_counted().then(|| IndexKey::Listed(Id::default()))));

impl Suspension {
    /// Returns true if it counts towards the limit. Refusals do not, or a revoked credential could use that up.
    pub(crate) fn is_counted(&self) -> bool {
        self.answers.iter().any(|answer| answer.outcome() == SuspensionOutcome::Suspended)
    }
}

/// The leader's answer to one shut-out.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SuspensionAnswer {
    /// The shut-out.
    #[prost(message, required, tag = "1")]
    pub shut_out: ShutOut,
    /// Whether it was carried out.
    #[prost(enumeration = "SuspensionOutcome", tag = "2")]
    pub outcome: i32,
}

/// Whether a shut-out was carried out, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum SuspensionOutcome {
    /// The user or device is disabled.
    Suspended = 0,
    /// The credential that ordered it has been revoked, or has lost its role.
    CredentialRevoked = 1,
    /// Nobody would be left to undo it.
    LastOwner = 2,
}
