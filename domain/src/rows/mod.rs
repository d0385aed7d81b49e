//! Rows of the replicated state, as they are stored.
//!
//! Protobuf messages, so field numbers are permanent. References are IDs unless stated otherwise; names are for people.
//! Times are cluster time in milliseconds since the Unix epoch.

mod account;
mod address;
mod admin;
mod agent;
mod alert;
mod approval;
mod ca;
mod channel;
mod cluster;
mod delegation;
mod end;
mod holder;
mod join_rule;
mod location;
mod login;
mod logout;
mod managed;
mod offline;
mod organisation;
mod person;
mod phone;
mod policy;
mod portal;
mod portal_token;
mod posture;
mod provisioning;
mod readmission;
mod revision;
mod secret;
mod segment;
mod server_key;
mod session;
mod sighting;
mod site;
mod suspension;
mod sync;
mod transition;
mod update;
mod web_certificate;

pub use account::{Account, Invitation, MailStatus, Passkey};
pub use address::Address;
pub use admin::{AdminRole, Cursor, Maker, Receiver, Token};
pub use agent::{Agent, Enforcement, Inventory, Listener, Mode, Overhead, Software};
pub use alert::OpenAlert;
pub use approval::{AccessRequest, Answer};
pub(crate) use ca::CaStanding;
pub use ca::{AuthorityStanding, Ca, CaAuthority, CaImported, CaPhase};
pub use channel::Channel;
pub(crate) use cluster::ClusterStanding;
pub use cluster::{
    Autopilot, Broker, BrokerRole, BrokerStanding, Client, ClientOutcomes, Cluster, Idempotency, KeptOutcome,
    Positions, Region,
};
pub use delegation::Delegation;
pub use end::{Availability, Certificate, Connector, Device, EnrolKey, EnrolKind, Enrolment, Workload};
pub use holder::{Holder, HolderKind, Predecessor, Succession};
pub use join_rule::{Ephemeral, JoinRule, Proof};
pub use location::Location;
pub use login::{AUTH_TIME, Browser, ClaimValues, Login, LoginCode};
pub use logout::{ProviderSession, RecentLogout};
pub use managed::Managed;
pub use offline::OfflineGrant;
pub use organisation::{Branding, Organisation};
pub(crate) use person::DirectoryStanding;
pub use person::{Bar, Directory, Group, GroupHead, Members, MembershipEnd, User};
pub(crate) use person::{DirectoryLabel, ListedUser};
pub use phone::{Phone, PhoneAccess};
pub use policy::{Policy, PolicyMode, Reference};
pub use portal::{Challenge, Portal, PortalGroup, WebApplication};
pub use portal_token::PortalToken;
pub use posture::{DeviceFacts, Posture};
pub use provisioning::{FailedRequest, LastWrite, Provisioning, ScimAction};
pub use readmission::{LostIds, Readmission};
pub use revision::{Replaced, Revision};
pub use secret::{KeyShare, Sealed, Secret, SecretKey, SecretScope};
pub use segment::{ConnectorGroup, PortRange, Segment, SegmentGroup, Transport, Zone};
pub use server_key::ServerKey;
pub use session::CutSession;
pub use sighting::Sighting;
pub use site::{Gateway, Placement, Site};
pub use suspension::{Suspension, SuspensionAnswer, SuspensionOutcome};
pub use sync::DirectorySync;
pub(crate) use transition::DISABLED;
pub use transition::Transition;
pub use update::{
    Canaries, Soak, SoakPhase, UpdateAttempt, UpdateFailure, UpdateGroup, UpdateMachine, UpdatePlan, UpdateRetry,
};
pub use web_certificate::WebCertificate;

use crate::state::{IndexKey, Table};

/// A row of one of the state's tables.
pub trait Row: prost::Message + Default + Clone {
    /// The table that stores it.
    const TABLE: Table;

    /// The highest field number that [`Row::index`] reads; 0 for none.
    const INDEX_TAG_LAST: u32 = u32::MAX;

    /// Key in the table, which determines the order of rows.
    fn key(&self) -> Vec<u8>;

    /// Secondary index keys.
    fn index(&self) -> Vec<IndexKey> {
        Vec::new()
    }
}

macro_rules! by_id {
    ($row:ty, $table:expr, |$this:ident| $index:expr) => {
        impl Row for $row {
            const TABLE: Table = $table;

            fn key(&self) -> Vec<u8> {
                self.id.unwrap_or_default().key().to_vec()
            }

            fn index(&self) -> Vec<IndexKey> {
                let $this = self;
                $index
            }
        }

        impl $row {
            /// The row's ID.
            pub fn id(&self) -> Id {
                self.id.unwrap_or_default()
            }
        }
    };
}

use by_id;
