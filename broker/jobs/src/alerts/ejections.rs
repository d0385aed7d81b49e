//! Reports ejected connectors and instances to Prometheus and to the audit log.

use std::sync::Arc;
use std::time::Duration;

use selvedge_api::record::{AvailabilityChange, Record};
use selvedge_broker_core::background;
use selvedge_broker_core::routing::Failing;
use selvedge_proto::jobs;
use tokio::task::JoinError;

use crate::JobsContext;

const EJECTED: &str = "selvedge_ejected";
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// Each broker records what it knows first hand.
pub async fn record_ejections(context: Arc<JobsContext>) -> Result<(), JoinError> {
    metrics::describe_gauge!(EJECTED, "ejections of connectors and instances that this broker knows of, by kind");
    set_gauge(&[]);
    loop {
        jobs::pause(REVIEW_INTERVAL).await;
        let context = context.clone();
        background::scan(move || review(&context)).await?;
    }
}

fn review(context: &JobsContext) {
    let Some(routing) = &context.routing else { return };
    let state = context.cluster.state();
    let changes = routing.review_failures(&state, &context.decider.indexes(&state).segments);
    for (has_begun, failures) in [true, false].into_iter().zip(changes) {
        for failing in failures.into_iter().filter(|it| it.is_own && it.is_ejected) {
            let status = match has_begun {
                true => "ejected",
                false if routing.has_recovered(&state, &failing) => "restored",
                false => "superseded",
            };
            context.audit.note(&Record::AvailabilityChange(AvailabilityChange {
                object: "connector".to_owned(),
                object_id: failing.connector.to_string(),
                object_name: failing.name,
                status: status.to_owned(),
                since_ms: Some(failing.since_ms),
                reason: Some(failing.reason),
                host: failing.endpoint.as_ref().map(|it| it.host.to_string()),
                port: failing.endpoint.map(|it| it.port),
                destination: failing.instance.map(|it| it.to_string()),
            }));
        }
    }
    set_gauge(&routing.lasting_failures());
}

fn set_gauge(failures: &[Failing]) {
    for (kind, is_instance) in [("connector", false), ("instance", true)] {
        let count = failures.iter().filter(|it| it.is_ejected && it.instance.is_some() == is_instance).count();
        metrics::gauge!(EJECTED, "kind" => kind).set(count as f64);
    }
}
