//! What is wrong in the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::finding::{About, DuringOutage, FindingKind, Subject};
use crate::{Open, list};

/// A health finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// Machine-readable kind, such as `connector_offline`.
    #[schema(value_type = String)]
    pub kind: Open<FindingKind>,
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
    pub fn new(kind: FindingKind, subject: Subject<'_>, message: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            subject: subject.text(kind),
            message: message.into(),
            since_ms: None,
            next: next.into(),
        }
    }

    /// Says when it started.
    pub fn since(self, since_ms: Option<u64>) -> Self {
        Self { since_ms, ..self }
    }

    /// Returns true if it is of this kind.
    pub fn is(&self, kind: FindingKind) -> bool {
        self.kind.known() == Some(&kind)
    }

    /// Kind and subject as text. Every broker reports the same problem under the same key.
    pub fn key(&self) -> (String, String) {
        (self.kind.to_string(), self.subject.clone())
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
    pub notes: Vec<String>,
}

list!(Health, findings, Finding);
