//! What is wrong in the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::list;

/// A health finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// Machine-readable kind, such as `connector_offline`.
    pub kind: String,
    /// The affected object; unique within its kind.
    pub subject: String,
    /// Description of the problem.
    pub message: String,
    /// Since when: cluster time in milliseconds; null if unknown.
    pub since_ms: Option<u64>,
    /// Recommended action.
    pub next: String,
}

impl Finding {
    /// Creates a finding whose start is unknown.
    pub fn new(
        kind: &'static str,
        subject: impl Into<String>,
        message: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self {
            kind: kind.to_owned(),
            subject: subject.into(),
            message: message.into(),
            since_ms: None,
            next: next.into(),
        }
    }

    /// Says when it started.
    pub fn since(self, since_ms: Option<u64>) -> Self {
        Self { since_ms, ..self }
    }
}

/// The health of the cluster, as far as the responding broker knows.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// True if there are no findings.
    pub healthy: bool,
    /// Name of the responding broker.
    pub broker: String,
    /// Problems found.
    pub findings: Vec<Finding>,
    /// Informational notes: the last backup, and machines that connect through a proxy or over a WebSocket.
    #[serde(default)]
    #[schema(required = true)]
    pub notes: Vec<String>,
}

list!(Health, findings, Finding);
