//! Phones, and the portal groups that they connect to.

use crate::id::Id;
use crate::rows::Sealed;

/// See [`super::Body::SetPhoneAccess`](super::Body::SetPhoneAccess).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetPhoneAccess {
    /// The portal group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// Turns phone access on or off.
    #[prost(bool, tag = "2")]
    pub enabled: bool,
    /// The `host:port` that phones connect to.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    /// Groups whose members can use phones.
    #[prost(message, repeated, tag = "4")]
    pub groups: Vec<Id>,
    /// Opens every application to phones.
    #[prost(bool, tag = "5")]
    pub all_applications: bool,
    /// Segments that are open to phones.
    #[prost(message, repeated, tag = "6")]
    pub applications: Vec<Id>,
    /// Segment groups that are open to phones.
    #[prost(message, repeated, tag = "7")]
    pub application_groups: Vec<Id>,
    /// Discards the WireGuard key, so that every phone needs a new configuration.
    #[prost(bool, tag = "8")]
    pub replace_key: bool,
}

/// See [`super::Body::SetPhoneKey`](super::Body::SetPhoneKey).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetPhoneKey {
    /// The portal group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// X25519 public key.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
    /// The private key, sealed for every broker.
    #[prost(message, required, tag = "3")]
    pub private_key: Sealed,
}

/// A phone to enrol.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NewPhone {
    /// Device name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The portal group.
    #[prost(message, required, tag = "2")]
    pub group: Id,
    /// The phone's X25519 public key.
    #[prost(bytes = "vec", tag = "3")]
    pub public_key: Vec<u8>,
    /// The portals' public key in its configuration.
    #[prost(bytes = "vec", tag = "4")]
    pub server_key: Vec<u8>,
    /// Networks of applications in its configuration, in CIDR form.
    #[prost(string, repeated, tag = "5")]
    pub networks: Vec<String>,
}

/// See [`super::Body::AddPhone`](super::Body::AddPhone).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddPhone {
    /// The only user who can sign in on the phone.
    #[prost(message, required, tag = "1")]
    pub user: Id,
    /// The phone.
    #[prost(message, required, tag = "2")]
    pub phone: NewPhone,
}
