//! Sessions.

/// See [`super::Body::CutSessions`](super::Body::CutSessions).
#[derive(Clone, PartialEq, prost::Message)]
pub struct CutSessions {
    /// Their IDs, 16 bytes each.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub sessions: Vec<Vec<u8>>,
}
