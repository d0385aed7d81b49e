//! Credentials, and the devices, workloads, connectors and brokers enrolled with them.

use crate::id::Id;
use crate::rows::{AdminRole, EnrolKind};

/// See [`super::Body::CreateToken`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct CreateToken {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// `AdminRole`.
    #[prost(enumeration = "AdminRole", tag = "2")]
    pub role: i32,
    /// SHA-256 of the token.
    #[prost(bytes = "vec", tag = "3")]
    pub secret_sha256: Vec<u8>,
    /// Lifetime from now, in milliseconds; 0 if it does not expire.
    #[prost(uint64, tag = "4")]
    pub life_ms: u64,
    /// For a reporter: the only sources that it may report for.
    #[prost(string, repeated, tag = "5")]
    pub sources: Vec<String>,
}

/// See [`super::Body::RevokeMade`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RevokeMade {
    /// The token or user.
    #[prost(message, required, tag = "1")]
    pub maker: Id,
}

/// See [`super::Body::AdoptMade`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AdoptMade {
    /// The token or user who created the credentials.
    #[prost(message, required, tag = "1")]
    pub maker: Id,
}

/// See [`super::Body::RevokeToken`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RevokeToken {
    /// Token.
    #[prost(message, required, tag = "1")]
    pub id: Id,
}

/// See [`super::Body::PutDirectory`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutDirectory {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// SHA-256 of its SCIM token.
    #[prost(bytes = "vec", tag = "2")]
    pub token_sha256: Vec<u8>,
}

/// A new enrolment secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CreateEnrolKey {
    /// `EnrolKind`.
    #[prost(enumeration = "EnrolKind", tag = "1")]
    pub kind: i32,
    /// Human-readable name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Connector group name, workload name, or `userName` (prefixed with `directory/` if ambiguous). For brokers, a
    /// comma-separated list of roles; empty means all.
    #[prost(string, tag = "3")]
    pub target: String,
    /// SHA-256 of the secret.
    #[prost(bytes = "vec", tag = "4")]
    pub secret_sha256: Vec<u8>,
    /// Maximum number of uses.
    #[prost(uint32, tag = "5")]
    pub uses_max: u32,
    /// Lifetime from now, in milliseconds.
    #[prost(uint64, tag = "6")]
    pub life_ms: u64,
    /// For connectors: the cluster removes them once they have been offline for a while.
    #[prost(bool, tag = "7")]
    pub ephemeral: bool,
}

/// See [`super::Body::RevokeEnrolKey`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RevokeEnrolKey {
    /// Secret.
    #[prost(message, required, tag = "1")]
    pub id: Id,
}

/// A use of an enrolment secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Enrol {
    /// SHA-256 of the secret.
    #[prost(bytes = "vec", tag = "1")]
    pub secret_sha256: Vec<u8>,
    /// Requested `EnrolKind`; must match the secret's.
    #[prost(enumeration = "EnrolKind", tag = "2")]
    pub kind: i32,
    /// SHA-256 of the public key (SPKI), for which the caller proved possession.
    #[prost(bytes = "vec", tag = "3")]
    pub key_sha256: Vec<u8>,
    /// Name chosen by the caller.
    #[prost(string, tag = "4")]
    pub name: String,
    /// For brokers, the node ID.
    #[prost(uint64, tag = "5")]
    pub node: u64,
}

/// A certificate that the issuer signed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CertificateIssued {
    /// Serial number in lower-case hex.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// SPIFFE ID.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// SHA-256 of the public key (SPKI).
    #[prost(bytes = "vec", tag = "3")]
    pub key_sha256: Vec<u8>,
    /// Expiry time.
    #[prost(uint64, tag = "4")]
    pub not_after_ms: u64,
    /// Whom it was issued to.
    #[prost(oneof = "Subject", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub of: Option<Subject>,
    /// Serial of the authority that signs the certificate.
    #[prost(uint64, tag = "20")]
    pub authority: u64,
    /// Serial of the newest authority that the holder has stored; none if its build does not say.
    #[prost(uint64, optional, tag = "21")]
    pub knows: Option<u64>,
    /// For a renewal, the serial number of the old certificate.
    #[prost(string, tag = "22")]
    pub replaces: String,
}

/// See [`super::Body::Revoke`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Revoke {
    /// What to revoke.
    #[prost(oneof = "Subject", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub subject: Option<Subject>,
}

/// See [`super::Body::MoveConnector`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct MoveConnector {
    /// Connector.
    #[prost(message, required, tag = "1")]
    pub connector: Id,
    /// Name of the new connector group.
    #[prost(string, tag = "2")]
    pub group: String,
}

/// See [`super::Body::DeleteConnector`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteConnector {
    /// Connector.
    #[prost(message, required, tag = "1")]
    pub connector: Id,
}

/// See [`super::Body::DeleteRevoked`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteRevoked {
    /// A connector, gateway, agent, portal or workload.
    #[prost(oneof = "Subject", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub subject: Option<Subject>,
}

/// What to release: a subject, or without one everything in the named cluster, including users.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Release {
    /// A device, workload or connector.
    #[prost(oneof = "Subject", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub subject: Option<Subject>,
    /// Cluster ID.
    #[prost(bytes = "vec", tag = "2")]
    pub cluster_id: Vec<u8>,
}

impl Release {
    /// Releases one device, workload or connector.
    pub fn of(subject: Subject) -> Self {
        Self { subject: Some(subject), cluster_id: Vec::new() }
    }

    /// Releases everything that is held in the cluster with this ID.
    pub fn everything(cluster_id: impl Into<Vec<u8>>) -> Self {
        Self { subject: None, cluster_id: cluster_id.into() }
    }
}

/// An enrolled identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Oneof)]
pub enum Subject {
    /// A device.
    #[prost(message, tag = "5")]
    Device(Id),
    /// A workload.
    #[prost(message, tag = "6")]
    Workload(Id),
    /// A connector.
    #[prost(message, tag = "7")]
    Connector(Id),
    /// A broker.
    #[prost(uint64, tag = "8")]
    Broker(u64),
    /// A gateway.
    #[prost(message, tag = "9")]
    Gateway(Id),
    /// An agent.
    #[prost(message, tag = "10")]
    Agent(Id),
    /// A portal.
    #[prost(message, tag = "11")]
    Portal(Id),
}

/// See `Body::RenameToken`.
#[cfg(feature = "next")]
#[derive(Clone, PartialEq, prost::Message)]
pub struct RenameToken {
    /// Token.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// New unique name.
    #[prost(string, tag = "2")]
    pub name: String,
}
