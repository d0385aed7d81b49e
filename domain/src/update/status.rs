//! Where a group's rollout stands.

use std::fmt;

use super::MINUTE_MS;
use crate::command::UpdateStep;
use crate::rows::{UpdateFailure, UpdatePlan};

/// The planner's result for one group.
#[derive(Clone, Debug)]
pub struct Assessment {
    /// The group's plan.
    pub plan: UpdatePlan,
    /// Where it stands.
    pub status: Status,
    /// What the leader should propose.
    pub step: Option<UpdateStep>,
}

/// The state of a group's rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The group has no target.
    Off,
    /// An administrator or a restore paused it.
    Paused,
    /// A failure stopped it.
    Failed,
    /// An update is in progress, or about to begin.
    Updating,
    /// No update may begin yet.
    Waiting(Wait),
    /// No connected machine is left to update.
    Done,
}

impl Status {
    /// The state's name in the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Paused => "paused",
            Self::Failed => "failed",
            Self::Updating => "updating",
            Self::Waiting(_) => "waiting",
            Self::Done => "done",
        }
    }
}

/// Why no update may begin. Machines and groups are given by name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// The window is closed.
    #[error("waiting for the window {0}")]
    Window(String),
    /// The backup is being written.
    #[error("waiting for the backup")]
    Backup,
    /// A broker is unreachable, behind or draining.
    #[error("waiting for broker `{0}` to be healthy and in service")]
    UnhealthyBroker(String),
    /// A broker runs an older version than the target.
    #[error("waiting for broker `{0}` to be updated first")]
    OlderBroker(String),
    /// The brokers have just restarted, or one has not listed its machines.
    #[error("waiting for machines to reconnect")]
    Reconnecting,
    /// Another update is in progress.
    #[error("waiting for `{0}` to finish updating")]
    Busy(String),
    /// A canary is offline or unhealthy.
    #[error("waiting for canary `{0}` to be connected and healthy")]
    Canary(String),
    /// The canaries are being observed, for this many more milliseconds.
    #[error("watching the canaries for another {} min", .0.div_ceil(MINUTE_MS))]
    Soak(u64),
    /// A machine's last attempt was postponed.
    #[error("`{0}` postponed its update, and will be retried")]
    Retry(String),
    /// A client is in use.
    #[error("waiting for the sessions of `{0}` to end; set a window to update clients that are in use")]
    Sessions(String),
    /// The roles on a machine's host may never restart at the same time.
    #[error("`{machine}` cannot update, because the windows of {groups}, whose roles share its host, never overlap")]
    WindowsApart {
        /// The machine to update.
        machine: String,
        /// The groups that have a window.
        groups: String,
    },
    /// Another role on a machine's host may not restart.
    #[error("`{machine}` shares its host with a member of `{group}`, which is not ready for this update")]
    SharedHost {
        /// The machine to update.
        machine: String,
        /// The other role's group.
        group: String,
    },
}

impl fmt::Display for UpdateFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.machine {
            Some(_) => write!(f, "{} `{}` failed to update: {}", self.group.noun(), self.name, self.reason),
            None => write!(f, "the backup before the update failed: {}", self.reason),
        }
    }
}
