//! The leader's work: batches commands into entries, stamps them with cluster time, and tracks who may hold a lease.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::SerdeInstantOf;
use parking_lot::Mutex;
use prost::Message as _;
use selvedge_domain::command::{COMMAND_BYTES_MAX, layout_since};
use selvedge_domain::{Actor, ActorKind, Body, Command, Credential, Outcome, Rejected, RejectedCode};
use selvedge_proto::peer as wire;
use selvedge_types::span;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tonic::Request;

use crate::core::Core;
use crate::lease::surely_over_ms;
use crate::membership::{self, MEMBERS_MAX};
use crate::metrics::{CLOCK_OFFSET_MS, CREDENTIALS_REFUSED_TOTAL, ENTRY_COMMANDS, QUEUE_COMMANDS, QUEUE_REFUSED_TOTAL};
use crate::peers::dial::{Purpose, transfer_time};
use crate::peers::listen::Caller;
use crate::raft::types::{Batch, LeaderId, TypeConfig};
use crate::writes::version::NoLongerLeader;

/// Commands of one broker that may wait on the leader; further ones are answered busy, without affecting other brokers.
pub const SHARE_COMMANDS_MAX: usize = 4_096;
/// A large command counts as several: one for every started block of this many bytes.
pub const SHARE_COMMAND_BYTES: usize = 16 << 10;
/// Commands that may wait on the leader: the shares of all members.
pub const QUEUE_COMMANDS_MAX: usize = MEMBERS_MAX * SHARE_COMMANDS_MAX;
/// Commands in one entry.
pub const ENTRY_COMMANDS_MAX: usize = 1_024;
/// Bytes of commands in one entry; a single larger command gets an entry of its own.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Bytes of the largest entry: one command, with its time.
pub(crate) const BATCH_BYTES_MAX: usize = COMMAND_BYTES_MAX + 32;
/// Entries in flight; one whose command exceeds the size of an entry counts as several.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 4;
/// While an entry is in flight, the next one follows after this time. Nearby brokers answer sooner, and one large entry
/// costs them less than several small ones.
pub const ENTRY_INTERVAL: Duration = Duration::from_millis(50);
/// After this many answers, connections get a chance to write them, so that the callers can work in parallel with this
/// broker.
const ANSWERS_AT_ONCE: usize = 64;
/// Retry delay sent with a busy answer.
pub(crate) const BUSY_RETRY_AFTER_MS: u64 = 100;
/// After this time, plus that for its bytes, an entry's commands are answered *unknown* and no longer block those behind them.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an entry waits for the answer to a heartbeat.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);
/// With nothing else to write, a tick advances cluster time at this interval.
pub const TICK_INTERVAL_MS: u64 = 10_000;
/// A leader whose clock is further than this from the median does not stamp entries.
pub const CLOCK_OFFSET_MS_MAX: u64 = 30_000;
/// Largest forward step of cluster time within one boot.
pub const TIME_STEP_MS_MAX: u64 = 3_600_000;
/// How long a credential unknown to this leader is looked up once more.
const VERIFY_WAIT: Duration = Duration::from_secs(2);
const CLOCKS_INTERVAL: Duration = Duration::from_secs(2);
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);
/// Older measurements of another clock do not count.
const CLOCK_AGE_MS_MAX: u64 = 30_000;

/// A command waiting to be put into an entry.
pub(crate) struct Pending {
    /// Needs an entry of its own: different rules, an earlier time or another CA apply to the commands after it.
    pub(crate) alone: bool,
    /// The broker that sent it; `None` for the leader's own.
    pub(crate) sender: Option<Caller>,
    pub(crate) command: Bytes,
    pub(crate) answer: oneshot::Sender<Answer>,
    /// The part of its broker's share that it takes until it is put into an entry.
    pub(crate) _place: OwnedSemaphorePermit,
}

/// How many more commands each broker may have waiting on the leader.
#[derive(Default)]
pub(crate) struct Shares(Mutex<BTreeMap<u64, Arc<Semaphore>>>);

impl Shares {
    /// Reserves room for a broker's command; `None` if too many of its commands are waiting already.
    fn take(&self, broker: u64, command_bytes: usize) -> Option<OwnedSemaphorePermit> {
        let places = u32::try_from(command_bytes.div_ceil(SHARE_COMMAND_BYTES).max(1)).ok()?;
        let whole = || Arc::new(Semaphore::new(SHARE_COMMANDS_MAX));
        let share = self.0.lock().entry(broker).or_insert_with(whole).clone();
        share.try_acquire_many_owned(places).ok()
    }
}

/// What became of a command.
#[derive(Debug)]
pub(crate) enum Answer {
    Outcome(Outcome),
    /// Definitely not applied.
    NotLeader(Option<u64>),
    /// Definitely not applied.
    Busy,
    /// Definitely not applied: a disk of the leader is nearly full.
    NoRoom,
    /// May have been applied, or may be applied later.
    Unknown,
}

/// Where a queued command's answer will arrive, or why it was not queued.
pub(crate) type Admitted = Result<oneshot::Receiver<Answer>, Answer>;

pub(crate) async fn answer_to(admitted: Admitted) -> Answer {
    match admitted {
        Ok(answered) => answered.await.unwrap_or(Answer::Unknown),
        Err(answer) => answer,
    }
}

/// Puts commands into entries, in order.
pub(crate) async fn batch(core: Arc<Core>, mut queue: mpsc::Receiver<Pending>) {
    let flights = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT_MAX));
    let landed = Arc::new(Notify::new());
    let mut begun = None::<Instant>;
    let mut held = None;
    // The term in which this leader has applied every entry that could be an emergency rotation.
    let mut caught_up = None;
    loop {
        let first = match held.take() {
            Some(first) => first,
            None => tokio::select! {
                () = core.stop.cancelled() => return,
                next = queue.recv() => match next {
                    Some(next) => next,
                    None => return,
                },
            },
        };
        let flight = tokio::select! {
            () = core.stop.cancelled() => return,
            flight = flights.clone().acquire_many_owned(flights_of(&first)) => match flight {
                Ok(flight) => flight,
                Err(_) => return,
            },
        };
        if let Some(begun) = begun {
            let alone = async {
                while flights.available_permits() + flight.num_permits() < ENTRIES_IN_FLIGHT_MAX {
                    landed.notified().await;
                }
            };
            // Commands that arrive meanwhile join this entry.
            let _ = tokio::time::timeout_at(begun + ENTRY_INTERVAL, alone).await;
        }
        begun = Some(Instant::now());
        let is_barrier = first.alone;
        let batch;
        (batch, held) = gather(first, &mut queue);
        ::metrics::gauge!(QUEUE_COMMANDS).set(queue.len() as f64);
        let term = core.raft.metrics().borrow_watched().current_term;
        let leader = LeaderId { term, node_id: core.node };
        if caught_up != Some(term) && !Box::pin(applies_whole_log(&core, leader)).await {
            answer_all(batch.into_iter().map(|pending| pending.answer).collect(), || Answer::NotLeader(None));
            continue;
        }
        caught_up = Some(term);
        // A new leader may have yet to apply its predecessor's rewind, and would bring the wrong time back.
        let is_ahead = core.published.now_ms() > core.clock.wall_ms().saturating_add(CLOCK_OFFSET_MS_MAX);
        if is_ahead && Box::pin(core.linearizable(VERIFY_WAIT)).await.is_err() {
            answer_all(batch.into_iter().map(|pending| pending.answer).collect(), || Answer::NotLeader(None));
            continue;
        }
        if is_unconfirmed(&core) {
            Box::pin(wait_for_heartbeat(&core)).await;
        }
        let batch = without_impostors(&core, batch);
        if batch.is_empty() {
            continue;
        }
        let Some(time_ms) = stamp(&core) else {
            hand_over(&core).await;
            for pending in batch {
                // The caller may have given up.
                let _ = pending.answer.send(Answer::NotLeader(None));
            }
            continue;
        };
        ::metrics::histogram!(ENTRY_COMMANDS).record(batch.len() as f64);
        let (commands, answers): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|pending| (pending.command, pending.answer)).unzip();
        let entry = Batch(wire::Batch { time_ms, commands }.encode_to_vec().into());
        let timeout = ENTRY_TIMEOUT + transfer_time(entry.0.len());
        let (responder, written) = ProgressResponder::complete_only();
        if core.raft.write(entry).with_leader(leader).responder(responder).await.is_err() {
            answer_all(answers, || Answer::Unknown);
            continue;
        }
        if is_barrier {
            // An entry stamped before a rewind is applied would bring the wrong time back. The senders of later
            // commands must be checked against the state after an emergency rotation.
            land(written, answers, timeout).await;
            // The entry may have timed out, and still be committed later.
            caught_up = None;
            continue;
        }
        let landed = landed.clone();
        core.tasks.spawn(async move {
            land(written, answers, timeout).await;
            drop(flight);
            landed.notify_one();
        });
    }
}

/// Waits until every entry in the log is applied. Returns false after a timeout, or if `leader` was replaced.
async fn applies_whole_log(core: &Core, leader: LeaderId) -> bool {
    let wait = async {
        let log = core.raft.with_raft_state(|raft| (raft.vote_ref().leader_id, raft.log_ids.last().map(|id| id.index)));
        let Ok((current, last)) = log.await else { return false };
        let mut applied = core.published.applied();
        current == leader && applied.wait_for(|next| Some(*next) > last).await.is_ok()
    };
    matches!(core.stop.run_until_cancelled(tokio::time::timeout(VERIFY_WAIT, wait)).await, Some(Ok(true)))
}

/// Returns true if Raft would refuse an entry, because the last heartbeat that a majority answered was sent too long
/// ago. With distant followers that is so for part of each round trip.
fn is_unconfirmed(core: &Core) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_old =
        |sent: SerdeInstantOf<TypeConfig>| sent.elapsed() >= Duration::from_millis(core.preset.election_ms().1);
    metrics.last_quorum_acked.is_some_and(is_old) && metrics.membership_config.membership().voter_ids().count() > 1
}

async fn wait_for_heartbeat(core: &Core) {
    let mut metrics = core.raft.metrics();
    let is_due = || is_unconfirmed(core) && !core.dialer.links().is_cut_off();
    // Otherwise Raft refuses the entry, and the proposers try again.
    let _ = tokio::time::timeout(HEARTBEAT_WAIT, async { while is_due() && metrics.changed().await.is_ok() {} }).await;
}

/// Drops the commands whose sender an emergency rotation has exposed while they waited: a thief could publish a sealing
/// key in a member's name, or make itself an owner. A genuine broker retries over a new connection.
fn without_impostors(core: &Core, mut batch: Vec<Pending>) -> Vec<Pending> {
    let state = core.published.state();
    let keys = OnceCell::new();
    let is_suspect = |pending: &mut Pending| pending.sender.as_ref().is_some_and(|it| it.may_be_thief(&state, &keys));
    answer_all(batch.extract_if(.., is_suspect).map(|pending| pending.answer).collect(), || Answer::NotLeader(None));
    batch
}

/// Answers the commands of an entry once it is written, or as unknown after a timeout.
async fn land<E>(
    written: impl Future<Output = Result<ClientWriteResult<TypeConfig>, E>>,
    answers: Vec<oneshot::Sender<Answer>>,
    timeout: Duration,
) {
    match tokio::time::timeout(timeout, written).await {
        Ok(Ok(Ok(response))) => {
            for (number, (answer, outcome)) in (1..).zip(answers.into_iter().zip(response.data)) {
                let _ = answer.send(Answer::Outcome(outcome));
                if number % ANSWERS_AT_ONCE == 0 {
                    tokio::task::yield_now().await;
                }
            }
        }
        Ok(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => {
            answer_all(answers, || Answer::NotLeader(to.leader_id));
        }
        Ok(Ok(Err(_)) | Err(_)) | Err(_) => answer_all(answers, || Answer::Unknown),
    }
}

/// How many of the entries in flight an entry counts as, given its first command.
fn flights_of(first: &Pending) -> u32 {
    first.command.len().div_ceil(ENTRY_BYTES_MAX).clamp(1, ENTRIES_IN_FLIGHT_MAX) as u32
}

/// Returns the commands of one entry, in order of arrival, and the next command if it does not fit.
fn gather(first: Pending, queue: &mut mpsc::Receiver<Pending>) -> (Vec<Pending>, Option<Pending>) {
    let mut bytes = first.command.len();
    let alone = first.alone;
    let mut batch = vec![first];
    while batch.len() < ENTRY_COMMANDS_MAX && bytes < ENTRY_BYTES_MAX && !alone {
        let Ok(next) = queue.try_recv() else { break };
        if next.alone || bytes + next.command.len() > ENTRY_BYTES_MAX {
            return (batch, Some(next));
        }
        bytes += next.command.len();
        batch.push(next);
    }
    (batch, None)
}

fn answer_all(answers: Vec<oneshot::Sender<Answer>>, with: impl Fn() -> Answer) {
    for answer in answers {
        let _ = answer.send(with());
    }
}

impl Core {
    /// Queues a command on this broker, as leader, once its actor's credential is verified.
    pub(crate) async fn enqueue(
        self: &Arc<Self>,
        command: &Command,
        credential: Option<&Credential>,
        bytes: Bytes,
    ) -> Answer {
        answer_to(self.admit(command, credential, bytes, None).await).await
    }

    /// [`Core::enqueue`] without waiting for the entry.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        command: &Command,
        credential: Option<&Credential>,
        bytes: Bytes,
        sender: Option<Caller>,
    ) -> Admitted {
        if !self.leads() {
            return Err(Answer::NotLeader(self.leader().filter(|leader| *leader != self.node)));
        }
        if self.stalled.load(Ordering::Relaxed) {
            return Err(Answer::Busy);
        }
        if self.no_room.load(Ordering::Relaxed) {
            return Err(Answer::NoRoom);
        }
        match self.verify(&command.actor, credential).await {
            Ok(true) => {}
            Ok(false) => {
                ::metrics::counter!(CREDENTIALS_REFUSED_TOTAL).increment(1);
                let message = "the credential is unknown, revoked, or belongs to someone else";
                return Err(Answer::Outcome(Outcome::Refused(Rejected::new(RejectedCode::Unauthenticated, message))));
            }
            Err(answer) => return Err(answer),
        }
        match self.held_back(command, layout_since(&bytes)).await {
            Ok(None) => {}
            Ok(Some(rejected)) => return Err(Answer::Outcome(Outcome::Refused(rejected))),
            Err(NoLongerLeader) => return Err(Answer::NotLeader(None)),
        }
        if let Some(answer) = refuse_rescue(self, command) {
            return Err(answer);
        }
        let Some(place) = self.shares.take(command.proposer, bytes.len()) else {
            ::metrics::counter!(QUEUE_REFUSED_TOTAL).increment(1);
            return Err(Answer::Busy);
        };
        let (answer, answered) = oneshot::channel();
        let alone = matches!(command.body, Body::RaiseMinVersion(_) | Body::RecoverFromTheft(_) | Body::RewindTime(_));
        match self.queue.try_send(Pending { alone, sender, command: bytes, answer, _place: place }) {
            Ok(()) => Ok(answered),
            Err(_) => Err(Answer::Busy),
        }
    }
}

impl Core {
    /// Returns true if a credential belongs to this actor, in a state that includes everything committed before.
    async fn verify(self: &Arc<Self>, actor: &Actor, credential: Option<&Credential>) -> Result<bool, Answer> {
        if matches!(actor.kind, ActorKind::Broker | ActorKind::Bootstrap) {
            return Ok(credential.is_none());
        }
        let Some(credential) = credential else { return Ok(false) };
        if credential.actor(&self.published.state()).as_ref() == Some(actor) {
            return Ok(true);
        }
        // A new leader may not have applied the entry that created the credential yet. Boxed, or every proposal would
        // reserve the space for it.
        let state = Box::pin(self.linearizable(VERIFY_WAIT)).await.map_err(|_| Answer::NotLeader(None))?;
        Ok(credential.actor(&state).as_ref() == Some(actor))
    }
}

/// Checks a request from a local socket against what the state does not know: who votes, and what their clocks show.
fn refuse_rescue(core: &Core, command: &Command) -> Option<Answer> {
    let finalises = matches!(command.body, Body::RaiseMinVersion(_)) && command.actor.kind == ActorKind::Broker;
    if !finalises && !matches!(command.body, Body::RecoverOwner(_) | Body::RecoverFromTheft(_) | Body::RewindTime(_)) {
        return None;
    }
    let refused = |message: String| Answer::Outcome(Outcome::Refused(Rejected::new(RejectedCode::Forbidden, message)));
    let voters = core.voters();
    if !voters.contains(&command.proposer) {
        return Some(refused("this broker is not a voter: run the command on a voter".to_owned()));
    }
    let Body::RewindTime(rewind) = &command.body else { return None };
    let boottime_ms = core.clock.boottime_ms();
    let own_ms = difference(core.clock.wall_ms(), boottime_ms);
    let median = core.clocks.lock().median(core.node, own_ms, &voters, boottime_ms);
    let Some(median_ms) = median else { return Some(Answer::Busy) };
    let off_ms = boottime_ms.saturating_add_signed(median_ms).abs_diff(rewind.to_ms);
    (off_ms > CLOCK_OFFSET_MS_MAX).then(|| {
        let off = span(off_ms);
        refused(format!("this broker's clock differs from the other voters' by {off}: correct the clocks first"))
    })
}

/// The time of a new entry; `None` if this broker's clock must not set it.
fn stamp(core: &Core) -> Option<u64> {
    let boottime_ms = core.clock.boottime_ms();
    let own_ms = difference(core.clock.wall_ms(), boottime_ms);
    let now_ms = core.published.now_ms();
    let last_ms = core.published.state().time_ms();
    let median = core.clocks.lock().median(core.node, own_ms, &core.voters(), boottime_ms);
    let time_ms = match median {
        Some(median_ms) => {
            let offset_ms = median_ms.saturating_sub(own_ms);
            ::metrics::gauge!(CLOCK_OFFSET_MS).set(offset_ms as f64);
            if offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
                return None;
            }
            boottime_ms.saturating_add_signed(median_ms)
        }
        // Too few other clocks were read since this broker leads, and its own alone does not move time.
        None if core.published.time().is_of_this_boot() => now_ms,
        None => last_ms,
    };
    let time_ms = if core.published.time().is_of_this_boot() && time_ms > now_ms + TIME_STEP_MS_MAX {
        tracing::warn!(step_ms = time_ms - now_ms, "the voters' clocks stepped forward; cluster time does not follow");
        now_ms
    } else {
        time_ms
    };
    Some(time_ms.max(last_ms))
}

async fn hand_over(core: &Core) {
    tracing::warn!("this leader's wall clock is more than 30 s from the voters' median; transferring leadership");
    let boottime_ms = core.clock.boottime_ms();
    let own_ms = difference(core.clock.wall_ms(), boottime_ms);
    let right = core.clocks.lock().right(core.node, own_ms, &core.voters(), boottime_ms);
    let to = membership::most_of_the_log(core, &right);
    if let Err(error) = membership::transfer(core, to).await {
        tracing::warn!(%error, "cannot transfer leadership");
    }
}

/// A wall clock minus this machine's boot clock, milliseconds.
fn difference(wall_ms: u64, boottime_ms: u64) -> i64 {
    i64::try_from(i128::from(wall_ms) - i128::from(boottime_ms)).unwrap_or(i64::MAX)
}

/// Other voters' wall clocks minus this machine's boot clock: a step of its own wall clock does not affect them.
#[derive(Default)]
pub(crate) struct PeerClocks {
    /// Difference, and when it was measured by this machine's boot clock.
    offsets: BTreeMap<u64, (i64, u64)>,
}

impl PeerClocks {
    fn offset(&self, voter: u64, now_ms: u64) -> Option<i64> {
        let (offset_ms, at_ms) = self.offsets.get(&voter)?;
        (now_ms < at_ms + CLOCK_AGE_MS_MAX).then_some(*offset_ms)
    }

    /// Other voters whose clocks are close enough to the median to set the time.
    fn right(&self, own: u64, own_ms: i64, voters: &[u64], now_ms: u64) -> Vec<u64> {
        let Some(median_ms) = self.median(own, own_ms, voters, now_ms) else { return Vec::new() };
        let is_right = |offset_ms: i64| offset_ms.abs_diff(median_ms) <= CLOCK_OFFSET_MS_MAX;
        let others = voters.iter().copied().filter(|voter| *voter != own);
        others.filter(|voter| self.offset(*voter, now_ms).is_some_and(is_right)).collect()
    }

    /// The median of the voters' clocks, including this one's; `None` if fewer than a majority are known.
    fn median(&self, own: u64, own_ms: i64, voters: &[u64], now_ms: u64) -> Option<i64> {
        let offset = |voter: &u64| if *voter == own { Some(own_ms) } else { self.offset(*voter, now_ms) };
        let mut offsets: Vec<i64> = voters.iter().filter_map(offset).collect();
        if offsets.len() <= voters.len() / 2 {
            return None;
        }
        offsets.sort_unstable();
        offsets.get((offsets.len() - 1) / 2).copied()
    }
}

/// Reads the other voters' clocks while this broker leads, and advances time when nothing else does.
pub(crate) async fn keep_time(core: Arc<Core>) {
    let (mut last_time_ms, mut moved_ms) = (0, core.clock.boottime_ms());
    let mut read = None::<Instant>;
    while core.pause(Duration::from_millis(200)).await.is_ok() {
        if !core.leads() {
            read = None;
            continue;
        }
        if read.is_none_or(|at| at.elapsed() >= CLOCKS_INTERVAL) {
            read = Some(Instant::now());
            for voter in core.voters().into_iter().filter(|voter| *voter != core.node) {
                core.tasks.spawn(read_clock(core.clone(), voter));
            }
        }
        let (time_ms, now_ms) = (core.published.state().time_ms(), core.clock.boottime_ms());
        if time_ms != last_time_ms {
            (last_time_ms, moved_ms) = (time_ms, now_ms);
        } else if now_ms >= moved_ms + TICK_INTERVAL_MS && core.published.state().cluster().is_some() {
            moved_ms = now_ms;
            let command = Command::new(Actor::BROKER, core.node, None, Body::Tick(()));
            let core = core.clone();
            let Ok(bytes) = command.encode(core.published.state().version()) else { continue };
            core.tasks.clone().spawn(async move {
                let answer = core.enqueue(&command, None, bytes.into()).await;
                tracing::trace!(?answer, "tick");
            });
        }
    }
}

async fn read_clock(core: Arc<Core>, voter: u64) {
    let mut request = Request::new(wire::ClockRequest {});
    request.set_timeout(CLOCKS_TIMEOUT);
    let begun_ms = core.clock.boottime_ms();
    let mut client = core.peer_client(voter, Purpose::Control);
    let Ok(Ok(reply)) = tokio::time::timeout(CLOCKS_TIMEOUT, client.clock(request)).await else { return };
    let now_ms = core.clock.boottime_ms();
    let offset_ms = difference(reply.into_inner().wall_ms, begun_ms + (now_ms - begun_ms) / 2);
    core.clocks.lock().offsets.insert(voter, (offset_ms, now_ms));
}

/// Which brokers asked this one for a read index for their lease, and since when it leads.
#[derive(Default)]
pub(crate) struct Holders {
    /// The newest term in which this broker was seen to lead, and when that was first seen.
    led: Option<(u64, u64)>,
    asked: BTreeMap<u64, u64>,
}

impl Holders {
    /// Records that this broker leads a term.
    fn lead(&mut self, term: u64, now_ms: u64) {
        if self.led.is_none_or(|(led, _)| led != term) {
            self.led = Some((term, now_ms));
        }
    }

    /// Returns true if a node may hold a lease. Before this broker led, another leader may have granted one.
    fn may_hold(&self, node: u64, now_ms: u64, over_ms: u64) -> bool {
        let since_ms = self.led.map_or(now_ms, |(_, since_ms)| since_ms);
        let last_ms = self.asked.get(&node).copied().unwrap_or_default().max(since_ms);
        now_ms < last_ms + over_ms
    }
}

impl Core {
    /// Records that a node asks for a read index for its lease. Called before the quorum is asked.
    pub(crate) fn note_holder(&self, node: u64) {
        let (metrics, now_ms) = (self.metrics(), self.clock.boottime_ms());
        let mut holders = self.holders.lock();
        if metrics.state.is_leader() {
            holders.lead(metrics.current_term, now_ms);
        }
        holders.asked.insert(node, now_ms);
    }

    /// Returns who may hold a lease now. The caller has checked that this broker leads and has applied everything
    /// committed.
    pub(crate) fn known_holders(&self) -> Vec<(u64, bool)> {
        let (metrics, now_ms) = (self.metrics(), self.clock.boottime_ms());
        let over_ms = surely_over_ms(self.longest_lease_ms());
        let mut counted = self.counted();
        let mut holders = self.holders.lock();
        if metrics.state.is_leader() {
            holders.lead(metrics.current_term, now_ms);
        } else {
            // This broker no longer leads.
            holders.led = None;
        }
        holders.asked.retain(|_, at_ms| now_ms < *at_ms + over_ms);
        counted.extend(holders.asked.keys());
        counted.into_iter().map(|node| (node, holders.may_hold(node, now_ms, over_ms))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commands_of_an_entry_that_gets_no_result_are_answered_unknown() {
        let (answer, answered) = oneshot::channel();
        let written = std::future::pending::<Result<_, ()>>();
        tokio::time::timeout(2 * ENTRY_TIMEOUT, land(written, vec![answer], ENTRY_TIMEOUT))
            .await
            .expect("commands behind them continue");
        assert!(matches!(answered.await, Ok(Answer::Unknown)));
    }

    #[test]
    fn a_broker_may_hold_a_lease_from_an_earlier_leader() {
        let mut holders = Holders::default();
        assert!(holders.may_hold(2, 5_000, 100), "a broker that does not lead cannot tell");
        holders.asked.insert(2, 1_000);
        holders.lead(7, 1_900);
        assert!(holders.may_hold(2, 1_999, 100), "it may have asked another leader again");
        assert!(!holders.may_hold(2, 2_000, 100) && !holders.may_hold(3, 2_000, 100));
        holders.asked.insert(2, 2_500);
        holders.lead(7, 2_590);
        assert!(holders.may_hold(2, 2_599, 100) && !holders.may_hold(3, 2_599, 100), "the term began only once");
        holders.lead(9, 2_590);
        assert!(holders.may_hold(3, 2_599, 100), "another broker led in between");
    }

    #[test]
    fn one_brokers_waiting_commands_are_bounded_and_take_nothing_from_the_others() {
        let shares = Shares::default();
        let mut waiting: Vec<_> = (0..SHARE_COMMANDS_MAX).map(|_| shares.take(1, 300).unwrap()).collect();
        assert!(shares.take(1, 0).is_none());
        assert!(shares.take(2, COMMAND_BYTES_MAX).is_some());
        waiting.pop();
        assert!(shares.take(1, SHARE_COMMAND_BYTES + 1).is_none(), "a larger command needs more room");
        assert!(shares.take(1, SHARE_COMMAND_BYTES).is_some());
    }

    #[test]
    fn the_largest_command_fits_into_an_entry() {
        let commands = vec![vec![0; COMMAND_BYTES_MAX].into()];
        assert!(wire::Batch { time_ms: u64::MAX, commands }.encoded_len() <= BATCH_BYTES_MAX);
    }

    #[test]
    fn an_entry_is_bounded_and_a_version_raise_gets_one_of_its_own() {
        let shares = Shares::default();
        let pending = |bytes: usize, alone| {
            let (answer, _) = oneshot::channel();
            let place = shares.take(1, 0).unwrap();
            Pending { alone, sender: None, command: vec![0; bytes].into(), answer, _place: place }
        };
        let (send, mut queue) = mpsc::channel(2 * ENTRY_COMMANDS_MAX);
        let mut entries = |waiting: Vec<Pending>| {
            waiting.into_iter().for_each(|waiting| send.try_send(waiting).ok().unwrap());
            let (mut held, mut entries) = (None, Vec::new());
            while let Some(first) = held.take().or_else(|| queue.try_recv().ok()) {
                let batch;
                (batch, held) = gather(first, &mut queue);
                entries.push(batch.len());
            }
            entries
        };
        let small = |count: usize| (0..count).map(|_| pending(1, false));
        let raise = || pending(1, true);
        assert_eq!(entries(small(2).chain([raise()]).chain(small(3)).collect()), [2, 1, 3]);
        assert_eq!(entries(vec![raise(), raise(), pending(1, false)]), [1, 1, 1]);
        assert_eq!(entries(small(ENTRY_COMMANDS_MAX + 1).collect()), [ENTRY_COMMANDS_MAX, 1]);
        let flights =
            [1, ENTRY_BYTES_MAX, ENTRY_BYTES_MAX + 1, 8 << 20].map(|bytes| flights_of(&pending(bytes, false)));
        assert_eq!(flights, [1, 1, 2, 4], "4 MiB are in flight, or one command");
        let half = || pending(ENTRY_BYTES_MAX / 2, false);
        assert_eq!(entries(vec![half(), half(), half(), pending(2 * ENTRY_BYTES_MAX, false), half()]), [2, 1, 1, 1]);
    }

    #[test]
    fn one_clock_that_jumps_does_not_move_the_median() {
        let mut clocks = PeerClocks::default();
        clocks.offsets.insert(2, (3_600_000, 1_000));
        clocks.offsets.insert(3, (-4, 1_000));
        let median = |clocks: &PeerClocks, own_ms| clocks.median(1, own_ms, &[1, 2, 3], 1_100);
        assert_eq!(median(&clocks, 0), Some(0));
        assert_eq!(clocks.median(1, 0, &[1, 2, 3], 1_000 + CLOCK_AGE_MS_MAX), None, "old readings do not count");
        clocks.offsets.insert(2, (7, 1_000));
        assert_eq!(median(&clocks, 3_600_000), Some(7), "the leader's own clock, which steps between two readings");
        assert_eq!(clocks.median(1, 5, &[1], 0), Some(5));
        // A voter that is as wrong in the other direction does not lead next.
        clocks.offsets.insert(2, (-3_600_000, 1_000));
        assert_eq!(clocks.right(1, 3_600_000, &[1, 2, 3], 1_100), [3]);
    }
}
