//! The versions of brokers, clients and other machines, and the rollouts that update them.

use selvedge_domain::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Open, list};

/// Update groups, and one page of their machines.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UpdateStatus {
    /// The signed releases that brokers have, newest first.
    pub releases: Vec<ReleaseView>,
    /// The URL that brokers fetch releases from.
    pub source: Option<String>,
    /// Brokers first, clients last.
    pub groups: Vec<UpdateGroupView>,
    /// Brokers first, clients last.
    pub machines: Vec<MachineVersion>,
    /// If there are more machines: `after` for the next page.
    pub next: Option<String>,
}

list!(UpdateStatus, machines, MachineVersion);

/// A release on a broker.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReleaseView {
    /// Its version.
    pub version: String,
    /// Why it cannot be installed; null if its signature is valid.
    pub error: Option<String>,
}

/// Machines that share a target, a window and canaries.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UpdateGroupView {
    /// `brokers`, `clients`, `connectors/GROUP`, `portals/GROUP`, `gateways/SITE` or `agents/SITE`.
    pub name: String,
    /// The version to install; null while updates are off.
    pub target: Option<String>,
    /// The state of the rollout.
    #[schema(value_type = RolloutState)]
    pub state: Open<RolloutState>,
    /// Which machines are updating, what the rollout waits for, why it failed, or what remains once it is done.
    pub detail: Option<String>,
    /// The ID of the member whose failure stopped the rollout.
    pub failed_machine: Option<String>,
    /// Number of members.
    pub machines: usize,
    /// Number of members in the state `current`.
    pub current: usize,
    /// When updates may start; null for any time.
    pub window: Option<String>,
    /// Names of the machines that update first, or their IDs if the names are ambiguous.
    pub canaries: Vec<String>,
    /// Number of canaries that the cluster chooses itself.
    pub canary_count: u32,
    /// How long canaries must stay healthy, in seconds.
    pub soak_s: u64,
}

impl UpdateGroupView {
    /// Returns true if the rollout is in this state.
    pub fn is(&self, state: RolloutState) -> bool {
        self.state.known() == Some(&state)
    }

    /// The state with its detail.
    pub fn summary(&self) -> String {
        match self.detail.as_deref() {
            Some(remaining) if self.is(RolloutState::Done) => format!("remaining: {remaining}"),
            detail => summary(&self.state, detail),
        }
    }

    /// The canaries and their soak time, if there are any.
    pub fn canary_summary(&self) -> Option<String> {
        let machines = match self.canary_count {
            0 if self.canaries.is_empty() => return None,
            0 => self.canaries.join(", "),
            count => format!("any {count}"),
        };
        Some(format!("{machines} for {}", words::span(self.soak_s.saturating_mul(1_000))))
    }
}

/// The state of a group's rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    /// There is no target.
    Off,
    /// A machine is downloading or installing.
    Updating,
    /// The next machine follows shortly, for example after the brokers or the canaries.
    Waiting,
    /// It continues in the next window, after a long soak time, or when the remaining clients are idle.
    Scheduled,
    /// It cannot continue until an administrator removes the cause.
    Blocked,
    /// An administrator or a restore paused it.
    Paused,
    /// A failure stopped it.
    Failed,
    /// Every connected machine that can update itself runs the target.
    Done,
}

/// The version of a broker, client or other machine.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MachineVersion {
    /// Kind and ID, such as `connector/1-42`.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The user of a device.
    pub user: Option<String>,
    /// Its update group.
    pub group: String,
    /// Null if unknown. An offline device has the version that it last reported.
    pub version: Option<String>,
    /// How that compares with the group's target, or without one with the responding broker's version.
    #[schema(value_type = MachineState)]
    pub state: Open<MachineState>,
    /// The progress of its update, why that failed or was postponed, or why it cannot update itself.
    pub detail: Option<String>,
}

impl MachineVersion {
    /// The name, followed by the user of a device.
    pub fn label(&self) -> String {
        self.user.as_ref().map_or_else(|| self.name.clone(), |user| format!("{} ({user})", self.name))
    }

    /// The state with its detail.
    pub fn summary(&self) -> String {
        summary(&self.state, self.detail.as_deref())
    }
}

/// Whether a machine is up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
    /// It runs the expected version, or a newer one.
    Current,
    /// It runs an older version, and can update itself.
    Outdated,
    /// It is downloading, installing or restarting.
    Updating,
    /// Its failure stopped the rollout.
    Failed,
    /// An administrator left it out of this rollout.
    Skipped,
    /// It runs an older version, and cannot update itself.
    Manual,
    /// It is not connected to a broker.
    Offline,
}

/// Starts a rollout.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRollout {
    /// The version to install.
    pub version: String,
    /// Update groups, or kinds such as `connectors`; all if empty.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Replaces the URL of the folder that brokers fetch releases from; empty removes it.
    pub source: Option<String>,
    /// Update brokers without a backup.
    #[serde(default)]
    pub without_backup: bool,
}

/// Changes the settings of update groups. Absent fields keep their values.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateSettings {
    /// An update group, or a kind such as `connectors`.
    pub group: String,
    /// When updates may start, such as `sat,sun 02:00-04:00 Europe/Berlin`; empty for any time.
    pub window: Option<String>,
    /// Names or IDs of the machines that update first. Replaces a `canary_count`.
    pub canaries: Option<Vec<String>>,
    /// Number of canaries that the cluster chooses itself. Replaces named `canaries`.
    pub canary_count: Option<u32>,
    /// How long canaries must stay healthy, in seconds.
    pub soak_s: Option<u64>,
}

/// The rollouts to pause or turn off.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WhichRollouts {
    /// Update groups, or kinds such as `connectors`; all if empty.
    #[serde(default)]
    pub groups: Vec<String>,
}

/// Resumes paused or failed rollouts.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeRollouts {
    /// Update groups, or kinds such as `connectors`; all if empty.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Names or IDs of machines to leave out until the target changes.
    #[serde(default)]
    pub skip: Vec<String>,
}

fn summary(state: &impl std::fmt::Display, detail: Option<&str>) -> String {
    match detail {
        None => state.to_string(),
        // Avoids "waiting: waiting for the backup".
        Some(detail) if detail.starts_with(&format!("{state} ")) => detail.to_owned(),
        Some(detail) => format!("{state}: {detail}"),
    }
}
