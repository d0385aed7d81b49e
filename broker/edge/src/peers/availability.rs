//! Proposes to the log the availability of the connectors that are attached here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_broker_core::routing::{Routing, availability};
use selvedge_domain::command::{AvailabilityChanges, Body};
use selvedge_proto::jobs;

use crate::Ground;

/// Check interval when nothing triggers a check.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Proposes availability changes.
pub(crate) async fn run(routing: Arc<Routing>, ground: Arc<dyn Ground>) {
    let begun = Instant::now();
    loop {
        tokio::select! {
            () = routing.changed() => {}
            () = jobs::pause(LOOK_INTERVAL) => {}
        }
        let changes = routing.transitions(&ground.state(), begun.elapsed() >= availability::SETTLE, Instant::now());
        if changes.is_empty() {
            continue;
        }
        let count = changes.len();
        if let Err(error) = ground.propose(Body::Availability(AvailabilityChanges { changes })).await {
            tracing::debug!(%error, count, "availability changes not yet committed; retrying");
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}
