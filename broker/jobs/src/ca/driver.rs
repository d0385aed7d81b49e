//! Moves a rotation through its reversible phases. Every issuer does this, so a change of leader needs no handover.
//!
//! **Invariant:** only an operator drops the old CA.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_context::Problem;
use selvedge_broker_core::{background, issuer};
use selvedge_domain::rows::CaPhase;
use selvedge_proto::jobs;

use super::rotation::Step;
use super::{Operator, refused, report};
use crate::JobsContext;

/// Time until the signing CA expires; negative once it has.
const CA_LEFT_SECONDS: &str = "selvedge_ca_left_seconds";

const INTERVAL: Duration = Duration::from_secs(1);
/// Each check scans all certificates.
const CROWDED_INTERVAL: Duration = Duration::from_secs(10);
/// A machine that is changing brokers looks offline for a moment, and must not be left behind for that.
const READY_CHECKS_MIN: u32 = 3;

/// Reports the CA's expiry as a metric. Never returns.
pub async fn measure_expiry(context: Arc<JobsContext>) {
    metrics::describe_gauge!(CA_LEFT_SECONDS, metrics::Unit::Seconds, "time until the signing CA expires");
    loop {
        if let Some(expires_ms) = report::signing_expiry_ms(&context, &context.cluster.state()) {
            metrics::gauge!(CA_LEFT_SECONDS).set((expires_ms as f64 - context.cluster.now_ms() as f64) / 1_000.0);
        }
        jobs::pause(INTERVAL).await;
    }
}

/// Continues rotations. Only for an issuer with a lease. Never returns.
pub async fn drive(context: Arc<JobsContext>) {
    let mut ready_checks = 0;
    let mut last_failure = None;
    loop {
        let failure = check(&context, &mut ready_checks).await.err().map(|problem| problem.detail);
        if let Some(error) = failure.as_deref().filter(|_| failure != last_failure) {
            tracing::info!(error, "this broker did not start the next phase of the CA rotation");
        }
        last_failure = failure;
        jobs::pause(if background::is_crowded() { CROWDED_INTERVAL } else { INTERVAL }).await;
    }
}

/// Starts the next phase, if nothing has blocked it for some consecutive checks.
async fn check(context: &Arc<JobsContext>, ready_checks: &mut u32) -> Result<(), Problem> {
    let earlier_checks = std::mem::take(ready_checks);
    let state = context.cluster.state();
    let Some(ca) = state.ca() else {
        return Ok(());
    };
    let step = match ca.phase() {
        CaPhase::TrustBoth if !ca.awaits_import() => Step::SignNew,
        CaPhase::RollingBack => Step::Abandon,
        _ => return Ok(()),
    };
    if report::status_at(context, state.clone()).await?.blocking_total > 0 {
        return Ok(());
    }
    *ready_checks = earlier_checks.saturating_add(1);
    if *ready_checks < READY_CHECKS_MIN {
        return Ok(());
    }
    step.take(context, &Operator::Driver, &state, &issuer::history(&ca).map_err(refused)?, false).await?;
    *ready_checks = 0;
    Ok(())
}
