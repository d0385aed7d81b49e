//! The history: the old value of every row that decisions and reviews read. An earlier state is the present one with
//! changes undone.
//!
//! **Invariant:** every table has a [`Class`], so none is left out by accident.
//! **Invariant:** each record has the hash of the one before it, and the state has that of the newest. So a record can
//! come from any broker or backup.

mod delta;
mod past;
mod record;
#[cfg(test)]
mod tests;
mod transitions;

pub use past::{Chain, Undo, Unknown, Visited, state_at};
pub(crate) use record::OldRow;
pub use record::{Cause, Head, Record, Step};
pub use transitions::{TRANSITIONS_MAX, Transition, transitions};

use crate::state::Table;

/// Whether a table has a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Says who can reach an application, or has a role.
    Entitlement,
    /// Read by decisions about single sessions, or shown as configuration.
    Context,
    /// Read by neither. An earlier state has today's rows.
    Bookkeeping,
    /// Key material, which must not outlive its row. An earlier state has today's rows.
    Secret,
}

impl Class {
    /// Returns true if changes keep the old row.
    pub fn is_kept(self) -> bool {
        matches!(self, Self::Entitlement | Self::Context)
    }
}

impl Table {
    /// The table's place in the history.
    pub fn class(self) -> Class {
        match self {
            Self::Account
            | Self::Cluster
            | Self::Delegation
            | Self::Directory
            | Self::Group
            | Self::Holder
            | Self::Location
            | Self::Members
            | Self::Policy
            | Self::Posture
            | Self::Segment
            | Self::SegmentGroup
            | Self::Software
            | Self::User
            | Self::WebApplication
            | Self::Workload
            | Self::Zone => Class::Entitlement,
            Self::AccessRequest
            | Self::Address
            | Self::Agent
            | Self::Bar
            | Self::Channel
            | Self::Connector
            | Self::ConnectorGroup
            | Self::Device
            | Self::DeviceFacts
            | Self::Enforcement
            | Self::Ephemeral
            | Self::Gateway
            | Self::Inventory
            | Self::JoinRule
            | Self::Login
            | Self::LostIds
            | Self::Managed
            | Self::Organisation
            | Self::PhoneAccess
            | Self::Placement
            | Self::Portal
            | Self::PortalGroup
            | Self::PortalToken
            | Self::Receiver
            | Self::Region
            | Self::Site
            | Self::Token => Class::Context,
            Self::Availability
            | Self::Broker
            | Self::Certificate
            | Self::Client
            | Self::ClientOutcomes
            | Self::Cursor
            | Self::CutSession
            | Self::EnrolKey
            | Self::Enrolment
            | Self::Idempotency
            | Self::LastWrite
            | Self::OfflineGrant
            | Self::OpenAlert
            | Self::Provisioning
            | Self::Readmission
            | Self::RecentLogout
            | Self::Revision
            | Self::Sighting
            | Self::Suspension
            | Self::UpdatePlan => Class::Bookkeeping,
            Self::Ca | Self::LoginCode | Self::Secret | Self::SecretKey | Self::ServerKey | Self::WebCertificate => {
                Class::Secret
            }
        }
    }
}
