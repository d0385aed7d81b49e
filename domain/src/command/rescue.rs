//! What root on a voter can request without a credential.

/// See [`super::Body::RecoverOwner`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecoverOwner {
    /// SHA-256 of the new token.
    #[prost(bytes = "vec", tag = "1")]
    pub secret_sha256: Vec<u8>,
}

/// See [`super::Body::RewindTime`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RewindTime {
    /// Cluster time on the proposer. It can be later than the entry's, which stands still while the clocks are behind.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// New cluster time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub to_ms: u64,
    /// Time of the last entry that the proposer had applied. If the state's is earlier, another rewind came first.
    #[prost(uint64, tag = "3")]
    pub seen_ms: u64,
}
