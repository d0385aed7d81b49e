//! Tells the owners of Services what became of them, as Kubernetes events.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, EventSource, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client, Resource as _, ResourceExt as _};
use tokio::time::Instant;
use tracing::warn;

use crate::in_time;

/// Kubernetes deletes events after an hour, so a warning that still holds is repeated.
const REPEAT_WARNING: Duration = Duration::from_secs(30 * 60);
/// Time for the events of one round; the next round sends the rest, so that it does not delay a withdrawal for long.
const ROUND_MAX: Duration = Duration::from_secs(3);

/// Where a Service is published, or why it is not.
pub(crate) type Outcome = Result<String, String>;

/// Remembers the last event of each Service, by its UID.
pub(crate) struct Events {
    client: Client,
    told: HashMap<String, (Outcome, Instant)>,
}

impl Events {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, told: HashMap::new() }
    }

    /// Creates events for the outcomes that are news, and forgets Services that have none. Returns false if some are left.
    pub(crate) async fn tell(&mut self, outcomes: Vec<(&Service, Outcome)>) -> bool {
        let mut before = std::mem::take(&mut self.told);
        let (began, mut is_complete) = (Instant::now(), true);
        for (service, outcome) in outcomes {
            let uid = service.uid().unwrap_or_default();
            let is_current =
                |(told, at): &(Outcome, Instant)| *told == outcome && (told.is_ok() || at.elapsed() < REPEAT_WARNING);
            if let Some(known) = before.remove(&uid).filter(is_current) {
                self.told.insert(uid, known);
                continue;
            }
            if began.elapsed() > ROUND_MAX {
                is_complete = false;
                continue;
            }
            let api = Api::namespaced(self.client.clone(), &service.namespace().unwrap_or_default());
            match in_time(api.create(&PostParams::default(), &event(service, &outcome))).await {
                Ok(_) => drop(self.told.insert(uid, (outcome, Instant::now()))),
                Err(error) => warn!(%error, service = service.name_any(), "cannot create an event"),
            }
        }
        is_complete
    }
}

fn event(service: &Service, outcome: &Outcome) -> Event {
    let (kind, reason, message) = match outcome {
        Ok(message) => ("Normal", "Published", message),
        Err(message) => ("Warning", "NotPublished", message),
    };
    let now = Some(Time(Timestamp::now()));
    Event {
        metadata: ObjectMeta { generate_name: Some(format!("{}.", service.name_any())), ..ObjectMeta::default() },
        involved_object: service.object_ref(&()),
        type_: Some(kind.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message.clone()),
        source: Some(EventSource { component: Some("selvedge".to_owned()), host: None }),
        first_timestamp: now.clone(),
        last_timestamp: now,
        count: Some(1),
        ..Event::default()
    }
}
