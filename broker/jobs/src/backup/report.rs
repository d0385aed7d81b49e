//! What `health` and the console say about a broker's backups.

use std::path::PathBuf;
use std::time::Duration;

use selvedge_api::backups::BackupFile;
use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::words::span;

use super::Source;

/// Until a broker has run this long, a step that remains to be set up is a note, not a finding. Shorter than a
/// working day, because some servers are switched off every night.
const SETUP_GRACE: Duration = Duration::from_secs(4 * 3_600);
const MINUTE_MS: u64 = 60_000;
const LAST_BACKUP: &str = "selvedge_backup_last_timestamp_seconds";
const LAST_CHANGES: &str = "selvedge_backup_changes_timestamp_seconds";
const FAILING: &str = "selvedge_backup_failing";

pub(super) fn describe_metrics() {
    metrics::describe_gauge!(
        LAST_BACKUP,
        metrics::Unit::Seconds,
        "Unix time of this broker's newest backup; 0 for none"
    );
    metrics::describe_gauge!(
        LAST_CHANGES,
        metrics::Unit::Seconds,
        "Unix time up to which this broker has backed up all changes"
    );
    metrics::describe_gauge!(FAILING, "1 if this broker's latest attempt to write a backup failed");
}

/// What a broker knows about its backups without asking the storage.
#[derive(Clone, Default)]
pub(super) struct Known {
    pub files: Vec<BackupFile>,
    pub is_on_own_disk: bool,
    /// The recovery key, if it is still where `setup` wrote it.
    pub exposed_key: Option<PathBuf>,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// The time up to which all changes are stored; 0 if it is not known.
    pub changes_ms: u64,
    /// Why the latest pieces were not stored.
    pub changes_failure: Option<String>,
    /// Why the latest audit records were not stored.
    pub audit_failure: Option<String>,
    /// Older pieces have been deleted.
    pub pieces_since_ms: u64,
}

pub struct Report {
    pub summary: String,
    pub finding: Option<Finding>,
}

impl Report {
    pub(super) fn of_withdrawn_key(broker: &str) -> Self {
        let message =
            format!("broker `{broker}` writes no backups, because its recovery key predates an emergency rotation");
        let next = "run `selvedge backup init --rotate`";
        Self {
            summary: format!("{message}: {next}"),
            finding: Some(Finding::new(FindingKind::BackupNoKey, Subject::Broker(broker), message, next)),
        }
    }
}

impl Known {
    pub(super) fn publish_metrics(&self) {
        let last_ms = self.files.iter().map(|file| file.time_ms).max().unwrap_or(0);
        metrics::gauge!(LAST_BACKUP).set(Duration::from_millis(last_ms).as_secs_f64());
        metrics::gauge!(LAST_CHANGES).set(Duration::from_millis(self.changes_ms.max(last_ms)).as_secs_f64());
        let is_failing = self.failure.is_some() || self.changes_failure.is_some() || self.audit_failure.is_some();
        metrics::gauge!(FAILING).set(u8::from(is_failing));
    }

    pub(super) fn report(&self, source: &Source, has_key: bool, now_ms: u64, uptime: Duration) -> Report {
        let broker = source.broker.as_str();
        let problem = |kind: FindingKind, message: String, next: &str, is_finding: bool| Report {
            summary: format!("{message}: {next}"),
            finding: is_finding.then(|| Finding::new(kind, Subject::Broker(broker), message, next)),
        };
        let is_settled = uptime >= SETUP_GRACE;
        if !has_key {
            let message = format!("broker `{broker}` writes no backups, because it has no recovery key");
            return problem(FindingKind::BackupNoKey, message, "run `selvedge backup init`", is_settled);
        }
        let age_ms = self.files.iter().filter_map(|file| now_ms.checked_sub(file.time_ms)).min();
        let last = match age_ms {
            None => format!("broker `{broker}` has no known backup"),
            Some(0..MINUTE_MS) => format!("the last backup of broker `{broker}` is less than a minute old"),
            Some(ms) => format!("the last backup of broker `{broker}` is {} old", span(ms)),
        };
        if let Some(failure) = &self.failure {
            let next = "correct the cause (runbook SE0140), then run `selvedge backup create`";
            let message = format!("{last}, and the latest attempt failed ({failure})");
            return problem(FindingKind::BackupFailing, message, next, true);
        }
        if age_ms.map_or(uptime, Duration::from_millis) > source.settings.interval.saturating_mul(2) {
            return problem(FindingKind::BackupOverdue, last, "run `selvedge backup create`", true);
        }
        if self.is_on_own_disk {
            let next = "set `backup.to` in its configuration to S3 or a directory on another machine";
            // An operator who chose the directory may be copying it elsewhere.
            let is_finding = is_settled && source.settings.to.is_none();
            let message = format!("{last}, and backups never leave its disk");
            return problem(FindingKind::BackupLocal, message, next, is_finding);
        }
        if let Some(path) = &self.exposed_key {
            let message = format!("{last}, and its recovery key `{}` would be lost with the server", path.display());
            let next = "keep the key elsewhere, and delete it here: no backup can be restored without it";
            return problem(FindingKind::BackupLocal, message, next, is_settled);
        }
        Report { summary: format!("{last} ({})", source.storage()), finding: None }
    }
}
