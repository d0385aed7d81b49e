//! The commands that wait on the leader, and the checks that they pass first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::{Actor, ActorKind, Body, Command, Credential, Outcome, Rejected, RejectedCode};
use selvedge_types::span;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::core::Core;
use crate::membership::MEMBERS_MAX;
use crate::metrics::{CREDENTIALS_REFUSED_TOTAL, QUEUE_REFUSED_TOTAL};
use crate::peers::listen::Caller;
use crate::time::stamp::{self, CLOCK_OFFSET_MS_MAX};
use crate::writes::version::NoLongerLeader;

/// Commands of one broker that may wait on the leader; further ones are answered busy, without affecting other brokers.
pub const SHARE_COMMANDS_MAX: usize = 4_096;
/// A large command counts as several: one for every started block of this many bytes.
pub const SHARE_COMMAND_BYTES: usize = 16 << 10;
/// Commands that may wait on the leader: the shares of all members.
pub const QUEUE_COMMANDS_MAX: usize = MEMBERS_MAX * SHARE_COMMANDS_MAX;
/// Retry delay sent with a busy answer.
pub(crate) const BUSY_RETRY_AFTER_MS: u64 = 100;
/// How long a credential unknown to this leader is looked up once more.
const VERIFY_WAIT: Duration = Duration::from_secs(2);

/// A command waiting to be put into an entry.
pub(crate) struct Pending {
    pub(crate) command: Box<Command>,
    pub(crate) proposal: Proposal,
}

/// How a command came to the leader, and where its answer goes.
pub(crate) struct Proposal {
    /// Needs an entry of its own.
    pub(crate) alone: bool,
    /// The broker that sent it; `None` for the leader's own.
    pub(crate) sender: Option<Caller>,
    /// The command's encoded size.
    pub(crate) bytes: usize,
    pub(crate) answer: oneshot::Sender<Answer>,
    /// The part of its broker's share that it takes until it is put into an entry.
    pub(crate) _place: OwnedSemaphorePermit,
}

/// How many more commands each broker may have waiting on the leader.
#[derive(Default)]
pub(crate) struct Shares(Mutex<BTreeMap<u64, Arc<Semaphore>>>);

impl Shares {
    /// Reserves room for a broker's command; `None` if too many of its commands are waiting already.
    pub(super) fn take(&self, broker: u64, command_bytes: usize) -> Option<OwnedSemaphorePermit> {
        let places = u32::try_from(command_bytes.div_ceil(SHARE_COMMAND_BYTES).max(1)).ok()?;
        let whole = || Arc::new(Semaphore::new(SHARE_COMMANDS_MAX));
        let share = self.0.lock().entry(broker).or_insert_with(whole).clone();
        share.try_acquire_many_owned(places).ok()
    }
}

/// What became of a command.
#[derive(Clone, Debug)]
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

impl Core {
    /// Queues a command on this broker, as leader, once its actor's credential is verified.
    pub(crate) async fn enqueue(
        self: &Arc<Self>,
        command: Command,
        credential: Option<&Credential>,
        bytes: usize,
    ) -> Answer {
        answer_to(self.admit(command, credential, bytes, None).await).await
    }

    /// [`Core::enqueue`] without waiting for the entry.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        command: Command,
        credential: Option<&Credential>,
        bytes: usize,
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
        match self.held_back(&command).await {
            Ok(None) => {}
            Ok(Some(rejected)) => return Err(Answer::Outcome(Outcome::Refused(rejected))),
            Err(NoLongerLeader) => return Err(Answer::NotLeader(None)),
        }
        if let Some(answer) = refuse_rescue(self, &command) {
            return Err(answer);
        }
        let Some(place) = self.shares.take(command.proposer, bytes) else {
            ::metrics::counter!(QUEUE_REFUSED_TOTAL).increment(1);
            return Err(Answer::Busy);
        };
        let (answer, answered) = oneshot::channel();
        let alone = is_barrier(&command.body);
        let proposal = Proposal { alone, sender, bytes, answer, _place: place };
        match self.queue.try_send(Pending { command: Box::new(command), proposal }) {
            Ok(()) => Ok(answered),
            Err(_) => Err(Answer::Busy),
        }
    }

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
    if !matches!(command.body, Body::RecoverOwner(_) | Body::RecoverFromTheft(_) | Body::RewindTime(_)) {
        return None;
    }
    let refused = |message: String| Answer::Outcome(Outcome::Refused(Rejected::new(RejectedCode::Forbidden, message)));
    if !core.voters().contains(&command.proposer) {
        return Some(refused("this broker is not a voter: run the command on a voter".to_owned()));
    }
    let Body::RewindTime(rewind) = &command.body else { return None };
    let Some(median_ms) = stamp::median_ms(core) else { return Some(Answer::Busy) };
    let off_ms = median_ms.abs_diff(rewind.to_ms);
    (off_ms > CLOCK_OFFSET_MS_MAX).then(|| {
        let off = span(off_ms);
        refused(format!("this broker's clock differs from the other voters' by {off}: correct the clocks first"))
    })
}

/// Returns true if an earlier time or another CA applies to the commands after this one.
pub(super) fn is_barrier(body: &Body) -> bool {
    matches!(body, Body::RecoverFromTheft(_) | Body::RewindTime(_))
}

#[cfg(test)]
mod tests {
    use selvedge_domain::command::COMMAND_BYTES_MAX;

    use super::*;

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
}
