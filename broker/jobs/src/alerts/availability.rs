//! Reports what is down to Prometheus and to the audit log, with or without notification channels.

use std::sync::Arc;
use std::time::Duration;

use selvedge_api::record::{AvailabilityChange, Record};
use selvedge_broker_core::background;
use selvedge_domain::State;
use selvedge_domain::rows::Segment;
use selvedge_proto::jobs;
use tokio::task::JoinError;

use super::ledger::Ledger;
use super::tracker::{Alert, Change, Observation, Problem, Thresholds, Tracker};
use crate::JobsContext;
use crate::health::{Object, Outages};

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
        let count = outages.down.iter().filter(|outage| outage.object.kind() == object).count();
        metrics::gauge!(UNAVAILABLE, "kind" => object).set(count as f64);
    }
}

fn observation(Outages { down, unchecked }: Outages) -> Observation {
    Observation {
        found: down.iter().map(Alert::of_outage).collect(),
        masked: unchecked.iter().map(|outage| Alert::of_outage(outage).key()).collect(),
        is_confirmed: false,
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
    let Problem { kind: object, subject: object_id, message: object_name, since_ms, .. } = change.alert.problem.clone();
    let status = match change.is_resolved {
        false => "down",
        true if Object::parse(&object, &object_id).is_some_and(|object| is_in_service(state, object)) => "up",
        true => "removed",
    };
    Record::AvailabilityChange(AvailabilityChange {
        object,
        object_id,
        object_name,
        status: status.into(),
        since_ms,
        ..Default::default()
    })
}

fn is_in_service(state: &State, object: Object) -> bool {
    match object {
        Object::Broker(node) => state.broker(node).is_some_and(|row| !row.removed),
        Object::Machine(kind, id) => kind.subject(id).and_then(|it| state.enrolled(it)).is_some_and(|row| !row.revoked),
        Object::ConnectorGroup(id) => state.rows::<Segment>().any(|segment| segment.connector_groups.contains(&id)),
        Object::Application(id) => state.by_id::<Segment>(id).is_some(),
    }
}
