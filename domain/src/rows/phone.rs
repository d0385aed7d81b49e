//! Phones that connect to a portal group with WireGuard.

use super::{Maker, Row};
use crate::id::Id;
use crate::state::{IndexKey, Table};

/// Which users can connect phones to a portal group, and to which applications. Policies must allow the access too.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PhoneAccess {
    /// The portal group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// Phone access is turned on.
    #[prost(bool, tag = "2")]
    pub enabled: bool,
    /// The `host:port` that phones connect to.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    /// Groups whose members can use phones.
    #[prost(message, repeated, tag = "4")]
    pub groups: Vec<Id>,
    /// Every application is open to phones, including later ones.
    #[prost(bool, tag = "5")]
    pub all_applications: bool,
    /// Segments that are open to phones.
    #[prost(message, repeated, tag = "6")]
    pub applications: Vec<Id>,
    /// Segment groups that are open to phones.
    #[prost(message, repeated, tag = "7")]
    pub application_groups: Vec<Id>,
    /// The portals' WireGuard public key; empty until a broker has created one. The private key is a [`super::Secret`].
    #[prost(bytes = "vec", tag = "8")]
    pub public_key: Vec<u8>,
}

impl Row for PhoneAccess {
    const TABLE: Table = Table::PhoneAccess;

    fn key(&self) -> Vec<u8> {
        self.group.key().to_vec()
    }

    /// The private key is sealed to this name.
    fn index(&self) -> Vec<IndexKey> {
        vec![IndexKey::name(&self.group.to_string())]
    }
}

/// The WireGuard configuration of a [`super::Device`], as it was issued.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Phone {
    /// The portal group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// The phone's public key.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
    /// The portals' public key. The phone has no access once they have another.
    #[prost(bytes = "vec", tag = "3")]
    pub server_key: Vec<u8>,
    /// The `host:port` that it connects to.
    #[prost(string, tag = "4")]
    pub endpoint: String,
    /// Networks of applications that it sends into the tunnel, in CIDR form.
    #[prost(string, repeated, tag = "5")]
    pub networks: Vec<String>,
    /// The administrator who exported the configuration; none if the user added the phone.
    #[prost(message, optional, tag = "6")]
    pub maker: Option<Maker>,
}
