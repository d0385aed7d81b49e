//! Recovery from a stolen broker or a leaked backup.

use super::AddSecretKey;
use crate::id::Id;
use crate::rows::CaAuthority;

/// See [`super::Body::RecoverFromTheft`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecoverFromTheft {
    /// Node IDs of the brokers to remove.
    #[prost(uint64, repeated, tag = "1")]
    pub stolen: Vec<u64>,
    /// Sent in a second command, once the stolen brokers no longer receive the log.
    #[prost(message, optional, boxed, tag = "2")]
    pub rotation: Option<Box<EmergencyRotation>>,
}

/// Replaces the certificate authority (CA) and the other secrets of brokers, and revokes all credentials.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EmergencyRotation {
    /// Revision of the CA's row that `document` follows.
    #[prost(uint64, tag = "1")]
    pub expect_revision: u64,
    /// The new authority, with a share for the proposer only.
    #[prost(message, required, tag = "2")]
    pub successor: CaAuthority,
    /// The signed history of authorities.
    #[prost(bytes = "vec", tag = "3")]
    pub document: Vec<u8>,
    /// New secret from which knock keys are derived.
    #[prost(bytes = "vec", tag = "4")]
    pub knock_secret: Vec<u8>,
    /// The proposer's new public sealing key: backups contain its old key pair.
    #[prost(bytes = "vec", tag = "5")]
    pub sealing_key: Vec<u8>,
    /// The existing cluster keys and a new one of each scope, sealed for `sealing_key`.
    #[prost(message, repeated, tag = "6")]
    pub secret_keys: Vec<AddSecretKey>,
    /// SHA-256 of the new owner's token.
    #[prost(bytes = "vec", tag = "7")]
    pub owner_sha256: Vec<u8>,
    /// The rows that a thief may have written.
    #[prost(message, required, tag = "8")]
    pub suspects: Suspects,
    /// [`Suspects::kept_sha256`] of the state that was reviewed.
    #[prost(bytes = "vec", tag = "9")]
    pub kept_sha256: Vec<u8>,
}

/// The rows that a thief may have written. [`crate::theft::Review`] finds them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Suspects {
    /// Earliest possible time of the theft. Cluster time, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub since_ms: u64,
    /// Serial numbers of certificates that were recorded since, although their rows look older.
    #[prost(string, repeated, tag = "2")]
    pub certificates: Vec<String>,
    /// Accounts that got a passkey since, and join rules that changed; sorted.
    #[prost(message, repeated, tag = "3")]
    pub changed: Vec<Id>,
    /// The event journal does not reach back to the theft, so all accounts and join rules count as changed.
    #[prost(bool, tag = "4")]
    pub is_incomplete: bool,
    /// Keys that the operator has read on the brokers themselves.
    #[prost(message, repeated, tag = "5")]
    pub confirmed: Vec<BrokerKey>,
}

/// The key in a broker's certificate. Printed as `NODE:HASH`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BrokerKey {
    /// Node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// SHA-256 of the public key (SPKI).
    #[prost(bytes = "vec", tag = "2")]
    pub key_sha256: Vec<u8>,
}
