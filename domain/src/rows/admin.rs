//! Administrator tokens and log receivers.

use super::{Row, by_id};
use crate::id::Id;
use crate::spec;
use crate::state::{IndexKey, Table};

/// A set of permissions, which `permission.rs` lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum AdminRole {
    /// Nothing.
    Unspecified = 0,
    /// Reads everything except secrets.
    Auditor = 1,
    /// Also changes policies, identities and keys.
    Admin = 2,
    /// Also creates and revokes administrators, and changes the cluster.
    Owner = 3,
    /// Creates one-time codes and provisioning keys.
    Enroller = 4,
    /// Reads, explains, and disables and re-enables users and devices.
    Helpdesk = 5,
    /// Reports facts about devices, and nothing else.
    Reporter = 6,
    /// Manages an application group. Only a delegation gives this role.
    Lead = 7,
}

/// The administrator who made a token or an enrolment secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Maker {
    /// The token or user.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// `token/NAME` or `user/NAME`, as it was then.
    #[prost(string, tag = "2")]
    pub name: String,
    /// True if it was an owner.
    #[prost(bool, tag = "3")]
    pub is_owner: bool,
}

/// An administrator token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Token {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// SHA-256 of the token.
    #[prost(bytes = "vec", tag = "3")]
    pub secret_sha256: Vec<u8>,
    /// Role.
    #[prost(enumeration = "AdminRole", tag = "4")]
    pub role: i32,
    /// Raised on revocation.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "6")]
    pub revoked: bool,
    /// Expiry time; 0 for tokens that do not expire.
    #[prost(uint64, tag = "7")]
    pub expires_ms: u64,
    /// Who made it; none for the first token, and for those from before rules version 3.
    #[prost(message, optional, tag = "8")]
    pub maker: Option<Maker>,
    /// For a reporter: the only sources that it may report for; any that no other reporter has if empty.
    #[prost(string, repeated, tag = "9")]
    pub sources: Vec<String>,
    /// For a reporter without `sources`: those that it has reported for.
    #[prost(string, repeated, tag = "10")]
    pub used_sources: Vec<String>,
}
by_id!(Token, Table::Token, |r| vec![IndexKey::Secret(r.secret_sha256.clone()), IndexKey::name(&r.name)]);

/// A destination of the audit stream, such as a SIEM.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Receiver {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// `host:port`.
    #[prost(string, tag = "3")]
    pub address: String,
    /// TLS: PEM certificate of the receiver's certification authority; empty for plain TCP.
    #[prost(string, tag = "4")]
    pub tls_ca: String,
    /// TLS: name in the receiver's certificate.
    #[prost(string, tag = "5")]
    pub tls_name: String,
    /// The whole object, if it has fields other than those above, which are all that rules version 1 knows.
    #[prost(message, optional, boxed, tag = "6")]
    pub full: Option<Box<spec::Receiver>>,
}

impl Receiver {
    /// Stores an object under an ID. Its secrets have rows of their own.
    pub fn new(id: Id, object: &spec::Receiver) -> Self {
        let mut object = object.clone();
        object.secrets().into_iter().for_each(|(_, secret)| *secret = None);
        let spec::Receiver { name, address, tls_ca, tls_name, .. } = object.clone();
        let row = Self { id: Some(id), name, address, tls_ca, tls_name, full: None };
        let full = (row.spec() != object).then(|| Box::new(object));
        Self { full, ..row }
    }

    /// The object as written.
    pub fn spec(&self) -> spec::Receiver {
        let Self { name, address, tls_ca, tls_name, .. } = self.clone();
        let plain = spec::Receiver { name, address, tls_ca, tls_name, ..spec::Receiver::default() };
        self.full.as_deref().cloned().unwrap_or(plain)
    }
}

by_id!(Receiver, Table::Receiver, |r| vec![IndexKey::name(&r.name)]);

/// How far a receiver has acknowledged one broker's stream.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Cursor {
    /// Receiver.
    #[prost(message, optional, tag = "1")]
    pub receiver: Option<Id>,
    /// Broker that wrote the stream.
    #[prost(uint64, tag = "2")]
    pub broker: u64,
    /// Boot counter of that broker.
    #[prost(uint64, tag = "3")]
    pub boot: u64,
    /// Next sequence number to send.
    #[prost(uint64, tag = "4")]
    pub next_seq: u64,
}

impl Row for Cursor {
    const TABLE: Table = Table::Cursor;

    fn key(&self) -> Vec<u8> {
        let receiver = self.receiver.unwrap_or_default().key();
        [&receiver[..], &self.broker.to_be_bytes(), &self.boot.to_be_bytes()].concat()
    }
}
