//! What holders of an issuer's token can do under a join rule. The proposer has verified the token.

use crate::id::Id;
use crate::rows::Proof;

/// See [`super::Body::Join`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Join {
    /// The join rule.
    #[prost(message, required, tag = "1")]
    pub rule: Id,
    /// What the token says.
    #[prost(message, required, tag = "2")]
    pub proof: Proof,
    /// SHA-256 of the public key (SPKI), for which the caller proved possession.
    #[prost(bytes = "vec", tag = "3")]
    pub key_sha256: Vec<u8>,
    /// Name chosen by the caller.
    #[prost(string, tag = "4")]
    pub name: String,
    /// Serial of the authority that signs the certificate.
    #[prost(uint64, tag = "5")]
    pub authority: u64,
    /// Serial of the newest authority that the holder has stored; none if its build does not say.
    #[prost(uint64, optional, tag = "6")]
    pub knows: Option<u64>,
}

/// See [`super::Body::Leave`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Leave {
    /// The ephemeral identity, whose holder has proved possession of its key.
    #[prost(message, required, tag = "1")]
    pub id: Id,
}

/// See [`super::Body::RemoveEnded`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RemoveEnded {
    /// Ephemeral identities, and connectors of ephemeral keys.
    #[prost(message, repeated, tag = "1")]
    pub ids: Vec<Id>,
}

/// See [`super::Body::Publish`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Publish {
    /// The join rule.
    #[prost(message, required, tag = "1")]
    pub rule: Id,
    /// What the token says.
    #[prost(message, required, tag = "2")]
    pub proof: Proof,
    /// All services that are to be published.
    #[prost(message, repeated, tag = "3")]
    pub services: Vec<Service>,
    /// The policy revision whose tests the services have passed.
    #[prost(uint64, optional, tag = "4")]
    pub expect_revision: Option<u64>,
}

/// A service to publish.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Service {
    /// Its host name without the rule's domain, such as `grafana.monitoring`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its TCP ports.
    #[prost(uint32, repeated, tag = "2")]
    pub tcp: Vec<u32>,
    /// Its UDP ports.
    #[prost(uint32, repeated, tag = "3")]
    pub udp: Vec<u32>,
}
