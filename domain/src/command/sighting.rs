//! When devices were last connected.

use crate::rows::Sighting;

/// See [`super::Body::RecordSightings`](super::Body::RecordSightings).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordSightings {
    /// Those of deleted devices, and those that add nothing, are skipped.
    #[prost(message, repeated, tag = "1")]
    pub sightings: Vec<Sighting>,
}
