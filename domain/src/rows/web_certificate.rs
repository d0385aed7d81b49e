//! Certificates that brokers obtain over ACME.

use super::{Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Table};

/// The certificate for a public name. Chain and key, and the ACME account, are its [`super::Secret`]s.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WebCertificate {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The host name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Directory URL of the authority that issued the certificate; empty if there is none yet.
    #[prost(string, tag = "3")]
    pub authority: String,
    /// The broker that ordered last.
    #[prost(uint64, tag = "4")]
    pub broker: u64,
    /// No other broker orders before this time.
    #[prost(uint64, tag = "5")]
    pub reserved_until_ms: u64,
    /// Digest that answers the authority's challenge; empty unless an order is under way.
    #[prost(bytes = "vec", tag = "6")]
    pub challenge: Vec<u8>,
    /// Why the last order failed; empty if it did not.
    #[prost(string, tag = "7")]
    pub error: String,
    /// When the certificate was issued.
    #[prost(uint64, tag = "8")]
    pub issued_ms: u64,
    /// Directory URL of the authority that last asked for a wait.
    #[prost(string, tag = "9")]
    pub deferred_by: String,
    /// When that wait ends.
    #[prost(uint64, tag = "10")]
    pub deferred_until_ms: u64,
}

by_id!(WebCertificate, Table::WebCertificate, |r| vec![IndexKey::name(&r.name)]);

impl WebCertificate {
    /// The secret field with chain and key.
    pub const IDENTITY: &'static str = "identity";
    /// The secret field with the ACME account.
    pub const ACCOUNT: &'static str = "account";

    /// Returns true while the authority with this directory URL must not be asked.
    pub fn is_deferred(&self, authority: &str, now_ms: u64) -> bool {
        self.deferred_by == authority && now_ms < self.deferred_until_ms
    }
}
