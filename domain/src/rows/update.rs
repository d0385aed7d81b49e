//! Update plans: which version each group of machines should run, and how far its rollout is.

use super::{EnrolKind, Row};
use crate::command::Subject;
use crate::id::Id;
use crate::state::Table;

/// The settings and progress of one update group.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UpdatePlan {
    /// The group.
    #[prost(message, required, tag = "1")]
    pub group: UpdateGroup,
    /// The group's name when the row was written, for audit records.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The version to install; empty while updates are off.
    #[prost(string, tag = "3")]
    pub target: String,
    /// When updates may start, as a [`Window`](crate::update::Window); empty for any time.
    #[prost(string, tag = "4")]
    pub window: String,
    /// The machines that update first.
    #[prost(message, required, tag = "5")]
    pub canaries: Canaries,
    /// How long the canaries must stay healthy before the other machines follow.
    #[prost(uint64, tag = "6")]
    pub soak_ms: u64,
    /// Set by an administrator or a restore.
    #[prost(bool, tag = "7")]
    pub paused: bool,
    /// The failure that stopped the rollout, possibly in another group.
    #[prost(message, optional, tag = "8")]
    pub failure: Option<UpdateFailure>,
    /// Machines that are left out until the target changes.
    #[prost(message, repeated, tag = "9")]
    pub skipped: Vec<UpdateMachine>,
    /// The updates in progress.
    #[prost(message, repeated, tag = "10")]
    pub attempts: Vec<UpdateAttempt>,
    /// Machines whose last attempt was postponed, oldest first.
    #[prost(message, repeated, tag = "11")]
    pub retries: Vec<UpdateRetry>,
    /// Set once the canaries run the target.
    #[prost(message, optional, tag = "12")]
    pub soak: Option<Soak>,
    /// Brokers only: no broker updates until a backup is written.
    #[prost(bool, tag = "13")]
    pub needs_backup: bool,
    /// Brokers only: when the leader requested that backup; 0 unless the request is open.
    #[prost(uint64, tag = "14")]
    pub backup_requested_ms: u64,
    /// Brokers only: the URL that they fetch releases from, for all groups; empty for none.
    #[prost(string, tag = "15")]
    pub source: String,
    /// The position of the row's last event.
    #[prost(message, required, tag = "16")]
    pub revision: Id,
    /// Brokers only: when the rollout's last backup was written; 0 if it has none.
    #[prost(uint64, tag = "17")]
    pub backed_up_ms: u64,
    /// What the rollout waits for, if that may need an administrator; otherwise empty.
    #[prost(string, tag = "18")]
    pub stall_reason: String,
    /// When that wait began.
    #[prost(uint64, tag = "19")]
    pub stalled_ms: u64,
    /// The machines that finished last, each with its name and new version, for audit records.
    #[prost(string, repeated, tag = "20")]
    pub updated: Vec<String>,
}

impl Row for UpdatePlan {
    const TABLE: Table = Table::UpdatePlan;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.group.key()
    }
}

/// Machines that share a plan.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct UpdateGroup {
    /// Their kind. `Device` stands for clients.
    #[prost(enumeration = "EnrolKind", tag = "1")]
    pub kind: i32,
    /// Their connector group, portal group or site; none for brokers and clients.
    #[prost(message, optional, tag = "2")]
    pub home: Option<Id>,
}

/// A reference to a broker, client or other machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct UpdateMachine {
    /// Kind and ID.
    #[prost(oneof = "Subject", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub subject: Option<Subject>,
}

/// The machines that update first: named ones, a number of any, or none.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Canaries {
    /// Members of the group.
    #[prost(message, repeated, tag = "1")]
    pub named: Vec<UpdateMachine>,
    /// How many machines the leader chooses; 0 if any are named.
    #[prost(uint32, tag = "2")]
    pub count: u32,
}

/// Why a rollout stopped.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UpdateFailure {
    /// The group in which it happened.
    #[prost(message, required, tag = "1")]
    pub group: UpdateGroup,
    /// The machine that failed; none if the backup did.
    #[prost(message, optional, tag = "2")]
    pub machine: Option<UpdateMachine>,
    /// That machine's name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The cause, usually as the machine reported it.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// When it was recorded.
    #[prost(uint64, tag = "5")]
    pub at_ms: u64,
}

/// One machine's update in progress.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UpdateAttempt {
    /// The machine.
    #[prost(message, required, tag = "1")]
    pub machine: UpdateMachine,
    /// Identifies the attempt in offers and reports.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The version that is installed. The plan's target may have changed since.
    #[prost(string, tag = "3")]
    pub version: String,
    /// When it started.
    #[prost(uint64, tag = "4")]
    pub started_ms: u64,
    /// When the offer was withdrawn, or 0. The attempt stays, because the installation may have begun.
    #[prost(uint64, tag = "5")]
    pub withdrawn_ms: u64,
    /// Set if the machine gets no offer, and only restarts with this other role on its host.
    #[prost(message, optional, tag = "6")]
    pub restarts_with: Option<UpdateMachine>,
    /// When its timeout last started. A running download extends it.
    #[prost(uint64, tag = "7")]
    pub extended_ms: u64,
}

/// A machine that gets another attempt later.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UpdateRetry {
    /// The machine.
    #[prost(message, required, tag = "1")]
    pub machine: UpdateMachine,
    /// Attempts that were postponed in a row.
    #[prost(uint32, tag = "2")]
    pub count: u32,
    /// The earliest time of the next attempt.
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
    /// The number of the postponed attempt.
    #[prost(uint64, tag = "4")]
    pub number: u64,
}

/// The observation of canaries that run the target.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Soak {
    /// The canaries.
    #[prost(message, repeated, tag = "1")]
    pub machines: Vec<UpdateMachine>,
    /// The result so far.
    #[prost(enumeration = "SoakPhase", tag = "2")]
    pub phase: i32,
    /// When that phase began.
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
}

/// The result of a [`Soak`] so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum SoakPhase {
    /// All canaries are healthy.
    Healthy = 0,
    /// A canary is not. The soak time starts again when it recovers.
    Interrupted = 1,
    /// The other machines may update.
    Passed = 2,
}

impl SoakPhase {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Interrupted => "interrupted",
            Self::Passed => "passed",
        }
    }
}
