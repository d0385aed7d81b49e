//! Alerts.

use crate::rows::OpenAlert;

/// See [`super::Body::RecordAlerts`](super::Body::RecordAlerts).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordAlerts {
    /// Problems that were reported.
    #[prost(message, repeated, tag = "1")]
    pub raised: Vec<OpenAlert>,
    /// Problems whose recovery was reported.
    #[prost(message, repeated, tag = "2")]
    pub resolved: Vec<OpenAlert>,
}
