//! Reports what is down to Prometheus and to the audit log, with or without notification channels.

use std::sync::Arc;
use std::time::Duration;

use selvedge_api::health::Finding;
use selvedge_api::record::{AvailabilityChange, Record};
use selvedge_broker_core::background;
use selvedge_domain::rows::{EnrolKind, Segment};
use selvedge_domain::{Id, State};
use selvedge_proto::jobs;
use tokio::task::JoinError;

use super::ledger::Ledger;
use super::tracker::{Alert, Change, Observation, Thresholds, Tracker};
use crate::JobsContext;
use crate::health::{Outage, Outages};

const UNAVAILABLE: &str = "selvedge_unavailable";
const OBJECTS: [&str; 7] = ["connector", "connector_group", "gateway", "portal", "agent", "broker", "application"];

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Ignores restarts, but not flapping: a SIEM wants every outage.
const THRESHOLDS: Thresholds = Thresholds { raise_checks: 3, resolve_checks: 2, resolve_checks_max: 2 };

/// Updates this broker's gauge.
pub async fn measure_availability(context: Arc<JobsContext>) -> Result<(), JoinError> {
    metrics::describe_gauge!(UNAVAILABLE, "objects that are down, by kind; 0 on a broker without a lease");
    set_gauge(&Outages::default());
    loop {
        jobs::pause(CHECK_INTERVAL).await;
        set_gauge(&find(context.clone()).await?.unwrap_or_default());
    }
}

/// Writes the `availability.change` records. Only for the leader.
pub async fn record_availability(context: Arc<JobsContext>) -> Result<(), JoinError> {
    let mut tracker = Tracker::new(THRESHOLDS);
    let mut ledger = Ledger::replicated(None);
    loop {
        jobs::pause(CHECK_INTERVAL).await;
        let Some(outages) = find(context.clone()).await? else { continue };
        tracker.observe(observation(outages), context.cluster.now_ms());
        let changes = tracker.changes(ledger.reported(&context.cluster).await);
        let written = write(&context, changes).await;
        ledger.record(&context.cluster, written).await;
    }
}

/// None if this broker cannot tell.
async fn find(context: Arc<JobsContext>) -> Result<Option<Outages>, JoinError> {
    if !context.cluster.lease().open() {
        return Ok(None);
    }
    background::scan(move || Some(Outages::find(&context, &context.cluster.state()))).await
}

fn set_gauge(outages: &Outages) {
    for object in OBJECTS {
        let count = outages.down.iter().filter(|outage| outage.object == object).count();
        metrics::gauge!(UNAVAILABLE, "kind" => object).set(count as f64);
    }
}

fn observation(Outages { down, unchecked }: Outages) -> Observation {
    let alert = |Outage { object, id, name }| Alert::new(Finding::new(object, id, name, ""), None);
    Observation {
        found: down.into_iter().map(alert).collect(),
        masked: unchecked.into_iter().map(|outage| (outage.object.to_owned(), outage.id)).collect(),
    }
}

/// Returns the changes whose records are durable. The next check retries the others.
async fn write(context: &JobsContext, changes: Vec<Change>) -> Vec<Change> {
    let mut written = Vec::new();
    for change in changes {
        let record = record(&context.cluster.state(), &change);
        // The journal reports its own failures, and would count each attempt as a refused request.
        if context.audit.failure().is_some() || context.audit.append_durable(&record).await.is_err() {
            break;
        }
        written.push(change);
    }
    written
}

fn record(state: &State, change: &Change) -> Record {
    let Finding { kind: object, subject: object_id, message: object_name, since_ms, .. } = change.alert.finding.clone();
    let status = match change.is_resolved {
        false => "down",
        true if is_in_service(state, &object, &object_id) => "up",
        true => "removed",
    };
    Record::AvailabilityChange(AvailabilityChange { object, object_id, object_name, status: status.into(), since_ms })
}

fn is_in_service(state: &State, object: &str, id: &str) -> bool {
    if object == "broker" {
        return id.parse::<u64>().ok().and_then(|node| state.broker(node)).is_some_and(|row| !row.removed);
    }
    id.parse::<Id>().is_ok_and(|id| match object {
        "application" => state.by_id::<Segment>(id).is_some(),
        "connector_group" => state.rows::<Segment>().any(|segment| segment.connector_groups.contains(&id)),
        _ => {
            EnrolKind::named(object).and_then(|kind| state.enrolled(kind.subject(id)?)).is_some_and(|row| !row.revoked)
        }
    })
}
