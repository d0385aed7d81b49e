//! Checkpoints, by which brokers detect that the cluster was rolled back.

/// See [`super::Body::PutCheckpointKey`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutCheckpointKey {
    /// Ed25519 public key, 32 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
}

/// See [`super::Body::ReportRollback`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReportRollback {
    /// Node ID of the broker that signed a checkpoint of the lost history.
    #[prost(uint64, tag = "1")]
    pub signer: u64,
}
