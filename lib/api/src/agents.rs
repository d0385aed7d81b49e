//! Agents and their modes.

use selvedge_domain::rows::{self, Mode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Open;
use crate::machines::MachineView;

/// An agent.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AgentView {
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub machine: MachineView,
    /// Name of its site.
    pub site: String,
    /// Its own mode, or else that of its site.
    #[schema(value_type = Mode)]
    pub mode: Open<Mode>,
    /// Addresses of its host.
    pub addresses: Vec<String>,
    /// Paths of programs in use that differ from what their package installed.
    pub modified: Vec<String>,
    /// Resource usage on its host; null until first reported.
    // An agent may report a number that JSON cannot express.
    #[schema(value_type = Option<Overhead>)]
    pub overhead: Option<Open<Overhead>>,
}

/// A mode that was set.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ModeView {
    /// What it was set for: `host/web-1`, `site/dc` or `policy/billing-db`.
    pub subject: String,
    /// The current mode.
    #[schema(value_type = Mode)]
    pub mode: Open<Mode>,
    /// When it rolls back, or did: cluster time in milliseconds; null if it needs no confirmation.
    pub until_ms: Option<u64>,
    /// True if it was not confirmed in time.
    pub rolled_back: bool,
}

/// Agents, and the modes that were set.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AgentList {
    /// Agents.
    pub agents: Vec<AgentView>,
    /// Modes of hosts, sites and policies.
    pub modes: Vec<ModeView>,
}

/// A new mode.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMode {
    /// `host/NAME`, `site/NAME` or `policy/NAME`.
    pub subject: String,
    /// The mode. For a policy, `enforce` or `inherit`.
    pub mode: Mode,
    /// Time to confirm new enforcement before it rolls back, in milliseconds; five minutes if omitted.
    pub confirm_within_ms: Option<u64>,
}

/// What to confirm.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Confirmation {
    /// `host/NAME`, `site/NAME` or `policy/NAME`.
    pub subject: String,
}

/// An agent's resource usage since its previous measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Overhead {
    /// Processor time, in percent of one core.
    pub cpu_pct: f64,
    /// Resident memory in bytes.
    pub memory_bytes: u64,
    /// Connections evaluated per second.
    pub connections_per_s: f64,
    /// Mean time for a decision, in microseconds.
    pub decision_us: u64,
}

impl From<rows::Overhead> for Overhead {
    fn from(overhead: rows::Overhead) -> Self {
        let rows::Overhead { cpu_pct, memory_bytes, connections_per_s, decision_us } = overhead;
        Self { cpu_pct, memory_bytes, connections_per_s, decision_us }
    }
}
