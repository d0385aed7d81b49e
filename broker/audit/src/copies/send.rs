//! Sends this broker's journal to another broker as it grows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_core::routing::Routing;
use selvedge_cluster::{Cluster, transfer_time};
use selvedge_domain::residency::CopyRules;
use selvedge_domain::rows::Broker;
use selvedge_domain::{State, policy};
use selvedge_proto::relay::copies_client::CopiesClient;
use selvedge_proto::relay::{HeldRequest, StoreRequest};
use selvedge_storage::audit::{Reader, StreamId};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::export::cursor;
use crate::{Log, metrics, retention};

/// Most records and bytes in one request.
const BATCH_RECORDS: usize = 4_096;
pub(super) const BATCH_BYTES: usize = 1 << 21;
/// Time between the first record after a pause and its copy: several then share a request.
const GATHER: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(2);
/// How long a broker that could not store a copy is the last choice.
const FULL_PAUSE: Duration = Duration::from_secs(600);
/// How long the last records may take to be copied when this broker stops.
const LAST_TIMEOUT: Duration = Duration::from_secs(2);

/// Copies the journal to another broker until `stop`, and then its end.
pub async fn run(cluster: Cluster, log: Log, routing: Arc<Routing>, stop: CancellationToken) {
    let mut sender = Sender { cluster, log, routing, full: BTreeMap::new(), rules: Mutex::new(None) };
    loop {
        if let Some(holder) = sender.holder() {
            tokio::select! {
                () = stop.cancelled() => break,
                // The holder may have stopped, or be overloaded: perhaps another one is better now.
                Err(error) = sender.copy_to(holder) => {
                    ::metrics::counter!(metrics::COPY_FAILURES).increment(1);
                    if error.code() == Code::FailedPrecondition {
                        sender.full.insert(holder, Instant::now() + FULL_PAUSE);
                    }
                    tracing::debug!(holder, %error, "cannot copy the audit journal; retrying");
                }
            }
        }
        if sender.is_alone() {
            sender.log.shared.changes.lock().copied(tokio::time::Instant::now());
        }
        tokio::select! {
            () = stop.cancelled() => break,
            () = tokio::time::sleep(RETRY) => {}
        }
    }
    if let Some(holder) = sender.holder() {
        // Ignored: without it, the holder reports that records may be missing.
        let _ = tokio::time::timeout(LAST_TIMEOUT, sender.end(holder)).await;
    }
}

struct Sender {
    cluster: Cluster,
    log: Log,
    routing: Arc<Routing>,
    /// Brokers that could not store a copy, and until when that counts.
    full: BTreeMap<u64, Instant>,
    /// With their policy revision. Reading them for every batch would scan all applications.
    rules: Mutex<Option<(u64, CopyRules)>>,
}

impl Sender {
    /// The broker that keeps the copy: a live one, in another region if possible, and a different one for each broker.
    fn holder(&self) -> Option<u64> {
        let (state, own) = (self.cluster.state(), self.cluster.node());
        let region = state.broker(own).map(|broker| broker.region);
        let live = self.possible_holders(&state).into_iter().filter(|broker| self.routing.alive(broker.node));
        let full = |broker: &Broker| self.full.get(&broker.node).filter(|until| Instant::now() < **until);
        let order =
            |broker: &Broker| (full(broker), Some(&broker.region) == region.as_ref(), broker.node.wrapping_sub(own));
        live.min_by_key(order).map(|broker| broker.node)
    }

    /// Returns true if the cluster has no other broker that could ever keep a copy.
    fn is_alone(&self) -> bool {
        self.possible_holders(&self.cluster.state()).is_empty()
    }

    /// The other brokers in the regions to which this one may copy its records.
    fn possible_holders(&self, state: &State) -> Vec<Broker> {
        let Some(own) = state.broker(self.cluster.node()) else { return Vec::new() };
        let revision = policy::revision(state);
        let mut cached = self.rules.lock();
        cached.take_if(|(read_at, _)| *read_at != revision);
        let (_, rules) = cached.get_or_insert_with(|| (revision, CopyRules::of(state)));
        let may_hold =
            |other: &Broker| other.node != own.node && !other.removed && rules.allow(&own.region, &other.region);
        state.rows::<Broker>().filter(may_hold).collect()
    }

    async fn copy_to(&self, holder: u64) -> Result<std::convert::Infallible, Status> {
        let journal = self.log.journal();
        let held = self.held(holder).await?;
        let state = self.cluster.state();
        for (stream, end) in journal.ends().into_iter().filter(|(stream, _)| *stream != journal.stream()) {
            let from = held.get(&stream.boot).copied().unwrap_or(1).max(undelivered(&state, stream, end));
            if from <= end {
                self.copy_stream(holder, stream, from).await?;
            }
        }
        let own = journal.stream();
        let next = held.get(&own.boot).copied().unwrap_or(1).max(undelivered(&state, own, journal.durable_seq()));
        // One for all rounds: a new one would read its segment from the start.
        let mut reader = journal.reader_of_kept(own, next).map_err(failed)?;
        loop {
            let began = tokio::time::Instant::now();
            reader = self.copy_from(holder, own, reader).await?;
            self.log.shared.changes.lock().copied(began);
            ::metrics::gauge!(metrics::COPY_LAG)
                .set((journal.durable_seq() + 1).saturating_sub(reader.position()) as f64);
            // Also without new records: the witness may have come to wait for those that are already copied.
            if tokio::time::timeout(RETRY, reader.wait()).await == Ok(false) {
                return Err(Status::cancelled("the journal is closed"));
            }
            tokio::time::sleep(GATHER).await;
            if self.holder() != Some(holder) {
                return Err(Status::unavailable("another broker keeps the copy now"));
            }
        }
    }

    /// Sends the records that are durable now.
    async fn copy_stream(&self, holder: u64, stream: StreamId, from: u64) -> Result<(), Status> {
        let reader = self.log.journal().reader_of_kept(stream, from).map_err(failed)?;
        self.copy_from(holder, stream, reader).await.map(drop)
    }

    /// The same with a reader, which it gives back.
    async fn copy_from(&self, holder: u64, stream: StreamId, mut reader: Reader) -> Result<Reader, Status> {
        loop {
            let read = move || {
                let batch = reader.next_batch(BATCH_RECORDS, BATCH_BYTES);
                (reader, batch)
            };
            let (back, batch) =
                tokio::task::spawn_blocking(read).await.map_err(|error| Status::internal(error.to_string()))?;
            reader = back;
            let records: Vec<Vec<u8>> = batch.map_err(failed)?.iter().map(|record| record.bytes().to_vec()).collect();
            if records.is_empty() {
                return Ok(reader);
            }
            self.store(holder, StoreRequest { boot: stream.boot, records, complete: false }).await?;
        }
    }

    /// Sends what is left, and tells the holder that nothing follows.
    async fn end(&self, holder: u64) -> Result<(), Status> {
        let own: StreamId = self.log.stream();
        let next = self.held(holder).await?.get(&own.boot).copied().unwrap_or(1);
        self.copy_stream(holder, own, next).await?;
        self.store(holder, StoreRequest { boot: own.boot, records: Vec::new(), complete: true }).await
    }

    async fn held(&self, holder: u64) -> Result<BTreeMap<u64, u64>, Status> {
        held(&self.cluster, holder, self.cluster.node()).await
    }

    async fn store(&self, holder: u64, request: StoreRequest) -> Result<(), Status> {
        // A boundary or `regions` may be set while a backlog is being sent.
        if !self.possible_holders(&self.cluster.state()).iter().any(|row| row.node == holder) {
            return Err(Status::unavailable("the holder was removed, or its region may not have copies"));
        }
        let mut client = CopiesClient::new(self.cluster.bulk_channel(holder));
        let timeout = REQUEST_TIMEOUT + transfer_time(request.records.iter().map(Vec::len).sum());
        let stored = tokio::time::timeout(timeout, client.store(request)).await;
        stored.map_err(|_| Status::deadline_exceeded("no answer"))?.map(drop)
    }
}

/// Asks a broker how far its copies of another one's streams reach: the number of the next record, by boot.
pub async fn held(cluster: &Cluster, holder: u64, of: u64) -> Result<BTreeMap<u64, u64>, Status> {
    let mut client = CopiesClient::new(cluster.channel(holder));
    let reply = tokio::time::timeout(REQUEST_TIMEOUT, client.held(HeldRequest { broker: of })).await;
    let reply = reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner();
    Ok(reply.streams.into_iter().map(|stream| (stream.boot, stream.next_seq)).collect())
}

/// The first record of a stream that some receiver lacks; after its end if there is none.
fn undelivered(state: &State, stream: StreamId, end: u64) -> u64 {
    let next = retention::receivers(state).into_iter().map(|receiver| cursor(state, receiver.id(), stream)).min();
    next.unwrap_or(end + 1)
}

fn failed(error: selvedge_storage::Error) -> Status {
    Status::internal(error.to_string())
}
