//! The leader's work: batches commands, decides them, and submits the results as entries.
//!
//! **Invariant:** a command is answered only once its entry is applied, also if it was refused or changed nothing.
//! Otherwise a delayed duplicate could succeed after its caller has heard "failed".
//! **Invariant:** an entry is submitted only after Raft has appended the one that it builds on.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::Either;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::SerdeInstantOf;
use selvedge_domain::Outcome;
use selvedge_domain::entry::Effect;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::head::{Decided, Head};
use super::queue::{Answer, Pending, is_barrier};
use crate::blocking::Worker;
use crate::core::Core;
use crate::error::Fatal;
use crate::metrics::{DECIDE_SECONDS, ENTRY_BYTES, ENTRY_COMMANDS, QUEUE_COMMANDS};
use crate::peers::dial::transfer_time;
use crate::planted;
use crate::raft::types::{Batch, LeaderId, TypeConfig};
use crate::time::stamp::{self, CLOCK_OFFSET_MS_MAX};

/// Commands in one entry.
pub const ENTRY_COMMANDS_MAX: usize = 1_024;
/// Bytes of commands in one entry; a single larger command gets an entry of its own.
pub const COMMANDS_BYTES_MAX: usize = 1 << 20;
/// Entries in flight.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 4;
/// A large entry counts as several in flight: one for every started block of this many bytes.
const FLIGHT_BYTES: usize = 1 << 20;
/// While an entry is in flight, the next one follows after this time. Nearby brokers answer sooner, and one large entry
/// costs them less than several small ones.
pub const ENTRY_INTERVAL: Duration = Duration::from_millis(50);
/// After this many answers, connections get a chance to write them, so that the callers can work in parallel with this
/// broker.
const ANSWERS_AT_ONCE: usize = 64;
/// After this time, plus that for its bytes, an entry's commands are answered *unknown* and no longer block those behind them.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an entry waits for the answer to a heartbeat.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);
/// How long a new leader's commands wait for it to apply its log.
const APPLIED_WAIT: Duration = Duration::from_secs(2);
/// Leases are renewed while the leader decides, so a leader that hangs there must go: it would hold up every revocation.
pub const DECIDE_TIMEOUT: Duration = Duration::from_secs(60);

/// Decides commands and submits their entries, in order.
pub(crate) async fn run(core: Arc<Core>, queue: mpsc::Receiver<Pending>, worker: Worker) {
    let leader = Leader {
        core: core.clone(),
        worker,
        waiting: Waiting { returned: VecDeque::new(), queue },
        flights: Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT_MAX)),
        landed: Arc::default(),
        head: None,
    };
    core.stop.run_until_cancelled(leader.run()).await;
}

struct Leader {
    core: Arc<Core>,
    /// The thread that decides.
    worker: Worker,
    waiting: Waiting,
    flights: Arc<Semaphore>,
    landed: Arc<Notify>,
    head: Option<Box<Head>>,
}

/// The commands for later entries.
struct Waiting {
    /// Taken from the queue, and put back.
    returned: VecDeque<Pending>,
    queue: mpsc::Receiver<Pending>,
}

impl Leader {
    async fn run(mut self) {
        let mut begun = None::<Instant>;
        while let Some(first) = self.waiting.next().await {
            let flight = self.take_flights(1).await;
            if let Some(begun) = begun {
                let alone = async {
                    while self.flights.available_permits() + 1 < ENTRIES_IN_FLIGHT_MAX {
                        self.landed.notified().await;
                    }
                };
                // Commands that arrive meanwhile join this entry.
                let _ = tokio::time::timeout_at(begun + ENTRY_INTERVAL, alone).await;
            }
            begun = Some(Instant::now());
            let batch = self.waiting.gather(first);
            ::metrics::gauge!(QUEUE_COMMANDS).set(self.waiting.queue.len() as f64);
            if let Err(fatal) = self.write(batch, flight).await {
                self.core.fail_after_transfer(fatal);
                return std::future::pending().await;
            }
        }
    }

    async fn take_flights(&self, count: usize) -> OwnedSemaphorePermit {
        self.flights.clone().acquire_many_owned(count as u32).await.expect("the semaphore is never closed")
    }

    async fn write(&mut self, batch: Vec<Pending>, mut flight: OwnedSemaphorePermit) -> Result<(), Fatal> {
        let core = self.core.clone();
        let Some((head, time_ms)) = self.prepare().await else {
            answer_all(batch.into_iter().map(|pending| pending.proposal.answer).collect(), || Answer::NotLeader(None));
            return Ok(());
        };
        let batch = without_impostors(&core, batch);
        if batch.is_empty() {
            self.head = Some(head);
            return Ok(());
        }
        let ends_head = batch.iter().any(|pending| is_barrier(&pending.command.body));
        let (mut head, decided) = self.decide(head, time_ms, batch).await?;
        let (entry, answers) = match decided {
            Decided::Entry { entry, answers } => (Batch::of(time_ms, entry), answers),
            Decided::OneByOne(batch) => {
                self.waiting.repeat_alone(batch);
                self.head = Some(head);
                return Ok(());
            }
        };
        ::metrics::histogram!(ENTRY_COMMANDS).record(answers.len() as f64);
        ::metrics::histogram!(ENTRY_BYTES).record(entry.0.len() as f64);
        let answers = without_early_refusals(answers);
        flight.merge(self.take_flights(flights_of(entry.0.len()) - 1).await);
        if is_unconfirmed(&core) {
            Box::pin(wait_for_heartbeat(&core)).await;
        }

        let timeout = ENTRY_TIMEOUT + transfer_time(entry.0.len());
        let (responder, mut written) = ProgressResponder::complete_only();
        // A Raft that has stopped drops the responder.
        let _ = core.raft.write(entry).with_leader(head.leader()).responder(responder).await;
        // Raft takes requests in order. It refuses a write while its own lease has lapsed, and may accept the next one.
        let _ = core.raft.with_raft_state(|_| ()).await;
        let early = (&mut written).now_or_never();
        let is_refused = matches!(early, Some(Ok(Err(ClientWriteError::ForwardToLeader(_)))));
        if is_refused && !planted::is("no-barrier-after-refused-write") {
            head.take_back();
        }
        let written = early.map_or_else(|| Either::Left(written), |early| Either::Right(std::future::ready(early)));
        if ends_head {
            // An entry stamped before a rewind is applied would bring the wrong time back. The senders of later
            // commands must be checked against the state after an emergency rotation.
            land(written, answers, timeout).await;
            return Ok(());
        }
        self.head = Some(head);
        let landed = self.landed.clone();
        core.tasks.spawn(async move {
            land(written, answers, timeout).await;
            drop(flight);
            landed.notify_one();
        });
        Ok(())
    }

    /// Takes the state to decide on, and finds the time of the next entry; `None` if this broker must not write.
    async fn prepare(&mut self) -> Option<(Box<Head>, u64)> {
        let core = &self.core;
        let term = core.raft.metrics().borrow_watched().current_term;
        let leader = LeaderId { term, node_id: core.node };
        let void_entries = core.published.void_entries();
        if planted::is("head-outlives-leadership")
            && let Some(head) = &mut self.head
        {
            head.plant_leader(leader);
        }
        self.head.take_if(|head| !head.is_of(leader, void_entries));
        if self.head.is_none() && Box::pin(applies_whole_log(core, leader)).await {
            self.head = Some(Box::new(Head::begin(leader, &core.published)));
        }
        let last_ms = self.head.as_ref()?.time_ms();
        // A new leader may have yet to apply its predecessor's rewind, and would bring the wrong time back.
        if core.published.now_ms() > core.clock.wall_ms().saturating_add(CLOCK_OFFSET_MS_MAX) {
            Box::pin(core.linearizable(APPLIED_WAIT)).await.ok()?;
        }
        let Some(time_ms) = stamp::stamp(core, last_ms) else {
            stamp::hand_over(core).await;
            return None;
        };
        Some((self.head.take()?, time_ms))
    }

    async fn decide(
        &self,
        mut head: Box<Head>,
        time_ms: u64,
        batch: Vec<Pending>,
    ) -> Result<(Box<Head>, Decided), Fatal> {
        let (core, begun) = (self.core.clone(), Instant::now());
        let decide = async {
            core.rules.delay().await;
            let decide = move || {
                let decided = head.decide(&*core.rules, &core.published, time_ms, batch);
                Ok((head, decided))
            };
            self.worker.run(decide).await
        };
        let timeout = if planted::is("hanging-leader-stays") { Duration::MAX } else { DECIDE_TIMEOUT };
        let decided = tokio::time::timeout(timeout, decide).await;
        ::metrics::histogram!(DECIDE_SECONDS).record(begun.elapsed());
        decided.ok().and_then(Result::ok).ok_or(Fatal::Deciding)
    }
}

impl Waiting {
    async fn next(&mut self) -> Option<Pending> {
        match self.returned.pop_front() {
            Some(returned) => Some(returned),
            None => self.queue.recv().await,
        }
    }

    /// Returns the commands of one entry, in order of arrival.
    fn gather(&mut self, first: Pending) -> Vec<Pending> {
        let mut bytes = first.proposal.bytes;
        let alone = first.proposal.alone;
        let mut batch = vec![first];
        while batch.len() < ENTRY_COMMANDS_MAX && bytes < COMMANDS_BYTES_MAX && !alone {
            let Some(next) = self.returned.pop_front().or_else(|| self.queue.try_recv().ok()) else { break };
            if next.proposal.alone || bytes + next.proposal.bytes > COMMANDS_BYTES_MAX {
                self.returned.push_front(next);
                break;
            }
            bytes += next.proposal.bytes;
            batch.push(next);
        }
        batch
    }

    fn repeat_alone(&mut self, batch: Vec<Pending>) {
        for mut pending in batch.into_iter().rev() {
            pending.proposal.alone = true;
            self.returned.push_front(pending);
        }
    }
}

/// Waits until every entry in the log is applied, to intact rows. Returns false after a timeout, or if `leader` was replaced.
async fn applies_whole_log(core: &Core, leader: LeaderId) -> bool {
    let wait = async {
        core.published.checked().await;
        let log = core.raft.with_raft_state(|raft| (raft.vote_ref().leader_id, raft.log_ids.last().map(|id| id.index)));
        let Ok((current, last)) = log.await else { return false };
        let mut applied = core.published.applied();
        current == leader && applied.wait_for(|next| Some(*next) > last).await.is_ok()
    };
    matches!(core.stop.run_until_cancelled(tokio::time::timeout(APPLIED_WAIT, wait)).await, Some(Ok(true)))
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
    let is_suspect =
        |pending: &mut Pending| pending.proposal.sender.as_ref().is_some_and(|it| it.may_be_thief(&state, &keys));
    answer_all(batch.extract_if(.., is_suspect).map(|pending| pending.proposal.answer).collect(), || {
        Answer::NotLeader(None)
    });
    batch
}

/// A planted bug: answers refusals from the head, before their entry is committed.
fn without_early_refusals(
    mut answers: Vec<(oneshot::Sender<Answer>, Outcome)>,
) -> Vec<(oneshot::Sender<Answer>, Outcome)> {
    if planted::is("refusals-skip-the-log") {
        for (answer, outcome) in answers.extract_if(.., |(_, outcome)| matches!(outcome, Outcome::Refused(_))) {
            let _ = answer.send(Answer::Outcome(outcome));
        }
    }
    answers
}

/// Answers the commands of an entry once it is applied, or as unknown after a timeout.
async fn land<E>(
    written: impl Future<Output = Result<ClientWriteResult<TypeConfig>, E>>,
    answers: Vec<(oneshot::Sender<Answer>, Outcome)>,
    timeout: Duration,
) {
    let failure = match tokio::time::timeout(timeout, written).await {
        Ok(Ok(Ok(response))) if response.data == Effect::Applied => None,
        Ok(Ok(Ok(_))) => Some(Answer::NotLeader(None)),
        Ok(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => Some(Answer::NotLeader(to.leader_id)),
        Ok(Ok(Err(_)) | Err(_)) | Err(_) => Some(Answer::Unknown),
    };
    for (number, (answer, outcome)) in (1..).zip(answers) {
        // The caller may have given up.
        let _ = answer.send(failure.clone().unwrap_or(Answer::Outcome(outcome)));
        if number % ANSWERS_AT_ONCE == 0 {
            tokio::task::yield_now().await;
        }
    }
}

/// How many of the entries in flight an entry counts as.
fn flights_of(entry_bytes: usize) -> usize {
    entry_bytes.div_ceil(FLIGHT_BYTES).clamp(1, ENTRIES_IN_FLIGHT_MAX)
}

fn answer_all(answers: Vec<oneshot::Sender<Answer>>, with: impl Fn() -> Answer) {
    for answer in answers {
        let _ = answer.send(with());
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::{Actor, Body, Command, Id};

    use super::*;
    use crate::writes::queue::{Proposal, Shares};

    #[tokio::test(start_paused = true)]
    async fn commands_of_an_entry_that_gets_no_result_are_answered_unknown() {
        let (answer, answered) = oneshot::channel();
        let outcome = Outcome::Done { position: Id::new(1, 1), ids: Vec::new(), unchanged: true };
        let written = std::future::pending::<Result<_, ()>>();
        tokio::time::timeout(2 * ENTRY_TIMEOUT, land(written, vec![(answer, outcome)], ENTRY_TIMEOUT))
            .await
            .expect("commands behind them continue");
        assert!(matches!(answered.await, Ok(Answer::Unknown)));
    }

    #[test]
    fn an_entry_is_bounded_and_some_commands_get_one_of_their_own() {
        let shares = Shares::default();
        let pending = |bytes: usize, alone| {
            let (answer, _) = oneshot::channel();
            let command = Box::new(Command::new(Actor::BROKER, 1, None, Body::Tick(())));
            Pending {
                command,
                proposal: Proposal { alone, sender: None, bytes, answer, _place: shares.take(1, 0).unwrap() },
            }
        };
        let (send, queue) = mpsc::channel(2 * ENTRY_COMMANDS_MAX);
        let mut waiting = Waiting { returned: VecDeque::new(), queue };
        waiting.repeat_alone(vec![pending(1, false), pending(1, false)]);
        let mut entries = |sent: Vec<Pending>| {
            sent.into_iter().for_each(|pending| send.try_send(pending).ok().unwrap());
            let mut entries = Vec::new();
            while let Some(Some(first)) = waiting.next().now_or_never() {
                entries.push(waiting.gather(first).len());
            }
            entries
        };
        let small = |count: usize| (0..count).map(|_| pending(1, false));
        let rewind = || pending(1, true);
        assert_eq!(entries(small(2).chain([rewind()]).chain(small(3)).collect()), [1, 1, 2, 1, 3]);
        assert_eq!(entries(vec![rewind(), rewind(), pending(1, false)]), [1, 1, 1]);
        assert_eq!(entries(small(ENTRY_COMMANDS_MAX + 1).collect()), [ENTRY_COMMANDS_MAX, 1]);
        let half = || pending(COMMANDS_BYTES_MAX / 2, false);
        assert_eq!(entries(vec![half(), half(), half(), pending(2 * COMMANDS_BYTES_MAX, false), half()]), [2, 1, 1, 1]);
        assert_eq!([1, FLIGHT_BYTES, FLIGHT_BYTES + 1, 8 << 20].map(flights_of), [1, 1, 2, 4]);
    }
}
