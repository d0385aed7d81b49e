//! What the log keeps about a directory's synchronisation. Runs and the lease are soft state of the brokers.

use crate::command::ReportSync;
use crate::id::Id;

/// The cluster expects `selvedge directory sync` to run for a directory.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize, utoipa::ToSchema)]
#[schema(as = EventDirectorySync)]
pub struct DirectorySync {
    /// Tells this synchronisation from one that an administrator stopped earlier.
    #[prost(message, required, tag = "1")]
    #[serde(skip)]
    pub id: Id,
    /// Description of the source.
    #[prost(string, tag = "2")]
    pub source: String,
    /// Seconds between runs.
    #[prost(uint32, tag = "3")]
    pub interval_s: u32,
    /// Digest of the accepted filters and mappings; empty until a run has been applied.
    #[prost(string, tag = "4")]
    pub scope: String,
    /// Digest of the plan that an administrator has confirmed; empty if there is none.
    #[prost(string, tag = "5")]
    pub confirmed: String,
}

impl DirectorySync {
    /// The row after a report. Brokers propose a report only if this differs.
    pub fn after(&self, report: &ReportSync) -> Self {
        let mut after = Self { source: report.source.clone(), interval_s: report.interval_s, ..self.clone() };
        let is_confirmed = !self.confirmed.is_empty() && self.confirmed == report.plan;
        if let Some(scope) = &report.applied_scope {
            if self.scope.is_empty() || is_confirmed {
                after.scope.clone_from(scope);
            }
            after.confirmed.clear();
        } else if !report.plan.is_empty() && !is_confirmed {
            after.confirmed.clear();
        }
        after
    }
}
