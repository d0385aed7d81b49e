//! Delivers the journals of brokers that are gone, from the copies that this broker holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_core::routing::Routing;
use selvedge_domain::State;
use selvedge_domain::rows::{Broker, Receiver};
use selvedge_proto::jobs::{self, Job};
use selvedge_storage::audit::StreamId;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{Delivery, Error, Exporter, Gap, cursor};
use crate::copies::{Copies, held};
use crate::retention;

/// A broker that has been silent for this long may never come back.
pub const LOST_AFTER: Duration = Duration::from_secs(600);
/// How often to look for such brokers, and to delete copies that nobody needs.
const INTERVAL: Duration = Duration::from_secs(10);
/// Pause after a delivery failed.
const RETRY: Duration = Duration::from_secs(10);

/// What an exporter needs to deliver for others.
pub struct Orphans {
    /// The copies.
    pub copies: Arc<Copies>,
    /// Who is alive.
    pub routing: Arc<Routing>,
    /// How long a broker must be silent; [`LOST_AFTER`] except in tests.
    pub lost_after: Duration,
}

impl Exporter {
    /// Delivers for lost brokers.
    pub async fn run_for_others(self: Arc<Self>) {
        let Some(orphans) = &self.orphans else { return };
        let mut heard: BTreeMap<u64, Instant> = BTreeMap::new();
        let mut busy: BTreeMap<u64, AbortOnDropHandle<()>> = BTreeMap::new();
        let mut tick = tokio::time::interval(INTERVAL.min(orphans.lost_after));
        loop {
            tick.tick().await;
            jobs::next_round_in(INTERVAL);
            let state = self.cluster.state();
            let receivers: Vec<Receiver> = state.rows().collect();
            let mut lost = BTreeSet::new();
            for broker in orphans.copies.brokers() {
                let is_removed = state.row::<Broker>(&broker.to_be_bytes()).is_none_or(|row| row.removed);
                if orphans.routing.alive(broker) {
                    self.remember(&state, &receivers, broker);
                    heard.insert(broker, Instant::now());
                }
                let heard = *heard.entry(broker).or_insert_with(Instant::now);
                if is_removed || heard.elapsed() >= orphans.lost_after {
                    lost.insert(broker);
                }
            }
            let ids: Vec<_> = retention::receivers(&state).iter().map(Receiver::id).collect();
            orphans.copies.sweep(&ids, self.log.journal().quota_bytes(), |broker| lost.contains(&broker));
            if !self.cluster.lease().open() {
                continue;
            }
            busy.retain(|_, delivery| !delivery.is_finished());
            for broker in lost {
                busy.entry(broker).or_insert_with(|| {
                    let deliver = move |exporter: Arc<Self>| async move { exporter.deliver_for(broker).await };
                    AbortOnDropHandle::new(jobs::start(Job::restarting("audit-takeover", self.clone(), deliver)))
                });
            }
        }
    }

    /// Notes how far a broker has delivered, for the time when it cannot and its cursors may be deleted.
    fn remember(&self, state: &State, receivers: &[Receiver], broker: u64) {
        let Some(orphans) = &self.orphans else { return };
        let streams = orphans.copies.of(broker);
        for receiver in receivers.iter().map(Receiver::id) {
            let next = streams.keys().map(|stream| (*stream, cursor(state, receiver, *stream))).collect();
            orphans.copies.delivered(receiver, &next);
        }
    }

    /// Delivers what receivers lack of a lost broker's journal, if no other broker has a longer copy.
    async fn deliver_for(&self, broker: u64) {
        let Some(orphans) = &self.orphans else { return };
        let streams = orphans.copies.of(broker);
        let open: Vec<StreamId> = streams.keys().copied().filter(|one| !orphans.copies.is_complete(*one)).collect();
        let state = self.cluster.state();
        let receivers: Vec<Receiver> = state.rows().collect();
        let lacks = |receiver: &Receiver| {
            streams.iter().any(|(stream, end)| orphans.copies.next(receiver.id(), *stream) < *end)
        };
        if open.is_empty() && !receivers.iter().any(lacks) {
            return;
        }
        if !self.has_best_copy(broker, &streams).await {
            return;
        }
        tracing::warn!(broker, "delivering the audit records of a lost broker from a copy");
        futures::future::join_all(receivers.iter().map(|receiver| async {
            while let Some(receiver) = self.cluster.state().by_id::<Receiver>(receiver.id())
                && let Err(error) = self.deliver_copies(&receiver, broker).await
            {
                let error = error.text();
                tracing::info!(
                    receiver = receiver.name,
                    broker,
                    error,
                    "cannot deliver copied audit records; retrying"
                );
                tokio::time::sleep(RETRY).await;
            }
        }))
        .await;
        for stream in open {
            let from = streams.get(&stream).copied().unwrap_or(1);
            for receiver in &receivers {
                self.tell(receiver, &Gap { stream, from, upto: None, why: "lost" });
            }
            orphans.copies.complete(stream);
        }
    }

    async fn deliver_copies(&self, receiver: &Receiver, broker: u64) -> Result<(), Error> {
        let Some(orphans) = &self.orphans else { return Ok(()) };
        let encoder = self.encoder(&receiver.spec())?;
        let connected = self.connect(receiver).await?;
        Delivery::new(self, receiver, &encoder, connected).run_copies(&orphans.copies, broker).await
    }

    /// Returns true if no live broker has more of a lost broker's journal, or as much and a lower node ID.
    async fn has_best_copy(&self, broker: u64, own: &BTreeMap<StreamId, u64>) -> bool {
        let Some(orphans) = &self.orphans else { return false };
        let (state, node) = (self.cluster.state(), self.cluster.node());
        let Some((newest, end)) = own.last_key_value() else { return false };
        let others =
            state.rows::<Broker>().filter(|other| other.node != node && other.node != broker && !other.removed);
        for other in others.filter(|other| orphans.routing.alive(other.node)) {
            // One that does not answer delivers nothing either.
            let Ok(held) = held(&self.cluster, other.node, broker).await else { continue };
            let theirs = held.last_key_value().map(|(boot, end)| (*boot, *end));
            if theirs.is_some_and(|theirs| (theirs, node) > ((newest.boot, *end), other.node)) {
                return false;
            }
        }
        true
    }
}
