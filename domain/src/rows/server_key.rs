//! Keys that sign users in to servers.

use super::{Row, by_id};
use crate::id::Id;
use crate::spec::ServerKind;
use crate::state::{IndexKey, State, Table};

/// A key that servers of one kind trust. Its private half is its [`super::Secret`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ServerKey {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The kind, and the start of the key's hash.
    #[prost(string, tag = "2")]
    pub name: String,
    /// `ServerKind`.
    #[prost(enumeration = "ServerKind", tag = "3")]
    pub kind: i32,
    /// An uncompressed P-256 point.
    #[prost(bytes = "vec", tag = "4")]
    pub public_key: Vec<u8>,
    /// For PostgreSQL: the key's self-signed certificate, in PEM.
    #[prost(string, tag = "5")]
    pub certificate: String,
    /// For Kubernetes: the issuer in tokens, which must be the same at every broker.
    #[prost(string, tag = "6")]
    pub issuer_url: String,
    /// Creation time.
    #[prost(uint64, tag = "7")]
    pub created_ms: u64,
    /// New credentials of its kind are signed with it.
    #[prost(bool, tag = "8")]
    pub signs: bool,
}

by_id!(ServerKey, Table::ServerKey, |r| vec![IndexKey::name(&r.name)]);

impl ServerKey {
    /// The secret field with the private key, in PKCS #8.
    pub const PRIVATE_KEY: &'static str = "private_key";
}

impl State {
    /// The keys of one kind, oldest first.
    pub fn server_keys(&self, kind: ServerKind) -> impl Iterator<Item = ServerKey> {
        self.rows::<ServerKey>().filter(move |key| key.kind() == kind)
    }
}
