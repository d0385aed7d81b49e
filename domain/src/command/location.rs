//! The addresses of host names.

/// See [`super::Body::Locate`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Locate {
    /// What connectors have found.
    #[prost(message, repeated, tag = "1")]
    pub answers: Vec<DnsAnswer>,
    /// Names whose addresses no longer matter.
    #[prost(string, repeated, tag = "2")]
    pub unwatched: Vec<String>,
    /// The policy revision in which they do not. At any other, they are kept.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// The addresses of one name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DnsAnswer {
    /// Canonical host name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// IP addresses.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
}
