use std::sync::Arc;

use crate::id::Id;
use crate::rows::{self, Row};

macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident = $number:literal: $row:ty,)*) => {
        /// Tables of the state. Numbers are stored, and so never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Table {
            $($(#[$doc])* $name = $number,)*
        }

        impl Table {
            /// All tables, by number.
            pub const ALL: [Self; Self::COUNT] = [$(Self::$name,)*];
            /// Number of tables; their numbers start at 0.
            pub const COUNT: usize = [$($number,)*].len();

            /// The table with this number.
            pub fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The table's name, as shown to people and scripts.
            pub fn name(self) -> String {
                let mut name = String::new();
                for c in format!("{self:?}").chars() {
                    if c.is_ascii_uppercase() && !name.is_empty() {
                        name.push('_');
                    }
                    name.push(c.to_ascii_lowercase());
                }
                name
            }

            /// See [`Row::INDEX_TAG_LAST`].
            pub(crate) fn index_tag_last(self) -> u32 {
                match self {
                    $(Self::$name => <$row>::INDEX_TAG_LAST,)*
                }
            }

            /// Secondary index keys of a stored row; also checks that it can be decoded.
            pub(crate) fn index_of(self, value: &Arc<[u8]>) -> Result<Vec<IndexKey>, prost::DecodeError> {
                use prost::Message as _;
                match self {
                    $(Self::$name => <$row>::decode(&value[..]).map(|row| row.index()),)*
                }
            }
        }
    };
}

tables! {
    /// The cluster.
    Cluster = 0: rows::Cluster,
    /// Brokers.
    Broker = 1: rows::Broker,
    /// Regions.
    Region = 2: rows::Region,
    /// Zones.
    Zone = 3: rows::Zone,
    /// Connector groups.
    ConnectorGroup = 4: rows::ConnectorGroup,
    /// Segment groups.
    SegmentGroup = 5: rows::SegmentGroup,
    /// Segments.
    Segment = 6: rows::Segment,
    /// Policies.
    Policy = 7: rows::Policy,
    /// Log receivers.
    Receiver = 8: rows::Receiver,
    /// Tokens.
    Token = 9: rows::Token,
    /// Directories.
    Directory = 10: rows::Directory,
    /// Users.
    User = 11: rows::User,
    /// Groups.
    Group = 12: rows::Group,
    /// Members of groups, in chunks.
    Members = 13: rows::Members,
    /// Enrolment secrets.
    EnrolKey = 14: rows::EnrolKey,
    /// Enrolments.
    Enrolment = 15: rows::Enrolment,
    /// Devices.
    Device = 16: rows::Device,
    /// Workloads.
    Workload = 17: rows::Workload,
    /// Connectors.
    Connector = 18: rows::Connector,
    /// Certificates.
    Certificate = 19: rows::Certificate,
    /// Availability.
    Availability = 20: rows::Availability,
    /// Proposing clients.
    Client = 21: rows::Client,
    /// Outcomes by idempotency key.
    Idempotency = 22: rows::Idempotency,
    /// Export cursors.
    Cursor = 23: rows::Cursor,
    /// Outcomes of proposing clients' requests.
    ClientOutcomes = 24: rows::ClientOutcomes,
    /// Keys under which secrets are sealed.
    SecretKey = 25: rows::SecretKey,
    /// Secrets, sealed.
    Secret = 26: rows::Secret,
    /// Logins.
    Login = 27: rows::Login,
    /// Requests to log in with a code.
    LoginCode = 28: rows::LoginCode,
    /// Posture profiles.
    Posture = 29: rows::Posture,
    /// Reports about devices.
    DeviceFacts = 30: rows::DeviceFacts,
    /// Earlier revisions of the configuration.
    Revision = 31: rows::Revision,
    /// Requests for access, and their answers.
    AccessRequest = 32: rows::AccessRequest,
    /// IPv4 addresses of private names.
    Address = 33: rows::Address,
    /// Sites.
    Site = 34: rows::Site,
    /// Sites and addresses of workloads.
    Placement = 35: rows::Placement,
    /// Gateways.
    Gateway = 36: rows::Gateway,
    /// Software identities.
    Software = 37: rows::Software,
    /// Agents.
    Agent = 38: rows::Agent,
    /// What runs on the hosts of agents.
    Inventory = 39: rows::Inventory,
    /// Modes of hosts, sites and policies.
    Enforcement = 40: rows::Enforcement,
    /// Portal groups.
    PortalGroup = 41: rows::PortalGroup,
    /// Web applications.
    WebApplication = 42: rows::WebApplication,
    /// Portals.
    Portal = 43: rows::Portal,
    /// Disabled users whom their directories have deleted.
    Bar = 44: rows::Bar,
    /// Credentials of local users.
    Account = 45: rows::Account,
    /// Certificates from ACME.
    WebCertificate = 46: rows::WebCertificate,
    /// Sessions that must not be resumed.
    CutSession = 47: rows::CutSession,
    /// Tokens for web applications.
    PortalToken = 48: rows::PortalToken,
    /// Join rules.
    JoinRule = 49: rows::JoinRule,
    /// Identities that have joined by them.
    Ephemeral = 50: rows::Ephemeral,
    /// Marks of objects that a repository manages.
    Managed = 51: rows::Managed,
    /// Requests for readmission.
    Readmission = 52: rows::Readmission,
    /// Ranges of IDs that restores have lost.
    LostIds = 53: rows::LostIds,
    /// Notification channels.
    Channel = 54: rows::Channel,
    /// Problems that have been reported.
    OpenAlert = 55: rows::OpenAlert,
    /// The organisation.
    Organisation = 56: rows::Organisation,
    /// Delegations.
    Delegation = 57: rows::Delegation,
    /// When devices were last connected.
    Sighting = 58: rows::Sighting,
    /// The certificate authority (CA).
    Ca = 59: rows::Ca,
    /// Update plans.
    UpdatePlan = 60: rows::UpdatePlan,
    /// Phone settings of portal groups.
    PhoneAccess = 61: rows::PhoneAccess,
    /// Recent logouts at OpenID providers.
    RecentLogout = 62: rows::RecentLogout,
    /// Until when connectors may carry sessions without a quorum.
    OfflineGrant = 63: rows::OfflineGrant,
    /// Keys that sign users in to servers.
    ServerKey = 64: rows::ServerKey,
    /// The name register.
    Holder = 65: rows::Holder,
    /// The addresses of host names.
    Location = 66: rows::Location,
    /// When directories and administrators last wrote an object.
    LastWrite = 67: rows::LastWrite,
    /// Failed requests of directories.
    Provisioning = 68: rows::Provisioning,
    /// Answers to shut-outs.
    Suspension = 69: rows::Suspension,
}

/// A secondary index key of a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexKey {
    /// A name, ignoring case, within a scope (a directory, or none). Unique within its table.
    Name(Id, String),
    /// SHA-256 of a secret. Unique within its table.
    Secret(Vec<u8>),
    /// A dense number. Unique within its table.
    Number(u32),
    /// A key that several rows can share, and the ID of this row.
    Shared(Shared, Id),
    /// The directory that the row belongs to.
    Listed(Id),
}

/// A key that several rows of a table can share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shared {
    /// `externalId` of a user or group, within a directory.
    External(Id, String),
    /// Owner of a device, group of a connector or delegation, target of an enrolment secret, or user and device of a
    /// login.
    Owner(Id),
    /// An object that the row refers to.
    Named(Id),
    /// A user whom a list has only where policies take access away from it.
    Namesake(Id),
    /// Kind and name, ignoring case, of an object that a policy waits for.
    Awaited(String, String),
    /// A key of a login's session at its OpenID provider.
    ProviderSession(String),
}

impl IndexKey {
    /// A name that is unique in the cluster.
    pub fn name(name: &str) -> Self {
        Self::scoped(Id::default(), name)
    }

    /// A name that is unique in its scope.
    pub fn scoped(scope: Id, name: &str) -> Self {
        Self::Name(scope, folded(name))
    }

    /// A secret by its hash.
    pub fn secret(sha256: &[u8]) -> Self {
        Self::Secret(sha256.to_vec())
    }
}

impl Shared {
    /// A name that a policy waits for.
    pub fn awaited(kind: &str, name: &str) -> Self {
        Self::Awaited(kind.to_owned(), folded(name))
    }

    /// A name in a file, with or without its directory. Names that contain `/` can share it.
    pub fn written(kind: &str, name: &str) -> Self {
        Self::awaited(kind, name.rsplit_once('/').map_or(name, |(_, last)| last))
    }
}

/// A name in lower case, to compare it without regard to case.
fn folded(name: &str) -> String {
    // Most names are ASCII, for which this gives the same result faster.
    if name.is_ascii() { name.to_ascii_lowercase() } else { name.to_lowercase() }
}
