//! Makes sure that every change in the cluster's log gets an audit record, even if the broker that it was made through
//! has a full disk, is killed, or never learns the outcome.
//!
//! Every broker follows the log and asks the others which changes have a record. Brokers take turns, by node ID, to
//! write those that nobody has. When in doubt a change is recorded twice, with the same position.

mod changes;
mod gap;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use selvedge_cluster::{Cluster, Error, Frame};
use selvedge_domain::Id;
use selvedge_domain::event::{Envelope, Event};
use selvedge_domain::rows::Broker;
use selvedge_proto::jobs;
use selvedge_proto::relay::copies_client::CopiesClient;
use selvedge_proto::relay::{RecordedReply, RecordedRequest};
use tokio::time::Instant;
use tonic::Status;

use crate::journal::{Checked, Left};
use crate::{AdminChange, Log, Record, Recovered, metrics};
pub(crate) use changes::Changes;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long the broker that a change was made through has to record it.
const GRACE: Duration = Duration::from_secs(15);
/// How much longer each further broker waits.
const TURN: Duration = Duration::from_secs(4);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes that are followed at a time.
const PENDING_MAX: usize = 20_000;

/// Records that are written at a time.
const WRITES_MAX: usize = 1_000;
/// No further record is added once they list this many objects, each of which takes about 1 KiB of memory.
const OBJECTS_MAX: usize = 10_000;

/// Writes the records that earlier boots owe, then follows the log without end. Call this once this boot is registered
/// in the cluster's log.
pub async fn run(cluster: Cluster, log: Log) -> Result<(), tokio::task::JoinError> {
    let (started, started_ms) = (cluster.state().position(), cluster.now_ms());
    let noted = log.shared.changes.lock().checked.filter(|checked| checked.upto.epoch == started.epoch);
    let noted = noted.filter(|checked| checked.upto <= started);
    let (reading, back_to_ms) = (log.clone(), noted.map_or(u64::MAX, |checked| checked.time_ms));
    let mut left = tokio::task::spawn_blocking(move || Left::read(&reading, back_to_ms)).await?;
    left.record_sessions(&log);
    left.recorded.into_iter().for_each(|position| log.shared.changes.lock().written(position));
    // Without notes, this broker answers for its own earlier changes only.
    let (checked, next_seq) = match noted {
        Some(checked) => (checked, checked.upto.seq + 1),
        None => {
            (Checked { after: started, upto: started, time_ms: started_ms }, first_since(&cluster, left.since_ms).await)
        }
    };
    let mut witness =
        Witness { cluster, log, started, checked, next_seq, read_ms: checked.time_ms, pending: BTreeMap::new() };
    let mut gap = gap::Gap::default();
    loop {
        let error = witness.read().await.err();
        if let Some(upto) = gap.lost_upto(error.as_ref()) {
            tracing::warn!(upto, "no reachable broker has some older events; their changes may have no audit record");
            witness.leave_to_others(Id::new(started.epoch, upto));
            witness.next_seq = upto + 1;
        } else if let Some(error) = error {
            tracing::debug!(%error, "cannot read recent changes; retrying");
        }
        witness.settle().await;
        witness.advance();
        jobs::pause(INTERVAL).await;
    }
}

async fn first_since(cluster: &Cluster, time_ms: u64) -> u64 {
    let mut gap = gap::Gap::default();
    loop {
        match cluster.first_event_since(time_ms).await {
            Ok(position) => return position.seq,
            Err(error) => {
                if let Some(upto) = gap.lost_upto(Some(&error)) {
                    tracing::warn!(upto, "no reachable broker has the oldest events; checking only later changes");
                    return upto + 1;
                }
                // Older events may still be on their way from another broker.
                tracing::debug!(%error, "cannot find earlier changes; retrying");
            }
        }
        tokio::time::sleep(5 * INTERVAL).await;
    }
}

fn objects_in(envelope: &Envelope) -> usize {
    match &envelope.event {
        Some(Event::MembersChanged(members)) => members.added.len() + members.removed.len(),
        _ => 1,
    }
}

struct Witness {
    cluster: Cluster,
    log: Log,

    /// The log's position when this broker started.
    started: Id,
    checked: Checked,
    /// The next event to read.
    next_seq: u64,
    /// The time of the last one that was read.
    read_ms: u64,
    /// Changes that are not known to have a record, by the number of their last event.
    pending: BTreeMap<u64, Pending>,
}

struct Pending {
    /// The number of its first event.
    first_seq: u64,
    /// About how many objects its record lists.
    objects: usize,
    proposer: u64,
    time_ms: u64,
    /// When the first broker's turn begins.
    due: Instant,
    /// The record that its broker could not write.
    original: Option<Box<AdminChange>>,
}

impl Witness {
    /// Reads the commands that were applied since the last call.
    async fn read(&mut self) -> Result<(), Error> {
        let end = self.cluster.state().position();
        if self.next_seq > end.seq {
            return Ok(());
        }
        let mut frames = pin!(self.cluster.events_unqueued(Id::new(end.epoch, self.next_seq)));
        let mut command = Vec::new();
        while self.next_seq <= end.seq && self.pending.len() < PENDING_MAX {
            // Sessions share this thread.
            tokio::task::coop::consume_budget().await;
            match frames.next().await {
                Some(Ok(Frame::Events { position, events, last })) => {
                    command.extend(events);
                    if last {
                        self.take(position, &std::mem::take(&mut command));
                    }
                }
                Some(Err(Error::Compacted { upto })) => {
                    self.next_seq = upto + 1;
                    break;
                }
                Some(Err(error)) => return Err(error),
                Some(Ok(Frame::Bookmark { .. })) | None => break,
            }
        }
        Ok(())
    }

    fn take(&mut self, position: Id, command: &[Envelope]) {
        let first_seq = std::mem::replace(&mut self.next_seq, position.seq + 1);
        let Some(&Envelope { proposer, time_ms, .. }) = command.first() else { return };
        self.read_ms = time_ms;
        let is_own = proposer == self.cluster.node();
        if (is_own || position > self.checked.after)
            && let Some(change) = record::of(command, &self.cluster.state())
        {
            let due = Instant::now()
                + if is_own && (position <= self.started || record::is_automatic(&change)) {
                    Duration::ZERO
                } else {
                    GRACE
                };
            let objects = command.iter().map(objects_in).sum();
            self.pending.insert(position.seq, Pending { first_seq, objects, proposer, time_ms, due, original: None });
        }
    }

    /// Asks every broker about the pending changes, and records those whose time has come.
    async fn settle(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let (own, epoch) = (self.cluster.node(), self.started.epoch);
        let request = RecordedRequest { epoch, seqs: self.pending.keys().copied().collect() };
        let nodes: BTreeSet<u64> =
            self.cluster.state().rows::<Broker>().filter(|row| !row.removed).map(|row| row.node).collect();
        let asked = Instant::now();
        let replies = join_all(nodes.iter().map(|node| self.ask(*node, request.clone()))).await;
        let mut turn = Duration::ZERO;
        for (node, reply) in nodes.into_iter().zip(replies) {
            if let Ok(reply) = reply {
                turn += if node < own { TURN } else { Duration::ZERO };
                self.take_reply(node, reply, asked);
            }
        }
        if self.log.failure().is_none() && !selvedge_cluster::planted::is("changes-without-witness") {
            let awaits_copy = |seq: u64| self.log.shared.changes.lock().awaits_copy(Id::new(epoch, seq));
            let due = self.pending.iter().filter(|(seq, pending)| pending.due + turn <= asked && !awaits_copy(**seq));
            let mut objects = 0;
            let due = due.take_while(|(_, pending)| {
                let has_room = objects < OBJECTS_MAX;
                objects += pending.objects;
                has_room
            });
            let positions = due.take(WRITES_MAX).map(|(seq, _)| Id::new(epoch, *seq)).collect();
            if let Err(error) = self.write_all(positions).await {
                tracing::debug!(%error, "cannot read the changes that have no audit record; retrying");
            }
        } else {
            self.restart_turns(asked);
        }
    }

    /// Stops vouching for changes up to a position, so that a broker that can read them still records them.
    fn leave_to_others(&mut self, upto: Id) {
        self.checked.after = self.checked.after.max(upto);
    }

    fn restart_turns(&mut self, now: Instant) {
        self.pending.values_mut().for_each(|pending| pending.due = pending.due.max(now));
    }

    async fn ask(&self, node: u64, request: RecordedRequest) -> Result<RecordedReply, Status> {
        if node == self.cluster.node() {
            return Ok(self.log.shared.changes.lock().reply(request.epoch, &request.seqs));
        }
        let mut client = CopiesClient::new(self.cluster.channel(node));
        let reply = tokio::time::timeout(ASK_TIMEOUT, client.recorded(request)).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner())
    }

    fn take_reply(&mut self, node: u64, reply: RecordedReply, asked: Instant) {
        // Before that, this broker may have run an earlier build, whose changes the others take on trust.
        let counts = |seq: &&u64| node == self.cluster.node() || **seq > self.checked.after.seq;
        let recorded: Vec<Pending> =
            reply.recorded.iter().filter(counts).filter_map(|seq| self.pending.remove(seq)).collect();
        if recorded.iter().any(|pending| pending.due < asked) {
            // Another broker is working through the overdue ones.
            self.restart_turns(asked);
        }
        for unwritten in reply.unwritten {
            if let Some(pending) = self.pending.get_mut(&unwritten.seq)
                && let Ok(Record::AdminChange(original)) = serde_json::from_slice(&unwritten.record)
            {
                pending.due = pending.due.min(asked);
                pending.original = Some(Box::new(original));
            }
        }
    }

    /// Records pending changes, and gives up on those that can never be recorded.
    async fn write_all(&mut self, positions: Vec<Id>) -> Result<(), Error> {
        let Some(&first) = positions.first() else { return Ok(()) };
        let commands = self.cluster.events_of_each(positions.clone()).await?;
        let writes =
            positions.clone().into_iter().zip(commands).map(|(position, command)| self.write(position, command));
        let results = join_all(writes).await;
        let mut changes = 0;
        for (position, result) in positions.into_iter().zip(results) {
            match result {
                Ok(is_written) => changes += u64::from(is_written),
                Err(error) => {
                    tracing::warn!(%position, %error, "a change may have no audit record");
                    self.pending.remove(&position.seq);
                    self.leave_to_others(position);
                }
            }
        }
        if changes > 0 {
            tracing::info!(changes, %first, "recorded changes that had no audit record");
            ::metrics::counter!(metrics::RECOVERED).increment(changes);
        }
        Ok(())
    }

    /// Records a pending change, which then waits for a copy like any other. Returns true if a lost record was recovered.
    async fn write(&self, position: Id, command: Result<Vec<Envelope>, Error>) -> Result<bool, Error> {
        // Sessions share this thread.
        tokio::task::coop::consume_budget().await;
        let pending = &self.pending[&position.seq];
        let state = self.cluster.state();
        let change = match pending.original.clone() {
            Some(original) => *original,
            None => {
                let command = command?;
                let Some(change) = record::of(&command, &state) else { return Ok(false) };
                AdminChange { changes: selvedge_domain::audit::changes(None, &state, &command), ..change }
            }
        };
        let broker_name = state.row::<Broker>(&pending.proposer.to_be_bytes()).map(|row| row.name).unwrap_or_default();
        let is_recovered = !record::is_automatic(&change);
        let recovered = is_recovered.then_some(Recovered { broker_name, made_ms: pending.time_ms });
        let change = AdminChange { position: Some(position), recovered, ..change };
        let records: Vec<Record> = change.into_parts().into_iter().map(Record::AdminChange).collect();
        // Whoever holds an old state has to free everything that has changed since.
        drop(state);
        let is_written = self.log.append_all(&records).await.is_ok();
        if is_written {
            self.log.shared.changes.lock().written(position);
        }
        Ok(is_written && is_recovered)
    }

    /// Notes up to where every change has a record.
    fn advance(&mut self) {
        let first = self.pending.values().next();
        let next_seq = first.map_or(self.next_seq, |pending| pending.first_seq);
        let upto = Id::new(self.started.epoch, next_seq.saturating_sub(1));
        if upto < self.checked.upto {
            return;
        }
        if upto > self.checked.upto {
            let time_ms = first.map_or(self.read_ms, |pending| pending.time_ms);
            self.checked = Checked { upto, time_ms, ..self.checked };
        }
        let unclaimed = self.log.shared.changes.lock().check(self.checked);
        self.log.write_later(unclaimed);
    }
}
