//! Errors of this crate.

use selvedge_domain::{Id, Rejected};
use selvedge_proto::jobs;
use tokio::sync::watch;

/// Why the cluster cannot start, or why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Storage failed.
    #[error("storage failed")]
    Storage(#[from] selvedge_storage::Error),
    /// The stored state cannot be read.
    #[error("the stored state cannot be read")]
    State(#[source] std::io::Error),
    /// Raft cannot start, or has stopped.
    #[error("the consensus protocol (Raft) failed: {0}")]
    Raft(String),
    /// The peer listener failed.
    #[error("the peer listener failed")]
    Listen(#[source] tonic::transport::Error),
    /// The peer listener cannot be used.
    #[error("cannot open the peer listener")]
    Socket(#[source] std::io::Error),
    /// There is no leader, or no quorum answers.
    #[error("cannot reach a leader: check that a majority of the voting brokers are running and connected")]
    Unavailable,
    /// The operation took longer than the caller allowed.
    #[error("timed out")]
    TimedOut,
    /// The caller is not allowed to do this.
    #[error(transparent)]
    Refused(Rejected),
    /// The membership cannot be changed as requested.
    #[error("the membership cannot be changed: {0}")]
    Membership(String),
    /// The journal no longer goes back that far.
    #[error("events up to {upto} are no longer retained")]
    Compacted {
        /// The last sequence number that was compacted.
        upto: u64,
    },
    /// This broker installed a snapshot and does not have these events yet.
    #[error("this broker does not have the events up to {upto} yet; brokers that have them: {}", node_list(.brokers))]
    Elsewhere {
        /// The last sequence number missing here.
        upto: u64,
        /// Node IDs of brokers that reported to have them.
        brokers: Vec<u64>,
    },
    /// The position is from another epoch: the watcher must read everything again.
    #[error("the cluster was restored or recovered, and is now at position {position}: read the current state again")]
    Reset {
        /// The log's position.
        position: Id,
    },
    /// The watcher took nothing for too long.
    #[error("the watcher is too slow; resume at {resume}")]
    Slow {
        /// The first event of the first command that was not delivered completely.
        resume: Id,
    },
    /// This broker has not yet applied a position that the caller has seen.
    #[error("this broker is at {position} and has not applied {seen} yet")]
    Behind {
        /// This broker's position.
        position: Id,
        /// The position that the caller has seen.
        seen: Id,
    },
    /// A journal row is missing or does not decode.
    #[error("journal row {seq} is missing or damaged")]
    Journal {
        /// Its sequence number.
        seq: u64,
    },
    /// Another broker is unreachable or refused the call.
    #[error("broker `{node}`: {}", status_text(.status))]
    Peer {
        /// Node ID.
        node: u64,
        /// Its answer.
        status: Box<tonic::Status>,
    },
    /// This broker must not start.
    #[error("{0} ({code})", code = .0.code())]
    Fatal(#[from] Fatal),
    /// The cluster cannot be initialised.
    #[error("the cluster cannot be initialised: {0}")]
    Initialize(String),
}

fn node_list(nodes: &[u64]) -> String {
    if nodes.is_empty() {
        return "none".to_owned();
    }
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Describes a failed call without the debug output that `Status` displays.
pub(crate) fn status_text(status: &tonic::Status) -> String {
    let cause = std::iter::successors(std::error::Error::source(status), |&error| error.source()).last();
    match (cause, status.message()) {
        (Some(cause), _) => format!("the connection failed: {cause}"),
        (None, "") => status.code().description().to_lowercase(),
        (None, message) => message.to_owned(),
    }
}

/// Why a proposal returned no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Refused, with the reason; not applied.
    #[error(transparent)]
    Refused(#[from] Rejected),
    /// It may have been applied, or may still be. A retry with the same idempotency key is applied once.
    #[error("the outcome is unknown: check whether the change was applied before retrying")]
    Unknown,
    /// Not applied: too many commands are waiting already.
    #[error("the cluster is busy; retry in {retry_after_ms} ms")]
    Busy {
        /// When to retry.
        retry_after_ms: u64,
    },
    /// Not applied: a disk of the leader is nearly full, and no other broker can lead.
    #[error("the leader's disk is nearly full (SE0110)")]
    NoRoom,
    /// Not applied: no leader was reachable.
    #[error("no leader can be reached")]
    Unavailable,
}

/// Why a broker must stop: it can no longer be trusted to hold what it should.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// Raft stopped by itself: storage failed, or Raft found an inconsistency.
    #[error("the consensus protocol (Raft) has stopped: {0}")]
    Raft(String),
    /// A majority holds a different state at the same index.
    #[error("this broker's state at index {index} differs from the majority's")]
    StateDiffers {
        /// The index.
        index: u64,
    },
    /// A disk is full: the log or the state could not be written.
    #[error("a disk is full: {0}")]
    NoSpace(String),
    /// A disk no longer accepts writes: the kernel made it read-only, most likely after an error.
    #[error("a disk is read-only: {0}")]
    ReadOnly(String),
    /// A write to the log or the state does not complete.
    #[error("a write to the {what} has been pending for {waiting_ms} ms")]
    DiskStalled {
        /// `log` or `state`.
        what: &'static str,
        /// For how long.
        waiting_ms: u64,
    },
    /// Another broker remembers data that this one no longer has: its disk was wiped or restored from an old copy.
    #[error("this broker has lost data that it acknowledged: broker `{peer}` reports that {why}")]
    Forgot {
        /// The broker that remembers.
        peer: u64,
        /// What it remembers.
        why: String,
    },
    /// Most voters run on copies of their data directories: possibly none has what was written since.
    #[error(
        "{copies} of {voters} voters run on copies of their data directories: what was written after the copies were \
         made may be lost"
    )]
    Copies {
        /// Voters on copies.
        copies: usize,
        /// All voters.
        voters: usize,
    },
    /// The loaded rows do not match the hash stored with them.
    #[error("the stored rows do not match the state hash at position {position}")]
    StateDamaged {
        /// Position of the state.
        position: u64,
    },
    /// An administrator permanently removed this broker from the cluster.
    #[error("this broker was removed from the cluster")]
    Removed,
    /// A committed entry needs a newer build than this one.
    #[error("the log needs a newer build: {what}; this build supports cluster versions up to {known}")]
    Newer {
        /// What needs it.
        what: String,
        /// The newest version that this build supports.
        known: u32,
    },
    /// Re-evaluating sessions after a change panicked or hangs; a change that was not judged never counts as enforced.
    #[error("enforcing the changes up to index {index} failed")]
    Enforcing {
        /// The last change of the failed attempt.
        index: u64,
    },
    /// The leader did not finish deciding a batch of commands.
    #[error("deciding a change did not finish within {} s, and held up all others", crate::DECIDE_TIMEOUT.as_secs())]
    Deciding,
    /// A committed entry does not give this broker the leader's state.
    #[error("log entry {index} cannot be applied to this broker's state: {why}")]
    Misfit {
        /// Index of the entry.
        index: u64,
        /// What went wrong.
        why: selvedge_domain::entry::Error,
    },
    /// What a release before 0.6.0 stored cannot be converted now. Nothing was changed.
    #[error("{0}")]
    Unconverted(String),
    /// A job without which the broker cannot work has failed.
    #[error(transparent)]
    Job(jobs::Failure),
}

impl Fatal {
    /// The code under which operators find the runbook.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Raft(_) => "SE0101",
            Self::StateDiffers { .. } | Self::Misfit { .. } => "SE0102",
            Self::Enforcing { .. } => "SE0103",
            Self::Removed => "SE0104",
            Self::Newer { .. } => "SE0105",
            Self::Deciding => "SE0107",
            Self::Unconverted(_) => crate::conversion::CODE,
            Self::NoSpace(_) => "SE0111",
            Self::DiskStalled { .. } => "SE0112",
            Self::ReadOnly(_) => "SE0115",
            Self::Forgot { .. } => "SE0113",
            Self::StateDamaged { .. } => "SE0114",
            Self::Copies { .. } => "SE0121",
            Self::Job(_) => jobs::CODE,
        }
    }

    /// Requests that this broker stop; the first reason counts.
    pub(crate) fn report(self, to: &watch::Sender<Option<Fatal>>) {
        to.send_if_modified(|first| {
            if first.is_some() {
                return false;
            }
            tracing::error!(code = self.code(), reason = %self, "this broker must stop");
            *first = Some(self);
            true
        });
    }
}
