//! Updates of brokers, clients and other machines.

use crate::id::Id;
use crate::rows::{Canaries, Soak, UpdateGroup, UpdateMachine};

/// See [`super::Body::ChangeUpdates`](super::Body::ChangeUpdates).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeUpdates {
    /// The groups to change; all if empty.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<UpdateGroup>,
    /// The change.
    #[prost(oneof = "UpdateChange", tags = "2, 3, 4, 5, 6")]
    pub change: Option<UpdateChange>,
}

/// An administrator's change to update plans.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum UpdateChange {
    /// Sets the target, and clears a pause or failure.
    #[prost(message, tag = "2")]
    Start(StartUpdate),
    /// Changes the window or the canaries.
    #[prost(message, tag = "3")]
    Configure(ConfigureUpdates),
    /// Starts no more installations.
    #[prost(message, tag = "4")]
    Pause(()),
    /// Clears a pause or failure, also in the other groups that the failure stopped.
    #[prost(message, tag = "5")]
    Resume(ResumeUpdates),
    /// Removes the target, and keeps the settings.
    #[prost(message, tag = "6")]
    Off(()),
}

/// See [`UpdateChange::Start`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct StartUpdate {
    /// The version to install.
    #[prost(string, tag = "1")]
    pub version: String,
    /// Replaces the URL that brokers fetch releases from; empty removes it.
    #[prost(string, optional, tag = "2")]
    pub source: Option<String>,
    /// Brokers update without a backup.
    #[prost(bool, tag = "3")]
    pub without_backup: bool,
}

/// See [`UpdateChange::Configure`]. Absent fields keep their values.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfigureUpdates {
    /// A [`Window`](crate::update::Window); empty for any time.
    #[prost(string, optional, tag = "1")]
    pub window: Option<String>,
    /// The canaries. Each group takes the named machines that belong to it.
    #[prost(message, optional, tag = "2")]
    pub canaries: Option<Canaries>,
    /// How long they must stay healthy.
    #[prost(uint64, optional, tag = "3")]
    pub soak_ms: Option<u64>,
}

/// See [`UpdateChange::Resume`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResumeUpdates {
    /// Machines to leave out until the target changes.
    #[prost(message, repeated, tag = "1")]
    pub skip: Vec<UpdateMachine>,
}

/// See [`super::Body::AdvanceUpdate`](super::Body::AdvanceUpdate).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AdvanceUpdate {
    /// The group.
    #[prost(message, required, tag = "1")]
    pub group: UpdateGroup,
    /// The revision of its plan that the step is based on.
    #[prost(message, required, tag = "2")]
    pub revision: Id,
    /// The step.
    #[prost(oneof = "UpdateStep", tags = "3, 4, 5, 6, 7, 8, 9")]
    pub step: Option<UpdateStep>,
}

/// A step of a rollout.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum UpdateStep {
    /// Offers the target to machines.
    #[prost(message, tag = "3")]
    Begin(BeginAttempts),
    /// Ends attempts that did not fail, or withdraws their offers.
    #[prost(message, tag = "4")]
    Settle(SettleAttempts),
    /// Stops the rollout.
    #[prost(message, tag = "5")]
    Fail(FailUpdate),
    /// Records the health of the canaries.
    #[prost(message, tag = "6")]
    Soak(Soak),
    /// Asks the brokers that write backups for one.
    #[prost(message, tag = "7")]
    RequestBackup(()),
    /// Records that the backup is written.
    #[prost(message, tag = "8")]
    BackedUp(()),
    /// Records why the rollout is stalled; empty if it no longer is. Changes only the state: no journal row.
    #[prost(string, tag = "9")]
    Stall(String),
}

/// See [`UpdateStep::Begin`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct BeginAttempts {
    /// Members of the group.
    #[prost(message, repeated, tag = "1")]
    pub machines: Vec<UpdateMachine>,
    /// The other roles on the last machine's host.
    #[prost(message, repeated, tag = "2")]
    pub cohosted: Vec<UpdateMachine>,
}

/// See [`UpdateStep::Settle`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SettleAttempts {
    /// Machines that are updated, or have nothing in progress any more.
    #[prost(message, repeated, tag = "1")]
    pub ended: Vec<UpdateMachine>,
    /// Machines that get another attempt after a delay.
    #[prost(message, repeated, tag = "2")]
    pub postponed: Vec<UpdateMachine>,
    /// Machines that must not begin to install after all.
    #[prost(message, repeated, tag = "3")]
    pub withdrawn: Vec<UpdateMachine>,
    /// Machines that get more time.
    #[prost(message, repeated, tag = "4")]
    pub extended: Vec<UpdateMachine>,
    /// The machines among `ended` that run the new version.
    #[prost(message, repeated, tag = "5")]
    pub updated: Vec<UpdateMachine>,
}

/// See [`UpdateStep::Fail`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct FailUpdate {
    /// The machine that failed; none if the backup did.
    #[prost(message, optional, tag = "1")]
    pub machine: Option<UpdateMachine>,
    /// The cause.
    #[prost(string, tag = "2")]
    pub reason: String,
}
