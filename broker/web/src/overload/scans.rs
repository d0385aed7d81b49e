//! Limits on scans within requests that have been admitted: exports, and audit searches that a page can do without.

use std::time::Duration;

use axum::http::StatusCode;
use selvedge_api::audit::FoundList;
use selvedge_broker_context::{ANSWER_TIMEOUT, Problem, REQUESTS_REFUSED_TOTAL};
use selvedge_broker_core::overload::{Level, Work};
use tokio::sync::OwnedSemaphorePermit;

use crate::Context;
use crate::ask::{Answers, Ask, Refused};

/// Concurrent exports of users or audit records.
pub(crate) const EXPORTS_MAX: usize = 4;
/// How long an export waits between its pages while the broker is busy.
const EXPORT_PAUSE: Duration = Duration::from_secs(5);

impl Context {
    /// Like [`Self::admit_export`], but leaves half of the places to administrators.
    pub fn admit_lead_export(&self) -> Result<OwnedSemaphorePermit, Problem> {
        let place = self.admit_export()?;
        if self.exports.available_permits() < EXPORTS_MAX / 2 {
            return Err(Problem::unavailable("busy", "other exports are running: try again when they have finished"));
        }
        Ok(place)
    }

    /// Reserves a place for an export, until the permit is dropped.
    pub fn admit_export(&self) -> Result<OwnedSemaphorePermit, Problem> {
        self.exports.clone().try_acquire_owned().map_err(|_| {
            ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "busy").increment(1);
            Problem::unavailable("busy", format!("{EXPORTS_MAX} exports are running: try again when one has finished"))
        })
    }

    /// Slows down a running export while new ones would be shed.
    pub async fn pace_export(&self) {
        self.limits.overload.pause_at(Level::Busy, EXPORT_PAUSE).await;
    }
}

impl Ask {
    /// Searches every broker's audit log, with a path that depends on the broker's name.
    ///
    /// **Errors** if this broker sheds scans, takes too long or refuses.
    pub async fn search(&self, path: &(dyn Fn(&str) -> String + Sync)) -> Result<Answers<FoundList>, Refused> {
        selvedge_broker_context::limit::admit(&self.context, Work::Scan, self.source.ip().to_canonical())?;
        // Longer than other brokers may take, so that a dead one does not fail the search.
        let found = tokio::time::timeout(ANSWER_TIMEOUT * 2, self.all_by_name(path)).await;
        found.map_err(|_| Refused { status: StatusCode::GATEWAY_TIMEOUT, why: "the search timed out".to_owned() })?
    }
}
