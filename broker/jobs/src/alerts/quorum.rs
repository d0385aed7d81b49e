//! Records when this broker loses its quorum and gets it back, and what the autopilot does to keep it.

use std::sync::Arc;
use std::time::Duration;

use selvedge_api::record::{AdminChange, AvailabilityChange, Record};
use selvedge_broker_audit::Exporter;
use selvedge_cluster::AutopilotChange;
use selvedge_proto::jobs;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::JobsContext;
use crate::health::placement::why_no_lease;

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// A shorter lapse of the lease is no outage.
const LAPSE_MIN: Duration = Duration::from_secs(2);
/// A broker that has just started may have to wait for an election, or for the leases of an earlier epoch.
const START_LAPSE_MIN: Duration = Duration::from_secs(20);

/// Writes a record when an outage begins, which receivers get at once, and one when it ends.
pub async fn record_outages(context: Arc<JobsContext>, exporter: Arc<Exporter>) {
    let lease = context.cluster.lease();
    loop {
        // A broker that has not joined yet has no quorum to lose.
        while lease.open() || context.cluster.state().broker(context.cluster.node()).is_none() {
            jobs::pause(LOOK_INTERVAL).await;
        }
        let since_ms = context.cluster.now_ms();
        let due = Instant::now() + if lease.end_ms() == 0 { START_LAPSE_MIN } else { LAPSE_MIN };
        while !lease.open() && Instant::now() < due {
            jobs::pause(LOOK_INTERVAL).await;
        }
        if lease.open() {
            continue;
        }
        let reason = why_no_lease(&context.cluster.state(), &context.cluster.status());
        tracing::warn!(code = "SE0414", reason, "this broker admits no sessions, except by `offline_for`");
        context.outage.send_replace(true);
        exporter.announce_outage(&record(&context, "down", since_ms, Some(reason))).await;
        while !lease.open() {
            jobs::pause(LOOK_INTERVAL).await;
        }
        exporter.end_outage();
        context.outage.send_replace(false);
        context.audit.note(&record(&context, "up", since_ms, None));
    }
}

/// Records each change of the autopilot like an owner's.
pub async fn record_autopilot(context: Arc<JobsContext>) {
    let mut changes = context.cluster.autopilot_changes();
    loop {
        let (action, node) = match changes.recv().await {
            Ok(AutopilotChange::Promoted(node)) => ("broker.promote", node),
            Ok(AutopilotChange::Demoted(node)) => ("broker.demote", node),
            Ok(AutopilotChange::Transferred(node)) => ("cluster.transfer", node),
            // The journal has stalled for several changes, which the broker's log still has.
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };
        let change = AdminChange {
            actor: format!("broker/{}", context.cluster.node()),
            actor_name: "autopilot".to_owned(),
            action: action.to_owned(),
            target: format!("broker/{node}"),
            outcome: "done".to_owned(),
            ..AdminChange::default()
        };
        context.audit.note_change(change).await;
    }
}

fn record(context: &JobsContext, status: &str, since_ms: u64, reason: Option<String>) -> Record {
    let node = context.cluster.node();
    Record::AvailabilityChange(AvailabilityChange {
        object: AvailabilityChange::QUORUM.to_owned(),
        object_id: node.to_string(),
        object_name: context.cluster.state().broker(node).map_or_else(|| node.to_string(), |row| row.name),
        status: status.to_owned(),
        since_ms: Some(since_ms),
        reason,
        ..AvailabilityChange::default()
    })
}
