//! What the answer to every change says about it.

use selvedge_domain::Id;
use selvedge_domain::offline::Outstanding;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Included in every response to a change.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChangedInfo {
    /// Log position after the change.
    #[schema(value_type = String)]
    pub position: Id,
    /// With `Prefer: enforced`: which brokers enforce the change, and which may not yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enforced: Option<EnforcedInfo>,
}

/// Which brokers enforce a change.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EnforcedInfo {
    /// True if every broker, agent and connector enforces the change: from now on, no data that it forbids gets through.
    pub complete: bool,
    /// Brokers that enforce the change.
    pub receipts: Vec<ReceiptInfo>,
    /// Brokers that may not enforce it yet.
    pub open: Vec<OpenInfo>,
    /// If the change concerns agents: those that do not enforce it yet, such as because they are offline.
    pub open_agents: Vec<String>,
    /// If the change concerns applications with `offline_for`: the connectors that have not confirmed it.
    pub open_connectors: Vec<OpenConnector>,
}

/// A broker that enforces a change.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReceiptInfo {
    /// Node ID.
    pub broker: String,
    /// Name of the broker.
    pub name: String,
    /// `reported`: the broker confirmed it. `lease_over`: the broker's lease expired, so it no longer acts on older
    /// state.
    pub how: String,
    /// Time of the receipt: cluster time in milliseconds.
    pub at_ms: u64,
}

/// A broker that may not enforce a change yet.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OpenInfo {
    /// Node ID.
    pub broker: String,
    /// Name of the broker.
    pub name: String,
    /// The broker may act on the previous state until this time at the latest: cluster time in milliseconds.
    pub until_ms: u64,
}

/// A connector that may still carry offline sessions for a broker that lacks a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OpenConnector {
    /// Its ID.
    #[schema(value_type = String)]
    pub connector: Id,
    /// Its name.
    pub name: String,
    /// Names of the applications.
    pub applications: Vec<String>,
    /// It stops by this time at the latest: cluster time in milliseconds.
    pub until_ms: u64,
}

impl From<Outstanding> for OpenConnector {
    fn from(Outstanding { connector, name, applications, until_ms }: Outstanding) -> Self {
        Self { connector, name, applications, until_ms }
    }
}
