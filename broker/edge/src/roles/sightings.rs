//! Records when devices were last connected.
//!
//! **Invariant:** a broker proposes at most one command in [`BATCH_INTERVAL`], and none unless a row would change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_domain::command::RecordSightings;
use selvedge_domain::rows::Sighting;
use selvedge_domain::{Body, Id, State};
use selvedge_proto::jobs;

use crate::Edge;

const BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Devices in one command; the others wait for the next.
const BATCH_MAX: usize = 1_000;
/// How often a connected device is compared with its row.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

/// Sightings that wait for the next batch: at most one for each enrolled device.
#[derive(Default)]
pub(crate) struct Pending(Mutex<BTreeMap<Id, Sighting>>);

impl Pending {
    pub(crate) fn note(&self, sighting: Sighting) {
        self.0.lock().insert(sighting.device, sighting);
    }

    fn next_batch(&self, state: &State) -> Vec<Sighting> {
        let is_due = |sighting: &Sighting| {
            state.by_id::<Sighting>(sighting.device).is_none_or(|stored| sighting.supersedes(&stored))
        };
        let waiting = std::iter::from_fn(|| self.0.lock().pop_first());
        waiting.map(|(_, sighting)| sighting).filter(is_due).take(BATCH_MAX).collect()
    }
}

/// Notes the activity of one client's control stream.
pub(crate) struct Presence {
    sighting: Sighting,
    due: Instant,
}

impl Presence {
    /// Notes that a client has attached.
    pub(crate) fn new(edge: &Edge, device: Id, platform: String, client_version: String) -> Self {
        let now = Instant::now();
        let mut presence = Self { sighting: Sighting { device, at_ms: 0, platform, client_version }, due: now };
        presence.heard(edge, now);
        presence
    }

    pub(crate) fn heard(&mut self, edge: &Edge, now: Instant) {
        if now >= self.due {
            self.due = now + NOTE_INTERVAL;
            self.sighting.at_ms = edge.ground.now_ms();
            edge.sightings.note(self.sighting.clone());
        }
    }
}

/// Proposes the batches. A failed one is dropped: devices that stay connected are noted again.
pub(crate) async fn record(edge: Arc<Edge>) {
    loop {
        jobs::pause(BATCH_INTERVAL).await;
        let sightings = edge.sightings.next_batch(&edge.ground.state());
        if !sightings.is_empty()
            && let Err(error) = edge.ground.propose(Body::RecordSightings(RecordSightings { sightings })).await
        {
            tracing::debug!(error, "cannot record when devices were last seen");
        }
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Actor;
    use selvedge_domain::rows::EnrolKind;
    use selvedge_domain::testing::{Replica, enrol, key, user};

    use super::*;

    fn pending(devices: impl IntoIterator<Item = Id>, at_ms: u64) -> Pending {
        let entry = |device| (device, Sighting { device, at_ms, ..Sighting::default() });
        Pending(Mutex::new(devices.into_iter().map(entry).collect()))
    }

    #[test]
    fn ten_thousand_devices_take_ten_commands() {
        let state = Replica::new().state;
        let all = pending((0..10_000).map(|seq| Id::new(1, seq)), 1);
        for _ in 0..10 {
            assert_eq!(all.next_batch(&state).len(), 1_000);
        }
        assert!(all.next_batch(&state).is_empty());
    }

    #[test]
    fn a_device_that_reconnects_within_the_hour_takes_no_command() {
        let mut replica = Replica::new();
        replica.done(replica.directory(), Body::CreateUser(user("ann")));
        replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
        let device = *replica.done(replica.enrolment(), enrol(EnrolKind::Device, 9)).last().unwrap();
        let sightings = pending([device], replica.now_ms).next_batch(&replica.state);
        replica.done(Actor::BROKER, Body::RecordSightings(RecordSightings { sightings }));
        for (minutes, count) in [(59, 0), (61, 1)] {
            assert_eq!(pending([device], replica.now_ms + minutes * 60_000).next_batch(&replica.state).len(), count);
        }
    }
}
