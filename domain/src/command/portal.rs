//! Portals.

use crate::id::Id;

/// See [`super::Body::PublishSigningKey`](super::Body::PublishSigningKey).
#[derive(Clone, PartialEq, prost::Message)]
pub struct PublishSigningKey {
    /// The portal.
    #[prost(message, required, tag = "1")]
    pub portal: Id,
    /// An uncompressed P-256 point.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}

/// See [`super::Body::ShareChallenge`](super::Body::ShareChallenge).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ShareChallenge {
    /// The portal that orders.
    #[prost(message, required, tag = "1")]
    pub portal: Id,
    /// The name that is being proven; empty once the order is over.
    #[prost(string, tag = "2")]
    pub hostname: String,
    /// The digest that answers the challenge.
    #[prost(bytes = "vec", tag = "3")]
    pub digest: Vec<u8>,
    /// How long the order may take.
    #[prost(uint64, tag = "4")]
    pub life_ms: u64,
}

/// See [`super::Body::CreatePortalToken`](super::Body::CreatePortalToken).
#[derive(Clone, PartialEq, prost::Message)]
pub struct CreatePortalToken {
    /// Name of the web application.
    #[prost(string, tag = "1")]
    pub application: String,
    /// The login at a portal whose user wants a token; none if an administrator makes one for a workload.
    #[prost(message, optional, tag = "2")]
    pub login: Option<Id>,
    /// Name of the workload, which is created if it does not exist.
    #[prost(string, tag = "3")]
    pub workload: String,
    /// What the token is for.
    #[prost(string, tag = "4")]
    pub name: String,
    /// How long it lasts; 0 for as long as the application allows.
    #[prost(uint64, tag = "5")]
    pub life_s: u64,
    /// SHA-256 of its secret.
    #[prost(bytes = "vec", tag = "6")]
    pub secret_sha256: Vec<u8>,
}

/// See [`super::Body::RevokePortalToken`](super::Body::RevokePortalToken).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RevokePortalToken {
    /// The token.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The login at a portal whose user revokes their own token; none if an administrator does.
    #[prost(message, optional, tag = "2")]
    pub login: Option<Id>,
}
