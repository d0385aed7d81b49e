//! Proposals through any broker. Each broker has its own session with the log, so that a retry is applied once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use selvedge_domain::command::{COMMAND_BYTES_MAX, Dedupe, RegisterClient};
use selvedge_domain::{Actor, Asker, Body, Command, Credential, Id, Outcome, Rejected, RejectedCode, limits};
use selvedge_proto::peer as wire;
use selvedge_types::Backoff;
use tokio::time::Instant;

use crate::core::Core;
use crate::error::ProposeError;
use crate::metrics::{PROPOSAL_SECONDS, PROPOSALS_TOTAL};
use crate::peers::dial::transfer_time;
use crate::writes::queue::{Answer, BUSY_RETRY_AFTER_MS};
use crate::writes::trial::IfRejected;

/// How long a proposal is retried, besides the time for its bytes; once committed, this broker gets as long again to apply it.
pub const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Open requests of this broker, counted from the oldest: fewer than the outcomes that the log keeps.
pub const REQUESTS_OPEN_MAX: u64 = limits::DEDUPE_WINDOW / 2;
/// Timeout of one attempt at a leader that does not answer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of one attempt through this broker's own queue, when it leads: longer than an entry may take to be answered.
const ENQUEUED_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a proposal is retried while leaders have no disk space.
const NO_ROOM_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(300);

/// The effect of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// Position of the log after the command.
    pub position: Id,
    /// IDs of the objects that it created, in order.
    pub ids: Vec<Id>,
    /// True if it changed nothing: the last event, at `position`, belongs to an earlier command.
    pub unchanged: bool,
}

/// This broker's registration with the log.
#[derive(Default)]
pub(crate) struct Sessions {
    registering: tokio::sync::Mutex<()>,
    inner: Mutex<Session>,
}

#[derive(Default)]
struct Session {
    client: Option<Id>,
    last_seq: u64,
    open: BTreeSet<u64>,
}

/// An open request of the session; dropping it closes the request.
struct Slot<'a> {
    sessions: &'a Sessions,
    client: Id,
    seq: u64,
    acked_below: u64,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.sessions.inner.lock().open.remove(&self.seq);
    }
}

impl Sessions {
    fn client(&self) -> Option<Id> {
        self.inner.lock().client
    }

    fn registered(&self, client: Id) {
        self.inner.lock().client = Some(client);
    }

    /// Forgets a registration that the log no longer knows.
    fn forget(&self, client: Id) {
        let mut inner = self.inner.lock();
        if inner.client == Some(client) {
            inner.client = None;
        }
    }

    fn open(&self, client: Id) -> Option<Slot<'_>> {
        let mut inner = self.inner.lock();
        let seq = inner.last_seq + 1;
        let acked_below = inner.open.first().copied().unwrap_or(seq);
        if seq - acked_below >= REQUESTS_OPEN_MAX {
            return None;
        }
        inner.last_seq = seq;
        inner.open.insert(seq);
        Some(Slot { sessions: self, client, seq, acked_below })
    }
}

impl Core {
    /// Proposes a command; returns once this broker has applied it.
    pub(crate) async fn propose(
        self: &Arc<Self>,
        asker: Asker,
        body: Body,
        idempotency: Option<[u8; 32]>,
    ) -> Result<Done, ProposeError> {
        self.propose_with(asker, body, idempotency, IfRejected::Propose).await
    }

    pub(crate) async fn propose_with(
        self: &Arc<Self>,
        asker: Asker,
        body: Body,
        idempotency: Option<[u8; 32]>,
        if_rejected: IfRejected,
    ) -> Result<Done, ProposeError> {
        let begun = Instant::now();
        let result = self.try_and_propose(asker, body, idempotency, if_rejected).await;
        let outcome = match &result {
            Ok(_) => "done",
            Err(ProposeError::Refused(_)) => "refused",
            Err(ProposeError::Unknown) => "unknown",
            Err(ProposeError::Busy { .. }) => "busy",
            Err(ProposeError::NoRoom) => "no_room",
            Err(ProposeError::Unavailable) => "unavailable",
        };
        ::metrics::counter!(PROPOSALS_TOTAL, "outcome" => outcome).increment(1);
        ::metrics::histogram!(PROPOSAL_SECONDS).record(begun.elapsed());
        result
    }

    async fn try_and_propose(
        self: &Arc<Self>,
        asker: Asker,
        body: Body,
        idempotency: Option<[u8; 32]>,
        if_rejected: IfRejected,
    ) -> Result<Done, ProposeError> {
        let command = Command::new(asker.actor, self.node, None, body);
        let mut command = self.try_out(command, idempotency.as_ref(), if_rejected).await?;
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let mut again = true;
        let outcome = loop {
            let client = self.client(deadline).await?;
            let slot = self.sessions.open(client).ok_or(ProposeError::Busy { retry_after_ms: BUSY_RETRY_AFTER_MS })?;
            let (seq, acked_below) = (slot.seq, slot.acked_below);
            command.dedupe =
                Some(Dedupe { client: slot.client, seq, acked_below, idempotency: idempotency.map(Vec::from) });
            match self.submit(&command, asker.credential.as_ref(), deadline).await? {
                Outcome::Refused(Rejected { code: RejectedCode::DedupeUnknown, .. }) if again => {
                    // The registration has expired: nothing was applied under it.
                    self.sessions.forget(client);
                    again = false;
                }
                Outcome::Refused(Rejected { code: RejectedCode::DedupeWindow, .. }) => {
                    return Err(ProposeError::Unknown);
                }
                outcome => break outcome,
            }
        };
        self.settle(outcome, transfer_time(command.body.encoded_len())).await
    }

    /// Proposes the first command of a cluster, before any broker can register.
    pub(crate) async fn propose_first(self: &Arc<Self>, body: Body) -> Result<Done, ProposeError> {
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let command = Command::new(Actor::BOOTSTRAP, self.node, None, body);
        let outcome = self.submit(&command, None, deadline).await?;
        self.settle(outcome, Duration::ZERO).await
    }

    /// Waits until this broker sees its own write. The command is committed, so it is done even if that takes too long.
    async fn settle(&self, outcome: Outcome, transfer: Duration) -> Result<Done, ProposeError> {
        match outcome {
            Outcome::Done { position, ids, unchanged } => {
                let applied = tokio::time::timeout(PROPOSAL_TIMEOUT + transfer, self.wait_applied(position)).await;
                if !matches!(applied, Ok(Ok(_))) {
                    tracing::warn!(%position, "a proposal is committed but not applied here yet");
                }
                Ok(Done { position, ids, unchanged })
            }
            Outcome::Refused(rejected) => Err(ProposeError::Refused(rejected)),
        }
    }

    /// Returns this broker's client ID, which it registers once per boot.
    async fn client(self: &Arc<Self>, deadline: Instant) -> Result<Id, ProposeError> {
        if let Some(client) = self.sessions.client() {
            return Ok(client);
        }
        let _one = self.sessions.registering.lock().await;
        if let Some(client) = self.sessions.client() {
            return Ok(client);
        }
        let body = Body::RegisterClient(RegisterClient { boot: self.boot });
        let command = Command::new(Actor::BROKER, self.node, None, body);
        // Registering the same boot twice returns the same client.
        let registered = self.submit(&command, None, deadline).await.map_err(|error| match error {
            ProposeError::Unknown => ProposeError::Unavailable,
            other => other,
        })?;
        match registered {
            Outcome::Done { ids, .. } => {
                let client = ids.first().copied().ok_or(ProposeError::Unavailable)?;
                self.sessions.registered(client);
                Ok(client)
            }
            Outcome::Refused(rejected) => Err(ProposeError::Refused(rejected)),
        }
    }

    /// Sends a command to the leader until it is answered.
    async fn submit(
        self: &Arc<Self>,
        command: &Command,
        credential: Option<&Credential>,
        mut deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        let bytes = Bytes::from(command.encode());
        if bytes.len() > COMMAND_BYTES_MAX {
            let message = format!("the change is too large: the limit is {COMMAND_BYTES_MAX} bytes");
            return Err(ProposeError::Refused(Rejected::new(RejectedCode::Limit, message)));
        }
        // Each retry would send the bytes again, and add them to the log again.
        let transfer = transfer_time(bytes.len());
        deadline += transfer;
        let begun = Instant::now();
        let mut maybe_applied = false;
        let (mut busy, mut no_room) = (false, false);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut hint = None;
        loop {
            if no_room {
                // If any broker has room, it will lead soon.
                deadline = deadline.min(begun + NO_ROOM_TIMEOUT);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || self.stop.is_cancelled() {
                break;
            }
            let known = self.leader();
            let answer = match hint.take().or(known) {
                None => Answer::NotLeader(None),
                Some(leader) if leader == self.node => {
                    let answer = self.enqueue(command.clone(), credential, bytes.len());
                    tokio::time::timeout(left.min(ENQUEUED_TIMEOUT + transfer), answer).await.unwrap_or(Answer::Unknown)
                }
                Some(leader) => {
                    let credential = credential.map(|credential| credential.reveal().to_owned()).unwrap_or_default();
                    let request = wire::ProposeRequest { command: bytes.clone(), credential };
                    self.forward(leader, known, request, left.min(ATTEMPT_TIMEOUT + transfer)).await
                }
            };
            match answer {
                // This very command may have revoked the credential; only the log can tell.
                Answer::Outcome(Outcome::Refused(Rejected { code: RejectedCode::Unauthenticated, .. }))
                    if maybe_applied =>
                {
                    break;
                }
                Answer::Outcome(outcome) => return Ok(outcome),
                Answer::NotLeader(leader) => hint = leader.filter(|leader| *leader != self.node),
                Answer::Busy => busy = true,
                Answer::NoRoom => no_room = true,
                Answer::Unknown => maybe_applied = true,
            }
            // A leader named in the first answer is tried at once, later ones after a pause.
            let retry = backoff.fail();
            let pause = if hint.is_some() && retry == RETRY_MIN { Duration::ZERO } else { retry };
            let left = deadline.saturating_duration_since(Instant::now());
            if self.pause(pause.min(left)).await.is_err() {
                break;
            }
        }
        Err(match (maybe_applied, no_room, busy) {
            (true, _, _) => ProposeError::Unknown,
            (false, true, _) => ProposeError::NoRoom,
            (false, false, true) => ProposeError::Busy { retry_after_ms: BUSY_RETRY_AFTER_MS },
            (false, false, false) => ProposeError::Unavailable,
        })
    }

    /// Waits until this broker learns of another leader than `leader`. The one it knew before does not count: `leader`
    /// may have been named by a broker that knows more.
    pub(crate) async fn led_by_another(&self, leader: u64, known: Option<u64>) {
        let mut metrics = self.raft.server_metrics();
        loop {
            if metrics.borrow_watched().current_leader.is_some_and(|other| other != leader && Some(other) != known) {
                return;
            }
            if metrics.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_open_request_bounds_how_many_may_be_open() {
        let sessions = Sessions::default();
        let client = Id::new(1, 5);
        let oldest = sessions.open(client).unwrap();
        assert_eq!((oldest.seq, oldest.acked_below), (1, 1));
        for seq in 2..=REQUESTS_OPEN_MAX {
            let slot = sessions.open(client).unwrap();
            assert_eq!((slot.seq, slot.acked_below), (seq, 1));
        }
        assert!(sessions.open(client).is_none(), "outcomes beyond the window would be lost");
        drop(oldest);
        let slot = sessions.open(client).unwrap();
        assert_eq!(slot.acked_below, slot.seq, "nothing else is open");
    }
}
