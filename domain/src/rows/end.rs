//! Enrolled devices, workloads and connectors, with their enrolment secrets and certificates.

use super::{BrokerRole, Maker, Phone, Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Shared, Table};

/// A device that a person's client runs on, or their phone.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Device {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// User who enrolled it.
    #[prost(message, optional, tag = "2")]
    pub user: Option<Id>,
    /// Name given by its owner.
    #[prost(string, tag = "3")]
    pub name: String,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "4")]
    pub key_sha256: Vec<u8>,
    /// Raised on revocation and re-enrolment.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "6")]
    pub revoked: bool,
    /// Time of enrolment.
    #[prost(uint64, tag = "7")]
    pub enrolled_ms: u64,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "8")]
    pub vouched_epoch: u32,
    /// Disabled by an administrator, who can enable it again.
    #[prost(bool, tag = "9")]
    pub disabled: bool,
    /// Set for a phone, whose `key_sha256` is that of its WireGuard key.
    #[prost(message, optional, tag = "10")]
    pub phone: Option<Phone>,
    /// Its user can sign in, but reaches nothing until an administrator approves it.
    #[prost(bool, tag = "11")]
    pub unapproved: bool,
    /// The highest role that has disabled it, which enabling it takes.
    #[prost(enumeration = "super::AdminRole", tag = "60")]
    pub disabled_by: i32,
}
by_id!(Device, Table::Device, |r| {
    let mut keys = vec![IndexKey::Shared(Shared::Owner(r.user.unwrap_or_default()), r.id())];
    if r.phone.is_some() {
        keys.push(IndexKey::secret(&r.key_sha256));
    }
    if r.awaits_approval() {
        keys.push(IndexKey::Shared(Device::approval_queue(), r.id()));
    }
    keys
});

impl Device {
    /// Returns true if it is in the queue for approval.
    pub fn awaits_approval(&self) -> bool {
        self.unapproved && !self.revoked && !self.disabled
    }

    pub(crate) fn approval_queue() -> Shared {
        Shared::Awaited("approval".to_owned(), String::new())
    }
}

/// A workload: an application that is a principal of its own.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Workload {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name. The workload is created with its first enrolment secret, or when it is placed at a site.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Number of keys enrolled for it.
    #[prost(uint64, tag = "7")]
    pub instances: u64,
    /// Raised on revocation.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "5")]
    pub revoked: bool,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "6")]
    pub vouched_epoch: u32,
}
by_id!(Workload, Table::Workload, |r| vec![IndexKey::name(&r.name)]);

/// A connector.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Connector {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Name given by its operator.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Group.
    #[prost(message, optional, tag = "3")]
    pub group: Option<Id>,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "4")]
    pub key_sha256: Vec<u8>,
    /// Raised on revocation and re-enrolment.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "6")]
    pub revoked: bool,
    /// Time of enrolment.
    #[prost(uint64, tag = "7")]
    pub enrolled_ms: u64,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "8")]
    pub vouched_epoch: u32,
    /// Removed by the cluster once it is gone: it has joined by a rule, or with an ephemeral key.
    #[prost(bool, tag = "9")]
    pub ephemeral: bool,
}
by_id!(Connector, Table::Connector, |r| vec![IndexKey::Shared(Shared::Owner(r.group.unwrap_or_default()), r.id())]);

/// What an enrolment secret enrols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum EnrolKind {
    /// Not set.
    Unspecified = 0,
    /// A connector, into a connector group.
    Connector = 1,
    /// An instance of a workload.
    Workload = 2,
    /// A person's device (a one-time code).
    Device = 3,
    /// A broker (a join token).
    Broker = 4,
    /// A gateway, for a site.
    Gateway = 5,
    /// An agent, for a site.
    Agent = 6,
    /// A portal, into a portal group.
    Portal = 7,
}

/// An enrolment secret: provisioning key, one-time code or join token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EnrolKey {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// What it enrols.
    #[prost(enumeration = "EnrolKind", tag = "2")]
    pub kind: i32,
    /// SHA-256 of the secret.
    #[prost(bytes = "vec", tag = "3")]
    pub secret_sha256: Vec<u8>,
    /// The connector group, portal group, site, workload or user that it is for.
    #[prost(message, optional, tag = "4")]
    pub target: Option<Id>,
    /// Maximum number of uses.
    #[prost(uint32, tag = "5")]
    pub uses_max: u32,
    /// Number of uses so far.
    #[prost(uint32, tag = "6")]
    pub uses: u32,
    /// Expiry time.
    #[prost(uint64, tag = "7")]
    pub expires_ms: u64,
    /// Revoked.
    #[prost(bool, tag = "8")]
    pub revoked: bool,
    /// Human-readable name.
    #[prost(string, tag = "9")]
    pub name: String,
    /// For brokers, the roles that it grants.
    #[prost(enumeration = "BrokerRole", repeated, tag = "10")]
    pub roles: Vec<i32>,
    /// Generation of the workload or user when the secret was created; a later generation voids it. 0 for other kinds.
    #[prost(uint64, tag = "11")]
    pub target_generation: u64,
    /// Who made it; none for those from before rules version 3.
    #[prost(message, optional, tag = "12")]
    pub maker: Option<Maker>,
    /// The connectors that it enrols are ephemeral.
    #[prost(bool, tag = "13")]
    pub ephemeral: bool,
}
by_id!(EnrolKey, Table::EnrolKey, |r| {
    let target = r.target.map(|target| IndexKey::Shared(Shared::Owner(target), r.id()));
    [IndexKey::Secret(r.secret_sha256.clone())].into_iter().chain(target).collect()
});

/// The result of one use of an enrolment secret; a repeated request with the same public key gets the same answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Enrolment {
    /// The enrolment secret.
    #[prost(message, optional, tag = "1")]
    pub key: Option<Id>,
    /// SHA-256 of the public key (SPKI) that was enrolled.
    #[prost(bytes = "vec", tag = "2")]
    pub key_sha256: Vec<u8>,
    /// The connector, workload or device; none for brokers.
    #[prost(message, optional, tag = "3")]
    pub made: Option<Id>,
    /// For brokers, the node ID.
    #[prost(uint64, tag = "4")]
    pub node: u64,
    /// Time of enrolment.
    #[prost(uint64, tag = "5")]
    pub at_ms: u64,
}

impl Enrolment {
    /// Row key.
    pub fn key_of(key: Id, key_sha256: &[u8]) -> Vec<u8> {
        [&key.key()[..], key_sha256].concat()
    }
}

impl Row for Enrolment {
    const TABLE: Table = Table::Enrolment;

    fn key(&self) -> Vec<u8> {
        Self::key_of(self.key.unwrap_or_default(), &self.key_sha256)
    }
}

/// A certificate that the issuer signed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Certificate {
    /// Serial number, lower-case hex.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// SPIFFE ID.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "3")]
    pub key_sha256: Vec<u8>,
    /// Expiry time.
    #[prost(uint64, tag = "4")]
    pub not_after_ms: u64,
    /// Revoked by serial.
    #[prost(bool, tag = "5")]
    pub revoked: bool,
    /// Generation of its subject when it was issued.
    #[prost(uint64, tag = "6")]
    pub generation: u64,
    /// Serial of the authority that signs the certificate.
    #[prost(uint64, tag = "7")]
    pub authority: u64,
    /// Serial of the newest authority that the holder has stored; none if its build does not say.
    #[prost(uint64, optional, tag = "8")]
    pub knows: Option<u64>,
    /// When it entered the log; 0 before version 4.
    #[prost(uint64, tag = "9")]
    pub issued_ms: u64,
    /// Its holder has been issued a newer certificate.
    #[prost(bool, tag = "10")]
    pub renewed: bool,
}

impl Row for Certificate {
    const TABLE: Table = Table::Certificate;

    fn key(&self) -> Vec<u8> {
        self.serial.clone().into_bytes()
    }
}

/// Availability of a connector, as seen by one broker.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Availability {
    /// Connector.
    #[prost(message, optional, tag = "1")]
    pub connector: Option<Id>,
    /// The reporting broker.
    #[prost(uint64, tag = "2")]
    pub broker: u64,
    /// The connector's stream number; reports of older streams are ignored.
    #[prost(uint64, tag = "3")]
    pub stream: u64,
    /// Connected.
    #[prost(bool, tag = "4")]
    pub up: bool,
    /// Targets (`host:port`) that the connector found unreachable.
    #[prost(string, repeated, tag = "5")]
    pub down: Vec<String>,
    /// Time of the last change.
    #[prost(uint64, tag = "6")]
    pub since_ms: u64,
}

impl Availability {
    /// Row key.
    pub fn key_of(connector: Id, broker: u64) -> Vec<u8> {
        [&connector.key()[..], &broker.to_be_bytes()].concat()
    }
}

impl Row for Availability {
    const TABLE: Table = Table::Availability;

    fn key(&self) -> Vec<u8> {
        Self::key_of(self.connector.unwrap_or_default(), self.broker)
    }
}
