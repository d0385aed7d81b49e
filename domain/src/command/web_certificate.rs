//! Certificates from ACME.

use super::SealedField;

/// See [`super::Body::OrderCertificate`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct OrderCertificate {
    /// The host name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// How far the order is.
    #[prost(oneof = "OrderStep", tags = "2, 3, 4, 5, 7")]
    pub step: Option<OrderStep>,
    /// Secret fields to store with it.
    #[prost(message, repeated, tag = "6")]
    pub secrets: Vec<SealedField>,
}

/// How far an order is.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum OrderStep {
    /// Reserves the name for the proposer, for this many milliseconds.
    #[prost(uint64, tag = "2")]
    Reserve(u64),
    /// The digest that answers the challenge.
    #[prost(bytes, tag = "3")]
    Challenge(Vec<u8>),
    /// The authority with this directory URL has issued the certificate.
    #[prost(string, tag = "4")]
    Issued(String),
    /// Why the order failed. The reservation stays, so that other brokers do not try at once.
    #[prost(string, tag = "5")]
    Failed(String),
    /// The order failed, and the authority has asked for a wait.
    #[prost(message, tag = "7")]
    Deferred(OrderDeferral),
}

/// An authority's `Retry-After`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct OrderDeferral {
    /// The authority's directory URL.
    #[prost(string, tag = "1")]
    pub authority: String,
    /// How long no broker orders from it.
    #[prost(uint64, tag = "2")]
    pub wait_ms: u64,
    /// Why the order failed.
    #[prost(string, tag = "3")]
    pub error: String,
}
