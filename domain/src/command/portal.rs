//! Portals.

use crate::id::Id;

/// See [`Body::PublishSigningKey`](super::Body::PublishSigningKey).
#[derive(Clone, PartialEq, prost::Message)]
pub struct PublishSigningKey {
    /// The portal.
    #[prost(message, required, tag = "1")]
    pub portal: Id,
    /// An uncompressed P-256 point.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}
