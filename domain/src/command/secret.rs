//! Cluster keys, under which secrets are sealed.

use crate::rows::{KeyShare, Sealed, Secret, SecretScope};

/// See [`super::Body::PutSealingKey`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutSealingKey {
    /// HPKE public key (X25519) of the proposer.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
}

/// See [`super::Body::AddSecretKey`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddSecretKey {
    /// `SecretScope`.
    #[prost(enumeration = "SecretScope", tag = "1")]
    pub scope: i32,
    /// The newest key number of the scope, plus one.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// The key, sealed for each broker that may have it.
    #[prost(message, repeated, tag = "3")]
    pub shares: Vec<KeyShare>,
}

/// See [`super::Body::ShareSecretKey`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ShareSecretKey {
    /// `SecretScope`.
    #[prost(enumeration = "SecretScope", tag = "1")]
    pub scope: i32,
    /// Key number.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// The key, sealed for each broker that lacks it.
    #[prost(message, repeated, tag = "3")]
    pub shares: Vec<KeyShare>,
}

/// See [`super::Body::ResealSecrets`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResealSecrets {
    /// Secrets to replace.
    #[prost(message, repeated, tag = "1")]
    pub secrets: Vec<Reseal>,
}

/// A secret that was sealed again under another key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reseal {
    /// The new row.
    #[prost(message, required, tag = "1")]
    pub secret: Secret,
    /// The sealed value that it replaces.
    #[prost(message, required, tag = "2")]
    pub was: Sealed,
}
